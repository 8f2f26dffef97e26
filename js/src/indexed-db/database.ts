/**
 * The IndexedDB database of a storage.
 *
 * Each transaction is committed in the task that begins it. So it needs nothing more of its tab, and a stalled tab holds up no other.
 */

import { Overtaken, type StorageEvent } from "../storage.js";
import { GroupLock } from "./lock.js";
import { Mailbox } from "./mailbox.js";

/** Version 1 had only chunks. */
const VERSION = 2;
const STORES = ["chunks", "summaries", "rescues"] as const;

/** Each has the key path `[key, number]`. */
export type Stores = Record<(typeof STORES)[number], IDBObjectStore>;

/** The summary of a log as of the chunk with this number. The highest counts. */
export interface StoredSummary {
  key: string;
  number: number;
  /** It is set or absent, so that its index has only the logs with unsent edits. */
  unsent?: 1;
  json?: string;
}

/** Makes requests, and returns the function that reads their results once the transaction is complete. */
type Job<T> = (stores: Stores, connection: IDBDatabase) => () => T;

interface Queued {
  job: Job<unknown>;
  resolve(result: unknown): void;
  reject(error: unknown): void;
}

function result<T>(request: IDBRequest<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}

export function keysIn(request: IDBRequest<IDBValidKey[]>): string[] {
  return [...new Set(request.result.map((it) => (it as [string])[0]))];
}

function upgrade({ result: connection, transaction }: IDBOpenDBRequest): void {
  for (const name of STORES.filter((name) => !connection.objectStoreNames.contains(name))) {
    connection.createObjectStore(name, { keyPath: ["key", "number"] });
  }
  const summaries = transaction!.objectStore("summaries");
  summaries.createIndex("unsent", "unsent");
  // Any log of version 1 may have unsent edits.
  const chunks = transaction!.objectStore("chunks").getAllKeys();
  chunks.onsuccess = () => keysIn(chunks).forEach((key) => summaries.put({ key, number: 0, unsent: 1 } satisfies StoredSummary));
}

/** Runs jobs in one transaction, which it begins at once. */
function transact(connection: IDBDatabase, mode: IDBTransactionMode, jobs: Job<unknown>[]): Promise<(() => unknown)[]> {
  return new Promise((resolve, reject) => {
    const transaction = connection.transaction([...STORES], mode, { durability: "strict" });
    const stores = Object.fromEntries(STORES.map((name) => [name, transaction.objectStore(name)])) as Stores;
    transaction.onabort = () => reject(transaction.error ?? new Error("the transaction was aborted"));
    try {
      const readers = jobs.map((job) => job(stores, connection));
      transaction.oncomplete = () => resolve(readers);
      transaction.commit();
    } catch (error) {
      reject(error);
      transaction.abort();
    }
  });
}

/** Collects the jobs that arrive while a transaction runs, for the next. */
class Batches {
  #waiting: Queued[] = [];
  #isRunning = false;

  constructor(private readonly run: (jobs: Job<unknown>[]) => Promise<(() => unknown)[]>) {}

  add<T>(job: Job<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ job, resolve: resolve as Queued["resolve"], reject });
      if (!this.#isRunning) queueMicrotask(() => void this.#runAll());
      this.#isRunning = true;
    });
  }

  async #runAll(): Promise<void> {
    while (this.#waiting.length > 0) {
      const batch = this.#waiting.splice(0);
      const results = this.run(batch.map(({ job }) => job));
      batch.forEach(({ resolve, reject }, at) => results.then((readers) => readers[at]!()).then(resolve, reject));
      await results.catch(() => {});
    }
    this.#isRunning = false;
  }
}

/** A database whose connection is opened again after the browser has closed it. Once it is erased, it refuses everything. */
export class Database {
  readonly lock: GroupLock;
  readonly mailbox: Mailbox;
  readonly listeners = new Set<(event: StorageEvent) => void>();
  /** The functions to call when another holder has written to a key, or the browser has closed the connection. */
  readonly holders = new Map<string, Set<() => void>>();
  isErased = false;

  readonly #tabs: BroadcastChannel;
  readonly #reads = new Batches((jobs) => this.#readAll(jobs));
  readonly #writes = new Batches((jobs) => this.#writeAll(jobs));
  #opened?: Promise<IDBDatabase>;
  #connection?: IDBDatabase;
  /** The keys whose writes other tabs have yet to be told of. */
  #written: string[] = [];

