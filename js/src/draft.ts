import { type JsonInput, stringify } from "./engine.js";

/** The way from the root of a document to a value: keys of objects, and indexes of arrays. */
export type Path = readonly (string | number)[];

/**
 * The steps of one edit. A step creates the objects on its path, and its number, array or text, where there is nothing or `null`.
 * A value of another type there fails the edit.
 */
export interface Draft {
  /** Sets a value. Of an object, an array or a text only what differs is written, so concurrent edits of the rest are kept. */
  set(path: Path, value: JsonInput): void;
  /** Removes a member, if it exists, or an element. */
  remove(path: Path): void;
  /** Adds to a number. Concurrent increments add up. */
  add(path: Path, amount: number): void;
  /** Appends to an array. */
  push(path: Path, value: JsonInput): void;
  /** Inserts into an array before an index. */
  insert(path: Path, index: number, value: JsonInput): void;
  /** Moves an element of an array. Concurrent edits of it follow. */
  move(path: Path, from: number, to: number): void;
  /** Replaces a value with a text, which devices can then edit together. It reads as a string. Of texts that are created concurrently, one shows. */
  setText(path: Path, text: string): void;
  /** Replaces a range of a text, in UTF-16 code units. */
  splice(path: Path, index: number, removed: number, inserted: string): void;
}

const ARGUMENTS: Record<keyof Draft, number> = { set: 2, remove: 1, add: 2, push: 2, insert: 3, move: 3, setText: 2, splice: 4 };

/** Returns the steps that `change` makes, each as its name and arguments. */
export function record(change: (draft: Draft) => unknown): unknown[][] {
  const steps: unknown[][] = [];
  let isOver = false;
  const step = (name: keyof Draft) => (...given: unknown[]) => {
    if (isOver) throw new TypeError("a draft can be used only until the function of its edit returns");
    if (given.length < ARGUMENTS[name]) throw new TypeError(`${name} takes ${ARGUMENTS[name]} arguments`);
    steps.push(JSON.parse(stringify([name, ...given])) as unknown[]);
  };
  const result = change(Object.fromEntries((Object.keys(ARGUMENTS) as (keyof Draft)[]).map((name) => [name, step(name)])) as unknown as Draft);
  isOver = true;
  if (result instanceof Promise) throw new TypeError("the function of an edit must not be async");
  return steps;
}
