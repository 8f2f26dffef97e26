import { concat } from "./engine.js";
import type { Log, Storage, Unread } from "./storage.js";

const STORE = "chunks";

/** One write. Its key is the document's key and its number. */
interface Chunk {
  key: string;
  number: number;
  /** Whether it has replaced those before it. */
  isFirst: boolean;
  bytes: Uint8Array;
}

function result<T>(request: IDBRequest<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}

function chunksIn(connection: IDBDatabase, mode: IDBTransactionMode): IDBObjectStore {
  return connection.transaction(STORE, mode, { durability: "strict" }).objectStore(STORE);
}

function isSame(one: Chunk | undefined, other: Chunk): boolean {
  return one?.number === other.number && indexedDB.cmp(one.bytes, other.bytes) === 0;
}

/** A database whose connection is opened again after the browser has closed it. */
class Database {
  #opened?: Promise<IDBDatabase>;
  /** The functions to call when the browser closes the connection. */
  readonly onClose = new Set<() => void>();

  constructor(readonly name: string) {}

  async #open(): Promise<IDBDatabase> {
    const request = indexedDB.open(this.name, 1);
    request.onupgradeneeded = () => request.result.createObjectStore(STORE, { keyPath: ["key", "number"] });
    const connection = await result(request);
    connection.onversionchange = () => connection.close();
    connection.onclose = () => this.onClose.forEach((notify) => notify());
    return connection;
  }

  /** Runs a read. Not every browser announces a lost connection, so any failure is tried once more on a new one. */
  async read<T>(work: (connection: IDBDatabase) => Promise<T>): Promise<T> {
    const opened = (this.#opened ??= this.#open());
    try {
      return await work(await opened);
    } catch {
      if (this.#opened === opened) {
        this.#opened = this.#open();
        opened.then((connection) => connection.close(), () => {});
      }
      return work(await this.#opened);
    }
  }
}

/** The chunks of one document. It keeps those that it has seen, and stores them again if the browser deletes them. */
class ChunkLog implements Log {
  readonly #topic: string;
  readonly #others: BroadcastChannel;
  #seen: Chunk[] = [];
  /** The connection of the last read. A write must use it: on another, the database may have been emptied in between. */
  #connection?: IDBDatabase;

  constructor(
    private readonly database: Database,
    private readonly key: string,
    private readonly onWrite: () => void,
  ) {
    this.#topic = JSON.stringify(["dotted", database.name, key]);
    this.#others = new BroadcastChannel(this.#topic);
    this.#others.onmessage = onWrite;
    database.onClose.add(onWrite);
  }

  #from(number: number): IDBKeyRange {
    return IDBKeyRange.bound([this.key, number], [this.key, Infinity]);
  }

  #chunksFrom(number: number): Promise<Chunk[]> {
    return this.database.read((connection) => {
      this.#connection = connection;
      return result<Chunk[]>(chunksIn(connection, "readonly").getAll(this.#from(number)));
    });
  }

  async exclusive<T>(work: () => Promise<T>): Promise<T> {
    return await navigator.locks.request(this.#topic, work);
  }

  async read(isWhole: boolean): Promise<Unread> {
    const last = this.#seen.at(-1);
    if (last && !isWhole) {
      const [first, ...later] = await this.#chunksFrom(last.number);
      if (isSame(first, last)) {
        this.#seen.push(...later);
        return { bytes: concat(later.map((chunk) => chunk.bytes)), isWhole: false, isOriginal: true };
      }
    }
    const stored = await this.#chunksFrom(0);
    if (last && stored.length === 0) {
      // Another tab may have written more than this one has seen, so the document must not go on as the same actor.
      const bytes = concat(this.#seen.map((chunk) => chunk.bytes));
      await this.write(bytes, true);
      return { bytes, isWhole: true, isOriginal: false };
    }
    this.#seen = stored;
    return { bytes: concat(stored.map((chunk) => chunk.bytes)), isWhole: isWhole || stored.length > 0, isOriginal: true };
  }

  async write(bytes: Uint8Array, replaces: boolean): Promise<void> {
    if (!this.#connection) await this.read(true);
    const store = chunksIn(this.#connection!, "readwrite");
    const chunk: Chunk = { key: this.key, number: (this.#seen.at(-1)?.number ?? 0) + 1, isFirst: replaces, bytes };
    if (replaces) store.delete(this.#from(0));
    store.add(chunk);
    await new Promise((resolve, reject) => {
      store.transaction.oncomplete = resolve;
      store.transaction.onabort = () => reject(store.transaction.error);
    });
    if (replaces) this.#seen = [];
    this.#seen.push(chunk);
    this.#others.postMessage(null);
  }

  async close(): Promise<void> {
    this.database.onClose.delete(this.onWrite);
    this.#others.close();
  }
}

/** Asks the browser not to evict this site's data. A worker cannot ask, and has the answer that a page got. */
async function persist(): Promise<boolean> {
  return (await navigator.storage?.persisted?.()) || ((await navigator.storage?.persist?.()) ?? false);
}

/** Storage in an IndexedDB database. Tabs and workers share it, also offline: they take turns by Web Locks. */
export function inIndexedDb(name: string): Storage {
  if (!globalThis.navigator?.locks) throw new Error("IndexedDB storage needs Web Locks, which pages have on HTTPS and localhost");
  const database = new Database(name);
  return {
    open: async (key, onWrite) => new ChunkLog(database, key, onWrite),
    async keys() {
      const all = await database.read((connection) => result(chunksIn(connection, "readonly").getAllKeys()));
      return [...new Set(all.map((it) => (it as [string])[0]))];
    },
    persist,
  };
}
