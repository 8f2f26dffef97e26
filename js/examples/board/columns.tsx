/** One board: its columns, the open card, and its conflicts. */

import type { Conflict, Document, Json } from "dotted-client";
import { useConflicts, useDocument, useInput, usePresence, useValue } from "dotted-client/react";
import { type DragEvent, type FormEvent, type ReactElement, useEffect, useState } from "react";

import { type Board, CARDS, COLUMNS, type Card, type Column, addCard, cardOf, columnOf, columns, moveCard } from "./board.js";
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
  const card = conflict.kind === "removed-element" ? (conflict.values[1] as Partial<Card>) : cardOf(board, conflict.record);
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

interface EditorProps {
  board: Document<Board>;
  column: Column;
  card: Card;
  user: string;
  onClose: () => void;
}

function CardEditor({ board, column, card, user, onClose }: EditorProps): ReactElement {
  const { id } = card;
  // The binding follows the card to other columns.
  const [firstColumn] = useState(column);
  const title = useInput(board, [firstColumn, { id }, "title"], CARDS);
  // Only the backend's function writes this document.
  const author = useValue(useDocument<Record<string, string>>(`authors:${board.key}`), [id]);
  const move = (to: Column): Promise<void> => board.edit((draft) => moveCard(draft, board.snapshot!, id, to), CARDS);
  return (
    <aside onKeyDown={({ key }) => key === "Escape" && onClose()}>
      <div className="row">
        <input ref={title} aria-label="Card title" placeholder="Untitled" />
        <select aria-label="Column" value={column} onChange={({ target }) => void move(target.value as Column)}>
          {columns().map((column) => (
            <option key={column} value={column}>
              {COLUMNS[column]}
            </option>
          ))}
        </select>
        <button onClick={() => void board.edit((draft) => draft.remove([column, { id }]), CARDS)}>Delete card</button>
        <button onClick={onClose}>Close</button>
      </div>
      {card.notes && <p>{card.notes}</p>}
      <Description board={board} id={id} user={user} />
      {author && <small>Last changed by {author}</small>}
    </aside>
  );
}

/** Lets Ctrl+Z and Ctrl+Shift+Z undo and redo the edits of cards, unless the user is typing. */
function useUndoKeys(board: Document<Board> | undefined): void {
  useEffect(() => {
    const onKey = (event: KeyboardEvent): void => {
      const key = (event.ctrlKey || event.metaKey) && event.key.toLowerCase();
      const field = event.target as Partial<HTMLInputElement>;
      const isTyping = field.isContentEditable || (field.type === "text" && field.value !== "");
      if ((key !== "z" && key !== "y") || isTyping) return;
      event.preventDefault();
      void board?.[key === "z" && !event.shiftKey ? "undo" : "redo"](CARDS);
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, [board]);
}

export function BoardView({ boardKey, user, onDelete }: { boardKey: string; user: string; onDelete: () => void }): ReactElement {
  const board = useDocument<Board>(boardKey);
  const value = useValue(board);
  const title = useInput(board, ["title"], { scope: "title" });
  const others = usePresence(board, { name: user }).map(({ state }) => String((state as { name?: unknown }).name));
  const [openId, open] = useState<string>();
  useUndoKeys(board);
  if (!board || !value) return <main />;
  const drop = (column: Column, target?: string) => (event: DragEvent) => {
    event.preventDefault();
    event.stopPropagation();
    void board.edit((draft) => moveCard(draft, value, event.dataTransfer.getData("text/plain"), column, target), CARDS);
  };
  const add = (column: Column) => (event: FormEvent<HTMLFormElement>) => {
    const title = String(new FormData(event.currentTarget).get("title")).trim();
    event.preventDefault();
    event.currentTarget.reset();
    if (title) void board.edit((draft) => addCard(draft, column, title), CARDS);
  };
  const openColumn = columnOf(value, openId);
  const openCard = cardOf(value, openId);
  return (
    <main>
      <div className="row">
        <input ref={title} className="title" aria-label="Board title" placeholder="Untitled" spellCheck={false} />
        {[...new Set(others)].filter((name) => name !== user).sort().map((name) => (
          <span key={name} className="peer" title={name}>
            {[...name][0]}
          </span>
        ))}
        <button className="quiet" onClick={() => void board.undo(CARDS)}>
          Undo
        </button>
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
              // Firefox cannot drag a button.
              <div
                key={id}
                role="button"
                tabIndex={0}
                className="card"
                aria-current={id === openId}
                draggable
                onClick={() => open(id)}
                onKeyDown={({ key }) => (key === "Enter" || key === " ") && open(id)}
                onDragStart={({ dataTransfer }) => dataTransfer.setData("text/plain", id)}
                onDrop={drop(column, id)}
              >
                {title || "Untitled"}
              </div>
            ))}
            <form onSubmit={add(column)}>
              <input name="title" aria-label="Add a card" placeholder="+ Add a card" autoComplete="off" />
            </form>
          </section>
        ))}
      </div>
      {openCard && openColumn && <CardEditor key={openCard.id} board={board} column={openColumn} card={openCard} user={user} onClose={() => open(undefined)} />}
    </main>
  );
}
