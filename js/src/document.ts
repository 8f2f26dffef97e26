import { type Channel, type Connection, pauseMs } from "./connection.js";
import { type Draft, type Path, record } from "./draft.js";
import { Emitter } from "./emitter.js";
import { type Json, type JsonInput, call } from "./engine.js";
import type { Log, Storage, Unread } from "./storage.js";

/** A change to one place. The changes of one event apply in order. `isLocal` is false for those of another tab. */
export type Change = { path: Path; isLocal: boolean } & (
  | { kind: "value" | "removed" }
  | { kind: "splice"; index: number; removed: number; inserted: number }
  | { kind: "text"; index: number; removed: string; inserted: string }
);

/** The reason that a document does not sync. It keeps its edits and tries again. */
export type Problem = "unavailable" | "forbidden" | "too-large" | "invalid" | "wrong-type" | "missing" | "actor-reused" | "storage";

/** The sync state. With `synced`, the key's write quorum holds every edit that this device has. */
export type Status = { state: "offline" | "syncing" | "synced" | "deleted" } | { state: "failed"; problem: Problem; message: string };

/** Another device that has the document open. `user` is the subject of its token. */
export interface Peer {
  id: string;
  user: string;
  state: Json;
}

export interface DocumentEvents {
  change: Change[];
  status: Status;
  peers: Peer[];
  unsent: number;
}

/** The values with which a document starts, or a function that sets them, for example to create texts. */
export type Initial = JsonInput | ((draft: Draft) => void);

/** The time without an edit after which a document stores that its edits are confirmed. */
const SAVE_MS = 1_000;

let lastId = 0;

/** A JSON document on this device. Get one from `Client.document`. */
export class Document extends Emitter<DocumentEvents> {
  readonly #id = ++lastId;
  #log!: Log;
  #channel?: Channel;
  #inbox: Uint8Array[] = [];
  /** Whether the copy in memory may differ from the stored one, and whether it has been loaded since the last event. */
  #isStale = true;
  #isReloaded = false;
  #closed?: Promise<void>;
  #presence: JsonInput = null;
  #status: Status = { state: "offline" };
  #peers: Peer[] = [];
  #retry?: ReturnType<typeof setTimeout>;
  #retries = 0;
  #unsent = 0;
  #save?: ReturnType<typeof setTimeout>;

  private constructor(
    readonly key: string,
    private readonly connect: (unsent: number) => Connection | undefined,
    private readonly onClose: (closed: Promise<void>) => void,
  ) {
    super();
  }

  /** @internal `connect` returns the connection, unless a copy with so many unsent edits is not to sync. */
  static async open(key: string, storage: Storage, connect: Document["connect"], onClose: Document["onClose"]): Promise<Document> {
    const document = new Document(key, connect, onClose);
    document.#log = await storage.open(key, () => document.#inBackground(() => {}));
    await document.#turn(() => {}).catch((error: unknown) => document.#log.close().then(() => Promise.reject(error)));
    return document;
  }

  /** A copy of the whole value; `null` before the first edit. */
  get value(): Json {
    return this.get([]) ?? null;
  }

  get status(): Status {
    return this.#status;
  }

  /** The number of this device's edits that no node has confirmed. After a crash it may be too high until a node answers. */
  get unsent(): number {
    return this.#unsent;
  }

  /** The other devices that show a presence. */
  get peers(): readonly Peer[] {
    return this.#peers;
  }

  /** Returns a copy of the value at a path. */
  get(path: Path): Json | undefined {
    return this.#call<Json[]>("get", path)[0][0];
  }

  /** Returns the different values that concurrent writes have left at a path, the winner first. `set` replaces them all. */
  siblings(path: Path): Json[] {
    return this.#call<Json[]>("siblings", path)[0];
  }

  /** Returns the paths that have several siblings. */
  conflicts(): Path[] {
    return this.#call<Path[]>("conflicts")[0];
  }

  /**
   * Edits the document atomically, and resolves once the edit is stored on this device.
   * `change` runs a moment later, so look up indexes in it. It reads the document as it was before the edit.
   */
  edit(change: (draft: Draft) => void): Promise<void> {
    return this.#turn(() => void this.#call("edit", record(change)));
  }

  /**
   * Gives a document that is still empty on this device its initial values, and resolves to whether it was.
   * They lose against every edit, and count once however many devices supply them.
   */
  initialize(initial: Initial): Promise<boolean> {
    const change = typeof initial === "function" ? (initial as (draft: Draft) => void) : (draft: Draft) => draft.set([], initial);
    return this.#turn(() => this.#call<boolean>("initialize", record(change))[0]);
  }

  /** Reverts the latest edit made through this object, and resolves to whether there was one. Others' edits stay. */
  undo(): Promise<boolean> {
    return this.#turn(() => this.#call<boolean>("undo")[0]);
  }

  redo(): Promise<boolean> {
    return this.#turn(() => this.#call<boolean>("redo")[0]);
  }

  /** Discards the local copy with its unsynced edits, and gets whatever the key holds now. Call it after a deletion. */
  reset(): Promise<void> {
    return this.#turn(() => (this.#unsubscribe(), void this.#call("reset")));
  }

  /** Shows the other devices a value for as long as this one is connected. It is not stored. `null` shows none. */
  setPresence(state: JsonInput): Promise<void> {
    return this.#turn(() => (this.#call("presence", state), void (this.#presence = state)));
  }

