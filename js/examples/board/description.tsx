/** A rich text in Tiptap, with the carets of others. */

import { Editor } from "@tiptap/core";
import { Collaboration } from "@tiptap/extension-collaboration";
import { CollaborationCaret } from "@tiptap/extension-collaboration-caret";
import { StarterKit } from "@tiptap/starter-kit";
import type { Document } from "dotted-client";
import { DottedProvider } from "dotted-client/yjs";
import { type ReactElement, useEffect, useRef, useState } from "react";
import * as Y from "yjs";

import { type Board, columnOf } from "./board.js";

const COLORS = ["#b3261e", "#1f7a45", "#6b4fc8", "#96610a", "#3457d5"];

export function Description({ board, id, user }: { board: Document<Board>; id: string; user: string }): ReactElement {
  const element = useRef<HTMLDivElement>(null);
  const [refusals, setRefusals] = useState(0);
  useEffect(() => {
    const column = board.snapshot && columnOf(board.snapshot, id);
    if (!column) return;
    const doc = new Y.Doc();
    // It follows the card to other columns.
    const provider = new DottedProvider(board, [column, { id }, "description"], doc);
    // Yjs cannot take typing back, so the editor starts anew.
    provider.on("refused", () => setRefusals((count) => count + 1));
    const editor = new Editor({
      element: element.current,
      editorProps: { attributes: { "aria-label": "Description" } },
      extensions: [
        // Yjs has its own undo, which keeps what others have typed.
        StarterKit.configure({ undoRedo: false, trailingNode: false }),
        Collaboration.configure({ document: doc }),
        CollaborationCaret.configure({ provider, user: { name: user, color: COLORS[user.charCodeAt(0) % COLORS.length] } }),
      ],
    });
    return () => {
      editor.destroy();
      doc.destroy();
    };
  }, [board, id, user, refusals]);
  return <div ref={element} />;
}
