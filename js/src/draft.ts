import { type Json, stringify } from "./engine.js";
import type { At, ElementInput, Input, PathOf, PathTo } from "./paths.js";

export type { Path } from "./paths.js";

/**
 * The steps of one edit. A step creates the objects on its path, and its number, array or text, where there is nothing or `null`.
 * A value of another type there fails the edit.
 */
export interface Draft<T = Json> {
  /** Sets a value. Of an object, an array or a text only what differs is written, so concurrent edits of the rest are kept. */
  set<P extends PathOf<T>>(path: P, value: Input<At<T, P>>): void;
  /** Replaces one value of a place with a string, number or boolean. A value that another device has written there stays, as a conflict. */
  replaceSibling<P extends PathOf<T>>(path: P, old: Json, value: Input<At<T, P>>): void;
  /** Removes a member, if it exists, or an element. */
  remove(path: PathOf<T>): void;
  /** Adds to a number. Concurrent increments add up. */
  add<P extends PathOf<T>>(path: PathTo<T, P, number>, amount: number): void;
  /** Appends to an array. */
  push<P extends PathOf<T>>(path: P, value: ElementInput<At<T, P>>): void;
  /** Inserts into an array before an index. */
  insert<P extends PathOf<T>>(path: P, index: number, value: ElementInput<At<T, P>>): void;
  /** Moves an element of an array. Concurrent edits of it follow. */
  move<P extends PathOf<T>>(path: PathTo<T, P, readonly unknown[]>, from: number, to: number): void;
  /**
   * Moves a value to another array or object, with its texts and counters. Concurrent edits of it follow. `to` ends in a key, or in
   * the element before which it goes; the array's length appends. Both paths name places as they are before the move.
   */
  moveTo(from: PathOf<T>, to: PathOf<T>): void;
  /** Replaces a value with a text, which devices can then edit together. It reads as a string. Of texts that are created concurrently, one shows. */
  setText<P extends PathOf<T>>(path: PathTo<T, P, string>, text: string): void;
  /** Replaces a range of a text, in UTF-16 code units. */
  splice<P extends PathOf<T>>(path: PathTo<T, P, string>, index: number, removed: number, inserted: string): void;
}

/** Like `stringify`, and faster for the usual path. */
export function stringifyPath(path: unknown): string {
  if (!Array.isArray(path)) return stringify(path);
  let json = "";
  for (const segment of path) json += json ? `,${stringify(segment)}` : stringify(segment);
  return `[${json}]`;
}

/** Returns the JSON of the steps that `change` makes, each as its name and arguments. `isReverted` refuses steps with an index. */
export function record<T>(change: (draft: Draft<T>) => unknown, isReverted = false): string {
  let steps = "";
  let isOver = false;
  const step = (name: keyof Draft, count: number) => (...given: unknown[]) => {
    if (isOver) throw new TypeError("a draft can be used only until the function of its edit returns");
    if (given.length < count) throw new TypeError(`${name} takes ${count} arguments`);
    if (isReverted && ((count > 2 && name !== "replaceSibling") || given.slice(0, name === "moveTo" ? 2 : 1).flat().some((key) => typeof key === "number"))) {
      throw new Error("earlier edits could not be stored and were reverted, so the indexes of this one are stale");
    }
    let json = `["${name}",${stringifyPath(given[0])}`;
    for (let at = 1; at < count; at += 1) json += `,${stringify(given[at])}`;
    steps += steps ? `,${json}]` : `${json}]`;
  };
  const result = change({
    set: step("set", 2),
    replaceSibling: step("replaceSibling", 3),
    remove: step("remove", 1),
    add: step("add", 2),
    push: step("push", 2),
    insert: step("insert", 3),
    move: step("move", 3),
    moveTo: step("moveTo", 2),
    setText: step("setText", 2),
    splice: step("splice", 4),
  });
  isOver = true;
  if (result instanceof Promise) throw new TypeError("the function of an edit must not be async");
  return `[${steps}]`;
}
