/** One board: its columns, the open card, and its conflicts. */

import type { Conflict, Document, Json } from "dotted-client";
import { useConflicts, useDocument, usePresence, useRejected, useTextarea, useValue } from "dotted-client/react";
import { type DragEvent, type FormEvent, type ReactElement, useState } from "react";

import { type Board, COLUMNS, type Card, type Column, addCard, columnOf, columns, moveCard } from "./board.js";
import { Description } from "./description.js";

const QUESTIONS: Partial<Record<Conflict["kind"], string>> = {
  "removed-element": "was deleted while it was edited.",
  move: "was moved to two columns.",
};

function labelOf(conflict: Conflict, value: Json, index: number): string {
  if (conflict.kind === "removed-element") return index === 0 ? "Leave it deleted" : "Restore it";
  if (conflict.kind === "move") return COLUMNS[String(value).slice(1) as Column] ?? "The other place";
  return typeof value === "string" ? value : JSON.stringify(value);
}

function subjectOf(conflict: Conflict, board: Board): string {
  const cards = columns().flatMap((column) => board[column]);
  const card = conflict.kind === "removed-element" ? (conflict.values[1] as Partial<Card>) : cards.find(({ id }) => id === conflict.record);
  return card?.title ?? "The board";
}

function Conflicts({ board, shown }: { board: Document<Board>; shown: Board }): ReactElement[] {
  return useConflicts(board).map((conflict) => (
    <div key={conflict.id} role="alert">
      <span>
        <b>{subjectOf(conflict, shown)}</b> {QUESTIONS[conflict.kind] ?? "was changed twice. Keep one:"}
      </span>
      {conflict.values.map((value, index) => (
        <button key={index} onClick={() => void board.resolve(conflict.id, index)}>
          {labelOf(conflict, value, index)}
        </button>
      ))}
    </div>
  ));
}

function CardEditor({ board, column, card, user }: { board: Document<Board>; column: Column; card: Card; user: string }): ReactElement {
  const { id } = card;
  const [typed, setTyped] = useState<string>();
  // Only the backend's function writes this document.
  const author = useValue(useDocument<Record<string, string>>(`authors:${board.key}`), [id]);
  // Yjs cannot take typing back, so the editor starts anew after a refusal.
  const refusals = useRejected(board).length;
  const rename = (): void => {
    if (typed?.trim()) void board.edit((draft) => draft.set([column, { id }, "title"], typed.trim()));
    setTyped(undefined);
  };
  const move = (to: Column): Promise<void> => board.edit((draft) => moveCard(draft, board.snapshot!, id, to));
  return (
    <aside>
      <div className="row">
        <input
          aria-label="Card title"
          value={typed ?? card.title}
          onChange={({ target }) => setTyped(target.value)}
          onBlur={rename}
          onKeyDown={({ key, currentTarget }) => key === "Enter" && currentTarget.blur()}
        />
        <select aria-label="Column" value={column} onChange={({ target }) => void move(target.value as Column)}>
          {columns().map((column) => (
            <option key={column} value={column}>
              {COLUMNS[column]}
            </option>
          ))}
        </select>
        <button onClick={() => void board.edit((draft) => draft.remove([column, { id }]))}>Delete card</button>
      </div>
      {card.notes && <p>{card.notes}</p>}
      <Description key={refusals} board={board} id={id} user={user} />
      {author && <small>Last changed by {author}</small>}
    </aside>
  );
}

export function BoardView({ boardKey, user, onDelete }: { boardKey: string; user: string; onDelete: () => void }): ReactElement {
  const board = useDocument<Board>(boardKey);
  const value = useValue(board);
  const title = useTextarea(board, ["title"], { name: user });
  const others = usePresence(board, { name: user }).map(({ state }) => String((state as { name?: unknown }).name));
  const [openId, open] = useState<string>();
  if (!board || !value) return <main />;
  const drop = (column: Column, before?: string) => (event: DragEvent) => {
    event.stopPropagation();
    void board.edit((draft) => moveCard(draft, value, event.dataTransfer.getData("text/plain"), column, before));
  };
  const add = (column: Column) => (event: FormEvent<HTMLFormElement>) => {
    const title = String(new FormData(event.currentTarget).get("title")).trim();
    event.preventDefault();
    event.currentTarget.reset();
    if (title) void board.edit((draft) => addCard(draft, column, title));
  };
  const openColumn = columnOf(value, openId);
  const openCard = openColumn && value[openColumn].find(({ id }) => id === openId);
  return (
    <main>
      <div className="row">
        <textarea ref={title} className="title" aria-label="Board title" placeholder="Untitled" rows={1} spellCheck={false} />
        {[...new Set(others)].filter((name) => name !== user).sort().map((name) => (
          <span key={name} className="peer" title={name}>
            {[...name][0]}
          </span>
        ))}
        <button className="quiet" onClick={onDelete}>
          Delete board
        </button>
      </div>
      <Conflicts board={board} shown={value} />
      <div className="columns">
        {columns().map((column) => (
          <section key={column} aria-label={COLUMNS[column]} onDragOver={(event) => event.preventDefault()} onDrop={drop(column)}>
            <h2>{COLUMNS[column]}</h2>
            {value[column].map(({ id, title }) => (
              <button
                key={id}
                className="card"
                aria-current={id === openId}
                draggable
                onClick={() => open(id)}
                onDragStart={({ dataTransfer }) => dataTransfer.setData("text/plain", id)}
                onDrop={drop(column, id)}
              >
                {title}
              </button>
            ))}
            <form onSubmit={add(column)}>
              <input name="title" aria-label="Add a card" placeholder="+ Add a card" autoComplete="off" />
            </form>
          </section>
        ))}
      </div>
      {openCard && <CardEditor key={openCard.id} board={board} column={openColumn} card={openCard} user={user} />}
    </main>
  );
}
