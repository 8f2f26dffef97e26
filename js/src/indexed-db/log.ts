/**
 * The log of one document, as numbered chunks.
 *
 * A tab that has lost its turn may still write. Its chunk then has a number that is taken, or lies before the chunk that has
 * replaced the log, where no reader looks.
 */

import { concat } from "../engine.js";
import { isLeaving } from "../page.js";
import { type Log, Overtaken, type Summary, type Unread, inTurn } from "../storage.js";
import type { Database, StoredSummary, Stores } from "./database.js";
import type { StoredRescue } from "./mailbox.js";

/** One write. */
interface Chunk {
  key: string;
  number: number;
  /** Whether it has replaced those before it. */
  isFirst: boolean;
  bytes: Uint8Array;
}

function isSame(one: Chunk | undefined, other: Chunk): boolean {
  return one?.number === other.number && indexedDB.cmp(one.bytes, other.bytes) === 0;
}

function bytesOf(chunks: Chunk[]): Uint8Array {
  return concat(chunks.map((chunk) => chunk.bytes));
}

/** Rescues are rare, so a transaction that reads more logs than this asks once for all. */
const SEPARATE_READS = 8;
const rescueReads = new WeakMap<Stores, { count: number; all?: IDBRequest }>();

/** Returns a request whose result includes the rescues in a range. */
function readRescues(stores: Stores, range: () => IDBKeyRange): IDBRequest {
  const reads = rescueReads.get(stores) ?? { count: 0 };
  rescueReads.set(stores, reads);
  reads.count += 1;
  return reads.count > SEPARATE_READS ? (reads.all ??= stores.rescues.getAll()) : stores.rescues.getAll(range());
}

/** It keeps the chunks that it has seen, and stores them again if the browser deletes them. */
export class ChunkLog implements Log {
  readonly #order = inTurn();
  #seen: Chunk[] = [];
  /** The log as this holder has it, if that is more than it has seen stored. */
  #ahead?: Uint8Array[];
  /** This holder's last rescue, which its next one replaces, and the numbers of those of the last read. */
  #ownRescue?: Pick<StoredRescue, "number" | "holder">;
  #readRescues: number[] = [];
  /** The connection of the last read. A write must use it: on another, the database may have been emptied in between. */
  #connection?: IDBDatabase;

  constructor(
    private readonly database: Database,
    private readonly key: string,
    private readonly onWrite: () => void,
    private readonly onOwnWrite: () => void,
  ) {
    database.holders.set(key, (database.holders.get(key) ?? new Set()).add(onWrite));
  }

  exclusive<T>(work: () => Promise<T>): Promise<T> {
    return this.#order(() => this.database.lock.run(this.key, work));
  }

  async read(isWhole: boolean): Promise<Unread> {
    const last = this.#seen.at(-1);
    if (last && !isWhole) {
      const { chunks, rescued } = await this.#readFrom(last.number);
      if (isSame(chunks[0], last)) {
        this.#seen = this.#seen.concat(chunks.slice(1));
        return { bytes: bytesOf(chunks.slice(1)), isWhole: false, isOriginal: true, rescued };
      }
    }
    const { chunks, rescued } = await this.#readFrom(0);
    if (last && chunks.length === 0) {
      // Another tab may have written more than this one has seen, so the document must not go on as the same actor.
      const bytes = bytesOf(this.#seen);
      await this.#add(bytes, true, [], undefined);
      return { bytes, isWhole: true, isOriginal: false, rescued };
    }
    this.#seen = chunks.slice(Math.max(0, chunks.findLastIndex((chunk) => chunk.isFirst)));
    if (isWhole) [this.#ahead, this.#ownRescue] = [undefined, undefined];
    return { bytes: bytesOf(this.#seen), isWhole: isWhole || chunks.length > 0, isOriginal: true, rescued };
  }

  async write(bytes: Uint8Array, replaces: boolean, summary?: Summary): Promise<void> {
    if (!this.#connection) await this.read(true);
    const ahead = this.#advance(bytes, replaces);
    await this.#add(bytes, replaces, this.#readRescues.splice(0), summary);
    if (this.#ahead === ahead) this.#ahead = undefined;
  }

  rescue(bytes: Uint8Array, replaces: boolean): Promise<void> {
    const [{ key }, earlier] = [this, this.#ownRescue];
    // A reader may be about to remove the earlier one, so this has another number.
    this.#ownRescue = { number: Math.random(), holder: earlier?.holder ?? crypto.randomUUID() };
    const rescue: StoredRescue = { ...this.#ownRescue, key, base: bytesOf(this.#seen), bytes: concat(this.#advance(bytes, replaces)) };
    if (isLeaving() && !this.database.isErased) this.database.mailbox.put(rescue);
    const stored = this.database.writeNow(({ rescues }) => {
      if (earlier) rescues.delete([key, earlier.number]);
      rescues.put(rescue);
      return () => {};
    });
    // This page may not live to see the end of the write. The reads of others wait for it.
    this.database.tell(this.key, this.onWrite);
    return stored.then(() => this.database.mailbox.remove([rescue.number]));
  }

  async close(): Promise<void> {
    const holders = this.database.holders.get(this.key);
    if (holders?.delete(this.onWrite) && holders.size === 0) this.database.holders.delete(this.key);
  }

  #advance(bytes: Uint8Array, replaces: boolean): Uint8Array[] {
    const before = replaces ? [] : (this.#ahead ?? this.#seen.map((chunk) => chunk.bytes));
    return (this.#ahead = [...before, bytes]);
  }

  #range(first: number, last = Infinity): IDBKeyRange {
    return IDBKeyRange.bound([this.key, first], [this.key, last]);
  }

  #readFrom(number: number): Promise<{ chunks: Chunk[]; rescued: StoredRescue[] }> {
    return this.database.read((stores, connection) => {
      const [chunks, rescues] = [stores.chunks.getAll(this.#range(number)), readRescues(stores, () => this.#range(0))];
      return () => {
        const all = [...(rescues.result as StoredRescue[]).filter(({ key }) => key === this.key), ...this.database.mailbox.get(this.key)];
        const rescued = [...new Map(all.map((it) => [it.number, it])).values()];
        [this.#connection, this.#readRescues] = [connection, rescued.map((it) => it.number)];
        return { chunks: chunks.result as Chunk[], rescued };
      };
    });
  }

  async #add(bytes: Uint8Array, replaces: boolean, absorbed: number[], summary: Summary | undefined): Promise<void> {
    const [{ key }, last] = [this, this.#seen.at(-1)?.number ?? 0];
    const chunk: Chunk = { key, number: last + 1, isFirst: replaces, bytes };
    const stored: StoredSummary = { key, number: chunk.number, json: summary?.json, unsent: summary?.isUnsent === false ? undefined : 1 };
    const isLate = await this.database.write(({ chunks, summaries, rescues }, connection) => {
      if (connection !== this.#connection) return () => true;
      if (replaces && last > 0) chunks.delete(this.#range(0, last));
      chunks.add(chunk);
      if (last > 0) summaries.delete(this.#range(0, last));
      summaries.put(stored);
      absorbed.forEach((number) => rescues.delete([key, number]));
      const later = chunks.getKey(this.#range(chunk.number + 1));
      return () => later.result !== undefined;
    });
    if (isLate) throw new Overtaken();
    this.database.mailbox.remove(absorbed);
    if (replaces) this.#seen = [];
    this.#seen.push(chunk);
    this.onOwnWrite();
    this.database.tell(key, this.onWrite);
  }
}