  constructor(readonly name: string) {
    const topic = JSON.stringify(["dotted", name]);
    this.lock = new GroupLock(topic);
    this.mailbox = new Mailbox(name);
    this.#tabs = new BroadcastChannel(topic);
    this.#tabs.onmessage = ({ data }: MessageEvent<StorageEvent>) => (data.kind === "erase" ? this.#end() : this.#announce(data.keys));
  }

  read<T>(job: Job<T>): Promise<T> {
    return this.#reads.add(job);
  }

  /** Rejects with `Overtaken` if a key of any job in its transaction exists, or the connection is lost. */
  write<T>(job: Job<T>): Promise<T> {
    return this.#writes.add(job);
  }

  /** Writes without waiting for other writes. With an open connection, it begins before it returns. */
  async writeNow(job: Job<void>): Promise<void> {
    const write = (connection: IDBDatabase): Promise<unknown> => transact(connection, "readwrite", [job]);
    await (this.#connection ? write(this.#connection).catch(() => this.#onAnyConnection(write)) : this.#onAnyConnection(write));
  }

  /** Tells the other holders of a write. */
  tell(key: string, writer: () => void): void {
    this.holders.get(key)?.forEach((holder) => holder !== writer && holder());
    if (this.#written.push(key) > 1) return;
    queueMicrotask(() => {
      const event: StorageEvent = { kind: "write", keys: this.#written.splice(0) };
      if (!this.isErased) this.#tabs.postMessage(event);
    });
  }

  async erase(): Promise<void> {
    // A stalled tab delays the deletion, so the data goes first.
    await this.writeNow((stores) => (Object.values(stores).forEach((store) => store.clear()), () => {}));
    if (!this.isErased) this.#tabs.postMessage({ kind: "erase" } satisfies StorageEvent);
    this.#end();
    const request = indexedDB.deleteDatabase(this.name);
    await Promise.race([result(request), new Promise((resolve) => (request.onblocked = resolve))]);
  }

  #announce(keys: string[]): void {
    this.listeners.forEach((listener) => listener({ kind: "write", keys }));
    keys.forEach((key) => this.holders.get(key)?.forEach((holder) => holder()));
  }

  #end(): void {
    if (this.isErased) return;
    this.isErased = true;
    this.mailbox.remove();
    this.#close();
    this.#tabs.close();
    this.listeners.forEach((listener) => listener({ kind: "erase" }));
  }

  #close(): void {
    this.#connection?.close();
    this.#opened?.then((connection) => connection.close(), () => {});
    [this.#opened, this.#connection] = [undefined, undefined];
  }

  async #open(): Promise<IDBDatabase> {
    if (this.isErased) throw new Error("the storage was erased");
    const request = indexedDB.open(this.name, VERSION);
    request.onupgradeneeded = () => upgrade(request);
    const connection = await result(request);
    // An app that deletes the database wants its data gone. A browser that evicts it closes the connection instead.
    connection.onversionchange = ({ newVersion }) => (newVersion === null ? this.#end() : this.#close());
    connection.onclose = () => this.#announce([...this.holders.keys()]);
    if (this.isErased) throw (connection.close(), new Error("the storage was erased"));
    return (this.#connection = connection);
  }

  /** Not every browser announces a lost connection, so any failure is tried once more on a new one. */
  async #onAnyConnection<T>(work: (connection: IDBDatabase) => Promise<T>): Promise<T> {
    const opened = (this.#opened ??= this.#open());
    try {
      return await work(await opened);
    } catch {
      if (this.#opened === opened) this.#close();
      return work(await (this.#opened ??= this.#open()));
    }
  }

  #readAll(jobs: Job<unknown>[]): Promise<(() => unknown)[]> {
    return this.#onAnyConnection((connection) => transact(connection, "readonly", jobs));
  }

  async #writeAll(jobs: Job<unknown>[]): Promise<(() => unknown)[]> {
    if (this.isErased) throw new Error("the storage was erased");
    if (!this.#connection) throw new Overtaken();
    return transact(this.#connection, "readwrite", jobs).catch((error: unknown) => {
      throw ["ConstraintError", "InvalidStateError"].includes((error as Error).name) ? new Overtaken() : error;
    });
  }
}