  /** Resolves once the status is `synced`. Rejects if the document is deleted or closed, or the signal aborts. */
  async synced(signal?: AbortSignal): Promise<void> {
    await this.#turn(() => {});
    let check = (): void => {};
    const stop = this.on("status", () => check());
    await new Promise<void>((resolve, reject) => {
      check = () => {
        if (this.#status.state === "synced") resolve();
        else if (this.#status.state === "deleted") reject(new Error("the document was deleted"));
        else if (this.#closed) reject(new Error("the document is closed"));
        else if (signal?.aborted) reject(new Error(`the document is not synced: ${JSON.stringify(this.#status)}`, { cause: signal.reason }));
      };
      signal?.addEventListener("abort", check, { once: true });
      check();
    }).finally(() => (stop(), signal?.removeEventListener("abort", check)));
  }

  /** Stops following the document, after the edits that were begun. The copy stays in storage, and the client uploads its edits. */
  close(): Promise<void> {
    const close = async (): Promise<void> => {
      // If this fails, the next connection confirms the edits again.
      if (this.#save) await this.#catchUp().then(() => (this.#call("save"), this.#flush())).catch(() => {});
      clearTimeout(this.#retry);
      clearTimeout(this.#save);
      this.#unsubscribe();
      this.#call("close");
      await this.#log.close();
      this.emit("status", (this.#status = { state: "offline" }));
    };
    if (!this.#closed) this.onClose((this.#closed = this.#log.exclusive(close)));
    return this.#closed;
  }

  /** @internal Subscribes again, if there is a connection. */
  reconnect(): void {
    this.#inBackground(() => this.#unsubscribe());
  }

  #call<T>(operation: string, argument?: unknown, bytes?: Uint8Array): [T, ...Uint8Array[]] {
    return call<T>({ id: this.#id, operation, argument, now: Date.now() }, bytes);
  }

  #unsubscribe(): void {
    this.#channel?.close(this.#call("disconnect")[1]!);
    [this.#channel, this.#inbox] = [undefined, []];
  }

  #subscribe(): void {
    this.#channel = this.connect(this.#call<number>("unsent")[0])?.open((message) => {
      if (this.#inbox.push(message) > 1) return;
      this.#inBackground(() => this.#inbox.splice(0).forEach((it) => this.#call("receive", null, it)));
    });
    if (this.#channel) this.#call("connect", this.key);
  }

  #load({ bytes, isOriginal }: Unread): void {
    this.#unsubscribe();
    const seed = crypto.getRandomValues(new Uint8Array(32)).join();
    call({ id: this.#id, operation: "open", name: `the copy of ${JSON.stringify(this.key)}`, isOriginal, seed }, bytes);
    this.#call("presence", this.#presence);
    [this.#isStale, this.#isReloaded] = [false, true];
  }

  /** Takes in what other tabs have stored. */
  async #catchUp(): Promise<void> {
    const unread = await this.#log.read(this.#isStale);
    if (unread.isWhole) return this.#load(unread);
    this.#isStale = unread.bytes.length > 0 && !this.#call<boolean>("follow", null, unread.bytes)[0];
    if (this.#isStale) await this.#catchUp();
  }

  /** Runs `work` on the current document, stores its effects, and only then sends and announces them. */
  #turn<T>(work: () => T): Promise<T> {
    if (this.#closed) return Promise.reject(new Error("the document is closed"));
    return this.#log.exclusive(async () => {
      await this.#catchUp();
      try {
        return work();
      } finally {
        await this.#flush();
      }
    });
  }

  #inBackground(work: () => void): void {
    this.#turn(work).catch((error: unknown) => {
      if (!this.#closed) this.#show({ state: "failed", problem: "storage", message: String(error) });
    });
  }

  async #flush(): Promise<void> {
    if (!this.#channel && !this.#closed) this.#subscribe();
    const [news, written, ...messages] = this.#call<{ replaces: boolean; changes: Change[]; status: Status; peers: Peer[] }>("poll");
    try {
      if (written?.length) await this.#log.write(written, news.replaces);
    } catch (error) {
      this.#isStale = true;
      await this.#catchUp();
      this.#show({ state: "failed", problem: "storage", message: String(error) });
      throw error;
    }
    messages.forEach((message) => this.#channel?.send(message));
    this.#count(this.#call<number>("unsent")[0]);
    const changes: Change[] = this.#isReloaded ? [{ kind: "value", path: [], isLocal: false }] : news.changes;
    this.#isReloaded = false;
    if (changes.length > 0) this.emit("change", changes);
    if (JSON.stringify(news.peers) !== JSON.stringify(this.#peers)) this.emit("peers", (this.#peers = news.peers));
    this.#show(news.status);
  }

  #count(unsent: number): void {
    if (unsent < this.#unsent) {
      clearTimeout(this.#save);
      this.#save = setTimeout(() => this.#inBackground(() => (this.#call("save"), (this.#save = undefined))), SAVE_MS);
    }
    if (unsent !== this.#unsent) this.emit("unsent", (this.#unsent = unsent));
  }

  #show(status: Status): void {
    if (status.state === "synced") this.#retries = 0;
    if (status.state === "failed" && !this.#closed) this.#retry ??= setTimeout(() => this.#tryAgain(), pauseMs(2 + this.#retries++));
    if (JSON.stringify(status) !== JSON.stringify(this.#status)) this.emit("status", (this.#status = status));
  }

  #tryAgain(): void {
    this.#retry = undefined;
    if (this.#status.state !== "failed") return;
    const connection = this.connect(this.#unsent);
    if (this.#status.problem === "forbidden") void connection?.renewToken();
    if (this.#status.problem !== "unavailable" || !connection?.failOver(this.#status.message)) this.reconnect();
  }
}
