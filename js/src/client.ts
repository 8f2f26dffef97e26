import { Connection, type ConnectionOptions } from "./connection.js";
import { Document } from "./document.js";
import { Emitter } from "./emitter.js";
import { init } from "./engine.js";
import type { Storage } from "./storage.js";

export interface Options extends ConnectionOptions {
  /** The place of the local copies: `inIndexedDb(name)`, `inDirectory(path)` or `inMemory()`. */
  storage: Storage;
  /** False to wait for `setOnline(true)` before connecting. */
  online?: boolean;
}

export interface ClientEvents {
  /** The client has connected to `node`. Or it is not connected, for the reason in `error`, and tries again unless it is offline. */
  connection: { node?: string; error?: Error };
}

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
  readonly #closing = new Map<string, Promise<void>>();

  private constructor(options: Options) {
    super();
    if (typeof options.storage?.open !== "function") throw new TypeError("the options need a storage, such as inIndexedDb(name)");
    this.#storage = options.storage;
    this.#connection = new Connection({ WebSocket: Client.fallback, ...options }, (error) => {
      this.#documents.forEach((opening) => void opening.then((document) => document.reconnect(), () => {}));
      this.emit("connection", { node: this.#connection.node, error });
    });
    this.persistent = Promise.resolve(options.storage.persist?.() ?? false).catch(() => false);
  }

  /** Creates a client and starts to connect. It does not wait for a node. */
  static async open(options: Options): Promise<Client> {
    await init();
    const client = new Client(options);
    client.setOnline(options.online ?? true);
    return client;
  }

  /** Opens the local copy of a key's document, and syncs it until it is closed. */
  document(key: string): Promise<Document> {
    if (typeof key !== "string") return Promise.reject(new TypeError("a key must be a string"));
    const onClose = (closed: Promise<void>): void => {
      this.#documents.delete(key);
      this.#closing.set(key, closed.catch(() => {}).then(() => void this.#closing.delete(key)));
    };
    const open = async (): Promise<Document> => {
      await this.#closing.get(key);
      return Document.open(key, this.#storage, this.#connection, onClose).catch((error: unknown) => {
        this.#documents.delete(key);
        throw error;
      });
    };
    if (!this.#documents.has(key)) this.#documents.set(key, open());
    return this.#documents.get(key)!;
  }

  /** Returns the keys of the stored documents. Open them all to upload what is left. */
  keys(): Promise<string[]> {
    return this.#storage.keys();
  }

  /** Goes offline, or starts to connect again. */
  setOnline(isOnline: boolean): void {
    this.#connection.setOnline(isOnline);
  }

  /** Closes all documents and the connection. */
  async close(): Promise<void> {
    await Promise.all([...this.#documents.values()].map((opening) => opening.then((document) => document.close(), () => {})));
    this.setOnline(false);
  }
}
