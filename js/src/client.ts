import { Collection } from "./collection.js";
import { Connection, type ConnectionOptions } from "./connection.js";
import { Document, type Initial, type Saved, type View } from "./document.js";
import { Emitter } from "./emitter.js";
import { type Json, init, initTyped, typedEngine } from "./engine.js";
import { Order } from "./order.js";
import { every, isHidden } from "./page.js";
import type { RejectedEdit } from "./rejected.js";
import { type Log, type Storage, type StorageEvent, withoutEmptyWrite } from "./storage.js";
import { Unsent } from "./unsent.js";
import { Uploads } from "./uploads.js";

export interface Options extends ConnectionOptions {
  /** The place of the local copies: `inIndexedDb(name)`, `inDirectory(path)` or `inMemory()`. */
  storage: Storage;
  /** False to wait for `setOnline(true)` before connecting. */
  online?: boolean;
  /**
   * How often a `token` function is asked while a collection is open and the page is visible, so that newly shared documents
   * appear. The default is 20,000. With `Infinity`, call `renewToken` when the rights change.
   */
  tokenCheckMs?: number;
}

export interface DocumentOptions<T = Json> {
  /** The values with which a new document starts. They do not decide its type. */
  initial?: Initial<[T][T extends unknown ? 0 : never]>;
}

export interface ClientEvents {
  /** The client has connected to `node`. Or it is not connected, for the reason in `error`, and tries again unless it is offline. */
  connection: { node?: string; error?: Error };
  saved: Saved;
  /** An edit has been rejected or dismissed, in any document and tab. These are all of them now. */
  rejected: RejectedEdit[];
  /** The storage was erased, by this tab or another. The client is closed for good. */
  erased: undefined;
}

/** The start of the storage key of a collection's list. */
const LIST = "\0collection:";
/** That of the copy of a typed document. */
const VIEW = "\0view:";
/** How often a shared storage is asked for unsent edits. A tab that ends may not have told of its last. */
const CHECK_MS = 2_500;
const TOKEN_CHECK_MS = 20_000;

function isDocument(key: string): boolean {
  return !key.startsWith(LIST) && !key.startsWith(VIEW);
}

/** The documents in one storage, and their connection to a cluster. It reconnects with backoff, and fails over between nodes. */
export class Client extends Emitter<ClientEvents> {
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
    (key, connects, work) => this.#borrow(key, connects, work).catch((error: unknown) => (this.#order.skip(key), Promise.reject(error))),
    (key) => [...this.#collections].flatMap((collection) => collection.downloadOf(key) ?? []),
    () => this.#order.proceed(),
  );

