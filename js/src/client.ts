import { Collection } from "./collection.js";
import { Connection, type ConnectionOptions } from "./connection.js";
import { Document, type Initial, type View } from "./document.js";
import { Emitter } from "./emitter.js";
import { type Json, init, initTyped, typedEngine } from "./engine.js";
import type { Storage } from "./storage.js";
import { Uploads } from "./uploads.js";

export interface Options extends ConnectionOptions {
  /** The place of the local copies: `inIndexedDb(name)`, `inDirectory(path)` or `inMemory()`. */
  storage: Storage;
  /** False to wait for `setOnline(true)` before connecting. */
  online?: boolean;
}

export interface DocumentOptions<T = Json> {
  /** The values with which a new document starts. They do not decide its type. */
  initial?: Initial<[T][T extends unknown ? 0 : never]>;
}

export interface ClientEvents {
  /** The client has connected to `node`. Or it is not connected, for the reason in `error`, and tries again unless it is offline. */
  connection: { node?: string; error?: Error };
}

/** The start of the storage key of a collection's list. */
const LIST = "\0collection:";
/** That of the copy of a typed document. */
const VIEW = "\0view:";

/** The documents in one storage, and their connection to a cluster. It reconnects with backoff, and fails over between nodes. */
export class Client extends Emitter<ClientEvents> {
  /** @internal The WebSocket class of a platform that has no global one. */
  static fallback: ConnectionOptions["WebSocket"];

  /**
   * Whether the storage keeps its documents until the app or its user deletes them. If not, a browser may evict them, with any
   * edits that are not uploaded yet. Some browsers ask the user first, so this can take long.
   */
  readonly persistent: Promise<boolean>;

  readonly #connection: Connection;
  readonly #storage: Storage;
  readonly #documents = new Map<string, Promise<Document>>();
  readonly #views = new Map<string, Promise<Document>>();
  /** The number of users of each open document. It is infinite for one that the app closes itself. */
  readonly #users = new Map<string, { count: number }>();
  /** The copies in memory: those of the app, and those that are borrowed. */
  readonly #loaded = new Map<string, Document>();
  /** The end of the last task that opens, borrows or closes each copy. */
  readonly #turns = new Map<string, Promise<void>>();
  /** The collections by their prefixes, and those of them that have finished opening. */
  readonly #opening = new Map<string, Promise<Collection>>();
  readonly #collections = new Set<Collection>();
  readonly #uploads = new Uploads(
    (key, connects, work) => this.#borrow(key, connects, work),
    (key) => [...this.#collections].flatMap((collection) => collection.downloadOf(key) ?? []),
  );

