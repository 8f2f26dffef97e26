/** The stored state of a collection: lines of JSON, each of which changes it. */

import { type Log, Overtaken } from "./storage.js";

/** A key whose copy must be synced, with a random number that tells one report of it from the next. */
export type Stale = [key: string, report: number];

export interface Line {
  cursor?: string;
  add?: string[];
  remove?: string[];
  stale?: Stale[];
  /** The reports that a sync has dealt with. */
  fresh?: Stale[];
}

/** The log is rewritten once it has grown by this much, and by its own size. */
const REWRITE_BYTES = 64 * 1024;

export class Listing {
  cursor?: string;
  keys = new Set<string>();
  stale = new Map<string, number>();
  /** The functions that make the next lines, and the end of their write. */
  #batch?: { makers: (() => Line | void)[]; stored: Promise<void> };
  /** The bytes that may be appended before the log is rewritten. */
  #room = 0;
  #isLoaded = false;

  /** `onChange` gets the keys that have been added, removed or synced, here or by another tab. */
  constructor(
    private readonly log: Log,
    private readonly onChange: (keys: string[]) => void,
  ) {}

  /** Takes in what other tabs have stored, and then applies and stores the line that `make` returns. */
  commit(make: () => Line | void = () => {}): Promise<void> {
    if (!this.#batch) {
      const stored: Promise<void> = Promise.resolve()
        .then(() => this.log.exclusive(() => this.#store()))
        // Without the lock, nothing has taken the batch.
        .finally(() => this.#batch?.stored === stored && (this.#batch = undefined));
      this.#batch = { makers: [], stored };
    }
    this.#batch.makers.push(make);
    return this.#batch.stored;
  }

  close(): Promise<void> {
    return this.commit().finally(() => this.log.close());
  }

  async #store(): Promise<void> {
    const { makers } = this.#batch!;
    const changed = new Set<string>();
    this.#batch = undefined;
    try {
      await this.#catchUp(changed);
      let text = "";
      for (const line of makers.map((make) => this.#apply(make(), changed))) text += line ? `\n${JSON.stringify(line)}` : "";
      if (!text) return;
      const replaces = text.length > this.#room;
      if (replaces) text = JSON.stringify({ cursor: this.cursor, add: [...this.keys], stale: [...this.stale] });
      const room = replaces ? text.length + REWRITE_BYTES : this.#room - text.length;
      // After a failure the log lacks lines, so the next write replaces it.
      this.#room = 0;
      await this.log.write(new TextEncoder().encode(text), replaces, { isUnsent: false });
      this.#room = room;
    } catch (error) {
      // The stored list is another tab's now, and this one's lines are not in it.
      if (error instanceof Overtaken) this.#isLoaded = false;
      throw error;
    } finally {
      this.onChange([...changed]);
    }
  }

  async #catchUp(changed: Set<string>): Promise<void> {
    const { bytes, isWhole } = await this.log.read(!this.#isLoaded);
    if (isWhole) {
      this.keys.forEach((key) => changed.add(key));
      [this.cursor, this.keys, this.stale, this.#room, this.#isLoaded] = [undefined, new Set(), new Map(), 0, true];
    }
    let isDamaged = false;
    for (const text of new TextDecoder().decode(bytes).split("\n").filter(Boolean)) {
      try {
        this.#apply(JSON.parse(text) as Line, changed);
      } catch {
        isDamaged = true;
      }
    }
    // The line may have named any key, so all are listed again.
    if (isDamaged) this.cursor = undefined;
  }

  #apply(line: Line | void, changed: Set<string>): Line | void {
    if (!line) return;
    // An empty cursor stands for none.
    this.cursor = (line.cursor ?? this.cursor) || undefined;
    line.add?.forEach((key) => (this.keys.add(key), changed.add(key)));
    line.remove?.forEach((key) => this.keys.delete(key) && changed.add(key));
    line.stale?.forEach(([key, report]) => this.stale.set(key, report));
    line.fresh?.forEach(([key, report]) => this.stale.get(key) === report && this.stale.delete(key));
    return line;
  }
}