  readonly #order: Order = new Order({
    isOrdered: () => this.#connection.isOrdered,
    closedKeys: () => this.#unsent.closedKeys,
    read: (key) => this.#peek(key, () => {}),
    upload: (key) => void (this.#documents.has(key) || this.#uploads.addFirst(key)),
  });

  readonly #unsent = new Unsent(
    async () => (await (this.#storage.unsent?.() ?? this.#storage.keys())).filter(isDocument),
    (key) => this.#uploads.add(key),
  );
  #saved: Saved = "device";
  #connectionState: ClientEvents["connection"] = {};
  #isErased = false;
  /** The functions that end the watching of the storage and the token, while the client is in use. */
  #stops: (() => void)[] = [];

  private constructor(private readonly options: Options) {
    super();
    if (typeof options.storage?.open !== "function") throw new TypeError("the options need a storage, such as inIndexedDb(name)");
    this.#storage = options.storage;
    const onChange = (error?: Error): void => {
      this.#eachOpen((document) => document.reconnect());
      this.#uploads.setConnected(this.#connection.node !== undefined);
      this.#collections.forEach((collection) => collection.reconnect());
      this.#showRefusal();
      this.emit("connection", (this.#connectionState = { node: this.#connection.node, error }));
    };
    this.#connection = new Connection(options, onChange, () => this.#showRefusal());
    this.#unsent.on("checked", () => this.#order.proceed());
    this.#unsent.on("change", () => {
      const saved = this.#unsent.savedOf("");
      if (saved !== this.#saved) this.emit("saved", (this.#saved = saved));
    });
    this.#unsent.on("rejected", () => this.emit("rejected", this.#unsent.rejected));
    this.#unsent.on("checked", () => void (this.hasListeners("rejected") && this.#readUnseen().catch(() => {})));
    this.persistent = Promise.resolve(options.storage.persist?.() ?? false).catch(() => false);
  }

  /** Creates a client and starts to connect. It does not wait for a node. Edits that an earlier run has left are uploaded. */
  static async open(options: Options): Promise<Client> {
    await init();
    const client = new Client(options);
    // A storage that fails says so when the app uses it.
    const checked = client.#unsent.check().catch(() => {});
    client.#watch();
    client.setOnline(options.online ?? true);
    if (options.storage.unsent) await checked;
    return client;
  }

  /** How far the edits of all documents in the storage have come. */
  get saved(): Saved {
    return this.#saved;
  }

  /** The last `connection` event: the node, or the reason that there is none. */
  get connection(): ClientEvents["connection"] {
    return this.#connectionState;
  }

  get isErased(): boolean {
    return this.#isErased;
  }

  /**
   * Opens the local copy of a key's document, and syncs it until it is closed. `initial` shows as the defaults of
   * `Document.initialize` do, but is stored only with the next edit. So opening a document does not create it.
   */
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
    const storage: Pick<Storage, "open"> = { open: (_, onChange) => this.#openLog(VIEW + key, onChange) };
    const onClose = (closed: Promise<void>): void => {
      this.#views.delete(key);
      void this.#inTurn(VIEW + key, () => closed).catch(() => {});
    };
    const open = (): Promise<Document> => initTyped().then(() => Document.open(key, storage, () => this.#connection, onClose, { engine: typedEngine }));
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
      const log = await this.#openLog(LIST + prefix, () => void this.#opening.get(prefix)?.then((it) => it.load()).catch(() => {}));
      const onClose = (): void => {
        this.#opening.delete(prefix);
        this.#collections.delete(collection);
        void this.#inTurn(LIST + prefix, () => collection.close()).catch(() => {});
      };
      const parts = { client: this, connection: this.#connection, uploads: this.#uploads, unsent: this.#unsent };
      const collection = new Collection(prefix, log, { ...parts, valueOf: (key) => this.#valueOf(key), refresh: () => this.#refresh(), onClose });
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
    if (initial !== undefined) await document.showDefaults(initial as Initial<T>);
    return document;
  }

  #open(key: string): Promise<Document> {
    const onClose = (closed: Promise<void>): void => {
      this.#documents.delete(key);
      this.#users.delete(key);
      void this.#inTurn(key, async () => {
        await closed.catch(() => {});
        if (this.#loaded.get(key)?.unsent) this.#uploads.add(key);
        this.#unload(key);
      });
    };
    this.#uploads.stop(key);
    return this.#inTurn(key, async () => {
      const document = await this.#load(key, () => this.#connection, onClose).catch((error: unknown) => {
        this.#documents.delete(key);
        throw error;
      });
      document.showRefusal(this.#connection.refusal);
      this.#collections.forEach((collection) => collection.watch(document));
      return document;
    });
  }

  #eachOpen(act: (document: Document) => void): void {
    for (const opening of [...this.#documents.values(), ...this.#views.values()]) opening.then(act, () => {});
  }

  #showRefusal(): void {
    this.#eachOpen((document) => document.showRefusal(this.#connection.refusal));
    this.#collections.forEach((collection) => collection.showRefusal());
  }

  #openLog(key: string, onWrite: () => void): Promise<Log> {
    return this.#isErased ? Promise.reject(new Error("the storage was erased")) : this.#storage.open(key, onWrite);
  }

  async #load(
    key: string,
    connect: (unsent: () => number) => Connection | undefined,
    onClose: (closed: Promise<void>) => void,
    adapt = (log: Log): Log => log,
  ): Promise<Document> {
    const open: Storage["open"] = (...given) => this.#openLog(...given).then(adapt);
    const document = await Document.open(key, { open, value: this.#storage.value }, connect, onClose, { order: this.#order });
    document.on("written", () => this.#collections.forEach((collection) => collection.noteWrite(key)));
    // Otherwise every start would open it again.
    const isAllInCluster = document.unsent === 0 && document.rejected.length === 0;
    if (this.#storage.unsent && this.#unsent.isStored(key) && isAllInCluster) await document.summarize().catch(() => {});
    this.#loaded.set(key, document);
    this.#unsent.watch(document);
    return document;
  }

  #unload(key: string): void {
    const document = this.#loaded.get(key);
    this.#loaded.delete(key);
    if (document) this.#unsent.release(document);
    this.#order.proceed();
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
      const document = await this.#load(key, (unsent) => (connects?.(unsent()) ? this.#connection : undefined), () => {}, withoutEmptyWrite);
      await work(document).finally(() => document.close().finally(() => this.#unload(key)));
    });
  }

  /** Reads a copy, open or not, without syncing it. */
  async #peek<R>(key: string, read: (document: Document) => R | Promise<R>): Promise<R> {
    // An upload keeps its turn until it is done, so wait only until it has loaded the copy.
    while (this.#turns.has(key) && this.#loaded.get(key)?.isClosed !== false) await new Promise((resolve) => setTimeout(resolve));
    if (this.#loaded.has(key)) return read(this.#loaded.get(key)!);
    let result!: R;
    await this.#borrow(key, undefined, async (document) => void (result = await read(document)));
    return result;
  }

  async #valueOf(key: string): Promise<Json | undefined> {
    const isIdle = !this.#turns.has(key) && !this.#loaded.has(key) && !this.#unsent.isStored(key) && !this.#isErased;
    const json = isIdle ? await this.#storage.value?.(key) : undefined;
    if (json !== undefined) return JSON.parse(json) as Json;
    return this.#peek(key, async (document) => {
      const value = document.isThere ? document.value : undefined;
      if (isIdle && this.#storage.value && document.isSmall && value !== undefined) await document.summarize().catch(() => {});
      return value;
    });
  }

  /** Learns what other tabs have left unsent, and begins to upload it. */
  async #refresh(): Promise<void> {
    if (this.#storage.watch && !this.#isErased) await this.#unsent.check(true);
  }

  #watch(): void {
    if (this.#stops.length > 0 || this.#isErased) return;
    const check = (): void => void this.#unsent.check().catch(() => {});
    const onEvent = (event: StorageEvent): void => {
      if (event.kind === "erase") return void this.#end();
      this.#unsent.noteWrites(event.keys);
      this.#order.noteWrites(event.keys);
      if (event.keys.some(isDocument)) check();
    };
    const checkToken = (): void => void (this.#collections.size > 0 && !isHidden() && this.#connection.renewTokenSoon());
    // A longer interval would overflow the timer.
    this.#stops = [every(Math.min(this.options.tokenCheckMs ?? TOKEN_CHECK_MS, 2 ** 31 - 1), checkToken)];
    if (this.#storage.watch) this.#stops.push(this.#storage.watch(onEvent), every(CHECK_MS, check));
  }

  /** Closes the client for good, because its storage is gone or about to go. */
  async #end(): Promise<void> {
    if (this.#isErased) return;
    this.#isErased = true;
    this.setOnline(false);
    const closed = this.close().catch(() => {});
    this.emit("erased", undefined);
    await closed;
  }

  /** Returns the keys of the documents, open or not, that have unsent edits, with their numbers. */
  async unsent(): Promise<Map<string, number>> {
    const unsent = new Map<string, number>();
    if (this.#isErased) return unsent;
    await this.#unsent.check();
    for (const key of this.#unsent.keys) {
      const edits = await this.#peek(key, (document) => document.unsent);
      if (edits > 0) unsent.set(key, edits);
    }
    return unsent;
  }

  /**
   * Returns the edits that will never sync, of all documents, open or not: those that the backend has refused, and those that a
   * deletion has stranded. They stay stored until they are dismissed.
   */
  async rejected(): Promise<RejectedEdit[]> {
    if (this.#isErased) return [];
    await this.#unsent.check();
    await this.#readUnseen();
    return this.#unsent.rejected;
  }

  /** Opens the copies that may have rejected edits. Opening one makes them known. */
  async #readUnseen(): Promise<void> {
    for (const key of this.#unsent.unseenKeys) await this.#peek(key, () => {});
  }

  /** Forgets a rejected edit of a document, open or not, as `Document.dismissRejected` does. */
  async dismissRejected({ key, id }: Pick<RejectedEdit, "key" | "id">): Promise<boolean> {
    const { document, release } = this.acquire(key);
    try {
      const wasListed = await (await document).dismissRejected(id);
      this.#collections.forEach((collection) => collection.checkAgain(key));
      return wasListed;
    } finally {
      release();
    }
  }

  /** Returns the keys of the stored documents. */
  async keys(): Promise<string[]> {
    return this.#isErased ? [] : (await this.#storage.keys()).filter(isDocument);
  }

  /** Resolves once the cluster has every edit in the storage that is not rejected. Rejects if the storage is erased, or the signal aborts. */
  async synced(signal?: AbortSignal): Promise<void> {
    await this.#refresh();
    let check = (): void => {};
    const stops = [this.#unsent.on("change", () => check()), this.on("erased", () => check())];
    await new Promise<void>((resolve, reject) => {
      check = () => {
        if (this.#isErased) reject(new Error("the storage was erased"));
        else if (this.#unsent.progressOf("") === "cluster") resolve();
        else if (signal?.aborted) reject(new Error("some edits are not in the cluster yet", { cause: signal.reason }));
      };
      signal?.addEventListener("abort", check, { once: true });
      check();
    }).finally(() => (stops.forEach((stop) => stop()), signal?.removeEventListener("abort", check)));
  }

  /** Asks the `token` function again, and follows the new rights if they differ. Call it when something was shared. */
  renewToken(): Promise<void> {
    return this.#connection.renewToken();
  }

  /**
   * Removes all data from this device, and closes the clients of all tabs on the storage. Call it to log out.
   *
   * If there are unsent or rejected edits, `confirm` gets their numbers by key and says whether to discard them. Resolves to `false` if it
   * declines, and rejects if there is no such function.
   */
  async erase(confirm?: (unsent: Map<string, number>) => boolean | Promise<boolean>): Promise<boolean> {
    if (!this.#storage.erase) throw new TypeError("this storage has no `erase`");
    // Another tab may edit further documents while the user decides.
    for (let told = new Map<string, number>(); ; ) {
      const unsent = await this.unsent();
      // Stranded edits are among the unsent ones.
      for (const { key, cause } of await this.rejected()) if (cause === "refused") unsent.set(key, (unsent.get(key) ?? 0) + 1);
      if ([...unsent].every(([key, edits]) => edits <= (told.get(key) ?? 0))) break;
      if (!confirm) throw new Error(`these documents have unsent edits: ${[...unsent.keys()].join(", ")}`);
      if (!(await confirm((told = unsent)))) return false;
    }
    await this.#end();
    await this.#storage.erase();
    return true;
  }

  /** Goes offline, or starts to connect again. */
  setOnline(isOnline: boolean): void {
    if (isOnline) this.#watch();
    this.#connection.setOnline(isOnline && !this.#isErased);
  }

  /** Closes all documents, collections and the connection. The next client on this storage uploads what is unsent. */
  async close(): Promise<void> {
    const all = [...this.#documents.values(), ...this.#views.values(), ...this.#opening.values()];
    this.#stops.splice(0).forEach((stop) => stop());
    await Promise.all(all.map((opening) => opening.then((opened) => opened.close(), () => {}))).finally(() => this.setOnline(false));
    await Promise.all(this.#turns.values());
  }
}