  private constructor(options: Options) {
    super();
    if (typeof options.storage?.open !== "function") throw new TypeError("the options need a storage, such as inIndexedDb(name)");
    this.#storage = options.storage;
    this.#connection = new Connection({ WebSocket: Client.fallback, ...options }, (error) => {
      [...this.#documents.values(), ...this.#views.values()].forEach((opening) => void opening.then((it) => it.reconnect(), () => {}));
      this.#uploads.setConnected(this.#connection.node !== undefined);
      this.#collections.forEach((collection) => collection.reconnect());
      this.emit("connection", { node: this.#connection.node, error });
    });
    this.persistent = Promise.resolve(options.storage.persist?.() ?? false).catch(() => false);
  }

  /** Creates a client and starts to connect. It does not wait for a node. Edits that an earlier run has left are uploaded. */
  static async open(options: Options): Promise<Client> {
    await init();
    const client = new Client(options);
    // A storage that fails says so when the app uses it.
    client.keys().then((keys) => keys.forEach((key) => client.#uploads.add(key)), () => {});
    client.setOnline(options.online ?? true);
    return client;
  }

  /** Opens the local copy of a key's document, and syncs it until it is closed. See `Document.initialize` for `initial`. */
  document<T = Json>(key: string, options: DocumentOptions<T> = {}): Promise<Document<T>> {
    this.#users.set(key, { count: Infinity });
    return this.#document(key, options);
  }

  /** Like `document`, for parts of an app that share one. It closes once all have released it, unless `document` opened it too. */
  acquire<T = Json>(key: string, options: DocumentOptions<T> = {}): { document: Promise<Document<T>>; release(): void } {
    const users = this.#users.get(key) ?? { count: 0 };
    this.#users.set(key, users);
    users.count += 1;
    const document = this.#document(key, options);
    const opening = this.#documents.get(key);
    const closeIfUnused = (opened: Document): unknown => this.#users.get(key) === users && users.count === 0 && opened.close();
    let isHeld = true;
    const release = (): void => {
      if (isHeld) users.count -= 1;
      isHeld = false;
      // A component that is mounted again at once keeps its document.
      setTimeout(() => void opening?.then(closeIfUnused).catch(() => {}));
    };
    return { document, release };
  }

  /** Opens a local copy of a typed document, which a Rust app edits, and follows it until it is closed. */
  async view<T = Json>(key: string): Promise<View<T>> {
    if (typeof key !== "string") throw new TypeError("a key must be a string");
    const storage: Pick<Storage, "open"> = { open: (_, onChange) => this.#storage.open(VIEW + key, onChange) };
    const onClose = (closed: Promise<void>): void => {
      this.#views.delete(key);
      void this.#inTurn(VIEW + key, () => closed).catch(() => {});
    };
    const open = (): Promise<Document> => initTyped().then(() => Document.open(key, storage, () => this.#connection, onClose, typedEngine));
    const forget = (error: unknown): Promise<never> => (this.#views.delete(key), Promise.reject(error));
    if (!this.#views.has(key)) this.#views.set(key, this.#inTurn(VIEW + key, open).catch(forget));
    return (await this.#views.get(key)) as unknown as View<T>;
  }

  /**
   * Opens the collection of the documents with a prefix, and keeps all of them on this device until it is closed. It does not
   * wait for a node. The prefix must be in a bucket that has a feed.
   */
  async collection<T = Json>(prefix: string): Promise<Collection<T>> {
    if (typeof prefix !== "string") throw new TypeError("a prefix must be a string");
    const open = async (): Promise<Collection> => {
      const log = await this.#storage.open(LIST + prefix, () => void this.#opening.get(prefix)?.then((it) => it.load()).catch(() => {}));
      const onClose = (): void => {
        this.#opening.delete(prefix);
        this.#collections.delete(collection);
        void this.#inTurn(LIST + prefix, () => collection.close()).catch(() => {});
      };
      const peek = this.#peek.bind(this);
      const collection = new Collection(prefix, log, { client: this, connection: this.#connection, uploads: this.#uploads, peek, onClose });
      await collection.load().catch((error: unknown) => log.close().then(() => Promise.reject(error)));
      this.#collections.add(collection);
      this.#loaded.forEach((document, key) => this.#documents.has(key) && collection.watch(document));
      collection.reconnect();
      return collection;
    };
    const forget = (error: unknown): Promise<never> => (this.#opening.delete(prefix), Promise.reject(error));
    if (!this.#opening.has(prefix)) this.#opening.set(prefix, this.#inTurn(LIST + prefix, open).catch(forget));
    return (await this.#opening.get(prefix)) as unknown as Collection<T>;
  }

  async #document<T>(key: string, { initial }: DocumentOptions<T>): Promise<Document<T>> {
    if (typeof key !== "string") throw new TypeError("a key must be a string");
    if (!this.#documents.has(key)) this.#documents.set(key, this.#open(key));
    const document = (await this.#documents.get(key)) as unknown as Document<T>;
    if (initial !== undefined) await document.initialize(initial as Initial<T>);
    return document;
  }

  #open(key: string): Promise<Document> {
    const onClose = (closed: Promise<void>): void => {
      this.#documents.delete(key);
      this.#users.delete(key);
      void this.#inTurn(key, async () => {
        await closed.catch(() => {});
        if (this.#loaded.get(key)?.unsent) this.#uploads.add(key);
        this.#loaded.delete(key);
      });
    };
    this.#uploads.stop(key);
    return this.#inTurn(key, async () => {
      const document = await Document.open(key, this.#storage, () => this.#connection, onClose).catch((error: unknown) => {
        this.#documents.delete(key);
        throw error;
      });
      this.#loaded.set(key, document);
      this.#collections.forEach((collection) => collection.watch(document));
      return document;
    });
  }

  #inTurn<T>(key: string, work: () => Promise<T>): Promise<T> {
    const done = Promise.resolve(this.#turns.get(key)).then(work);
    const end = (): void => void (this.#turns.get(key) === ended && this.#turns.delete(key));
    const ended: Promise<void> = done.then(end, end);
    this.#turns.set(key, ended);
    return done;
  }

  /** Opens a copy for the time of `work`, unless the app has it open. It syncs if it `connects` with so many unsent edits. */
  #borrow(key: string, connects: ((unsent: number) => boolean) | undefined, work: (document: Document) => Promise<void>): Promise<void> {
    return this.#inTurn(key, async () => {
      if (this.#loaded.has(key) || (connects && this.#documents.has(key))) return;
      const document = await Document.open(key, this.#storage, (unsent) => (connects?.(unsent()) ? this.#connection : undefined), () => {});
      this.#loaded.set(key, document);
      await work(document).finally(() => document.close().finally(() => this.#loaded.delete(key)));
    });
  }

  /** Reads a copy, open or not, without syncing it. */
  async #peek<R>(key: string, read: (document: Document) => R): Promise<R> {
    // An upload keeps its turn until it is done, so wait only until it has loaded the copy.
    while (this.#turns.has(key) && this.#loaded.get(key)?.isClosed !== false) await new Promise((resolve) => setTimeout(resolve));
    if (this.#loaded.has(key)) return read(this.#loaded.get(key)!);
    let result!: R;
    await this.#borrow(key, undefined, async (document) => void (result = read(document)));
    return result;
  }

  /** Returns the keys of the documents, open or not, that have unsent edits, with their numbers. It reads every copy. */
  async unsent(): Promise<Map<string, number>> {
    const unsent = new Map<string, number>();
    for (const key of await this.keys()) {
      const edits = await this.#peek(key, (document) => document.unsent);
      if (edits > 0) unsent.set(key, edits);
    }
    return unsent;
  }

  /** Returns the keys of the stored documents. */
  async keys(): Promise<string[]> {
    return (await this.#storage.keys()).filter((key) => !key.startsWith(LIST) && !key.startsWith(VIEW));
  }

  /** Goes offline, or starts to connect again. */
  setOnline(isOnline: boolean): void {
    this.#connection.setOnline(isOnline);
  }

  /** Closes all documents, collections and the connection. The next client on this storage uploads what is unsent. */
  async close(): Promise<void> {
    const all = [...this.#documents.values(), ...this.#views.values(), ...this.#opening.values()];
    await Promise.all(all.map((opening) => opening.then((opened) => opened.close(), () => {})));
    this.setOnline(false);
    await Promise.all(this.#turns.values());
  }
}
