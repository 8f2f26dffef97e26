/** The data of a board, and its edits. */

import type { Draft } from "dotted-client";
import type { YUpdates } from "dotted-client/yjs";

export const COLUMNS = { todo: "To do", doing: "Doing", done: "Done" } as const;
export type Column = keyof typeof COLUMNS;

export interface Card {
  id: string;
  /** A plain string, so that two new titles are a conflict. */
  title: string;
  /** A rich text, which people type in together. */
  description?: YUpdates;
  /** The plain text of cards from earlier versions of the app. */
  notes?: string;
}

export type Board = { title: string } & Record<Column, Card[]>;

/** The hash tag keeps the boards in one partition, so that their cursor is small. */
export const PREFIX = "board:{team}:";

/** The scope of the edits of cards. Their undo leaves the board's title and the descriptions alone. */
export const CARDS = { scope: "cards" };

export function columns(): Column[] {
  return Object.keys(COLUMNS) as Column[];
}

export function newBoard(draft: Draft<Board>): void {
  draft.set([], { title: "", todo: [], doing: [], done: [] });
}

export function addCard(draft: Draft<Board>, column: Column, title: string): void {
  draft.push([column], { id: crypto.randomUUID(), title });
}

export function columnOf(board: Board, id: string | undefined): Column | undefined {
  return columns().find((column) => board[column].some((card) => card.id === id));
}

export function cardOf(board: Board, id: unknown): Card | undefined {
  return columns().flatMap((column) => board[column]).find((card) => card.id === id);
}

/** Moves a card to the place of another, or to the end of a column. What others type in it meanwhile follows. */
export function moveCard(draft: Draft<Board>, board: Board, id: string, to: Column, target?: string): void {
  const from = columnOf(board, id);
  if (!from || id === target) return;
  const [own, other] = [id, target].map((wanted) => board[to].findIndex((card) => card.id === wanted)) as [number, number];
  // A card that comes from above goes behind the other.
  const index = other < 0 ? board[to].length : other + Number(own >= 0 && own < other);
  draft.moveTo([from, { id }], [to, index]);
}
