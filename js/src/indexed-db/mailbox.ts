/**
 * The rescued copies of pages that are leaving, in `localStorage`.
 *
 * A browser drops the transactions of a page that ends before they begin. `localStorage` waits for nothing, but it is small, and
 * workers have none. So it only backs up the database.
 */

import type { Rescued } from "../storage.js";

/** Its number is random. */
export type StoredRescue = Rescued & { key: string; number: number };

/** Stays below the number of arguments that a call takes. */
const PIECE_BYTES = 8_192;

function toText(bytes: Uint8Array): string {
  let text = "";
  for (let at = 0; at < bytes.length; at += PIECE_BYTES) text += String.fromCharCode(...bytes.subarray(at, at + PIECE_BYTES));
  return text;
}

function toBytes(text: string): Uint8Array {
  return Uint8Array.from(text, (character) => character.charCodeAt(0));
}

/** Returns `undefined` where there is no `localStorage`, or it is forbidden or full. */
function attempt<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}

/** The rest of an item's name. Its value is the base, and then the copy without the first `shared` bytes, which both have. */
type Label = [key: string, number: number, holder: string, baseLength: number, shared: number];

export class Mailbox {
  readonly #prefix: string;

  constructor(database: string) {
    this.#prefix = JSON.stringify(["dotted", database]);
  }

  put({ key, number, holder, base, bytes }: StoredRescue): void {
    let shared = 0;
    while (shared < base.length && base[shared] === bytes[shared]) shared += 1;
    const label: Label = [key, number, holder, base.length, shared];
    attempt(() => localStorage.setItem(this.#prefix + JSON.stringify(label), toText(base) + toText(bytes.subarray(shared))));
  }

  keys(): string[] {
    return this.#items().map(({ label }) => label[0]);
  }

  get(key: string): StoredRescue[] {
    return this.#items().flatMap(({ name, label: [ownKey, number, holder, baseLength, shared] }) => {
      const text = ownKey === key ? localStorage.getItem(name) : null;
      if (text === null) return [];
      return { key, number, holder, base: toBytes(text.slice(0, baseLength)), bytes: toBytes(text.slice(0, shared) + text.slice(baseLength)) };
    });
  }

  /** Removes the copies with these numbers, or all. */
  remove(numbers?: number[]): void {
    if (numbers?.length === 0) return;
    this.#items().forEach(({ name, label }) => (numbers?.includes(label[1]) ?? true) && localStorage.removeItem(name));
  }

  #items(): { name: string; label: Label }[] {
    const names = attempt(() => Object.keys(localStorage).filter((name) => name.startsWith(this.#prefix))) ?? [];
    return names.map((name) => ({ name, label: JSON.parse(name.slice(this.#prefix.length)) as Label }));
  }
}
