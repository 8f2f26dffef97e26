// What the type checker must accept and refuse. It is not run.

import type { Client, Document, Draft, Json, Path } from "dotted-client";
import { useValue } from "dotted-client/react";

interface Board {
  title: string;
  votes?: number;
  cards: { text: string; tags: Record<string, boolean> }[];
  extra: Json;
}

export async function typed(client: Client): Promise<unknown[]> {
  const board = await client.document<Board>("board", { initial: { title: "", cards: [], extra: null } });
  const text: string | undefined = board.get(["cards", 0, "text"]);
  const votes: number | undefined = useValue(board, ["votes"]);
  await board.edit((draft) => {
    draft.set(["cards", 0, "tags", "urgent"], true);
    draft.push(["cards"], { text: "", tags: {} });
    draft.add(["votes"], 1);
    draft.splice(["cards", 1, "text"], 0, 0, "a");
    draft.set(["extra", "any", 3], new Date());
    // @ts-expect-error There is no such member.
    draft.set(["titel"], "a");
    // @ts-expect-error The value has another type.
    draft.set(["title"], 1);
    // @ts-expect-error A number is no text.
    draft.splice(["votes"], 0, 0, "a");
    // @ts-expect-error A card needs its tags.
    draft.push(["cards"], { text: "" });
  });
  return [text, votes];
}

export async function untyped(client: Client, path: Path, change: (draft: Draft) => void): Promise<Json | undefined> {
  const document: Document = await client.document("any", { initial: { a: 1 } });
  await document.edit(change);
  await document.edit((draft) => (draft.set(path, [new Date()]), draft.add(["a", 1], 1), draft.splice(path, 0, 0, ""), draft.move(path, 0, 1)));
  return document.get(path) ?? document.value;
}
