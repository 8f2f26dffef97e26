import type { Change } from "./changes.js";
import type { Client } from "./client.js";
import { type Channel, type Connection, pauseMs } from "./connection.js";
import type { Document, Initial, Problem, Saved, Status } from "./document.js";
import { Emitter } from "./emitter.js";
import { type Json, concat } from "./engine.js";
import { type Line, Listing, type Stale } from "./listing.js";
import { type Log, Overtaken } from "./storage.js";
import type { Unsent } from "./unsent.js";
import type { Download, Uploads } from "./uploads.js";

export interface CollectionEvents {
  /** These keys have been added or removed, or their documents may have changed. */
  change: string[];
  status: Status;
  saved: Saved;
}

/** @internal The parts of a client that its collections use. */
export interface Host {
  client: Client;
  connection: Connection;
  uploads: Uploads;
  unsent: Unsent;
  /** Returns the value of a copy, unless it is empty. */
  valueOf(key: string): Promise<Json | undefined>;
  /** Learns what other tabs have left unsent. */
  refresh(): Promise<void>;
  onClose(): void;
}

/** A message from a node. */
type Page = { cursor: string; changed: string[]; deleted: string[]; reset: boolean; more: boolean } | { problem: Problem; message: string };

/** The first byte of a collection's messages, and the message that ends a subscription. */
const TAG = 11;
const CLOSE = Uint8Array.of(1);
/** The time within which other tabs learn of an edit, also offline. */
const TABS_MS = 500;
/** The report of a key that this device has created or deleted, and of one that an open document has added or removed. */
const CHANGED_HERE = -1;
const UNCHECKED = -2;

function newReport(): number {
  return Math.floor(Math.random() * 2 ** 32);
}

/** The documents with a key prefix, all of which are kept on this device. Get one from `Client.collection`. */
export class Collection<T = Json> extends Emitter<CollectionEvents> {
  readonly #listing: Listing;
  /** The documents that the app has open, with the functions that stop watching them. They sync by themselves. */
  readonly #open = new Map<string, { document: Document; stop: () => void }>();
  #channel?: Channel;
  /** Whether the cursor is of this subscription, and so of the current token. */
  #hasPage = false;
  #sorted?: readonly string[];
  /** The state of the subscription. With `synced`, the node has named every change. */
  #feed: Status = { state: "offline" };
  #status = this.#feed;
  #saved: Saved;
  readonly #stopWatching: () => void;
  #retry?: ReturnType<typeof setTimeout>;
  #retries = 0;
  #closed?: Promise<void>;

  /** @internal */
  constructor(
    readonly prefix: string,
    log: Log,
    private readonly host: Host,
  ) {
    super();
    this.#saved = host.unsent.savedOf(prefix);
    this.#stopWatching = host.unsent.on("change", () => this.#show());
    this.#listing = new Listing(log, (keys) => {
      const { keys: all } = this.#listing;
      if (keys.length > 0 && (this.#sorted?.length !== all.size || !this.#sorted.every((key) => all.has(key)))) this.#sorted = undefined;
      if (keys.length > 0) this.emit("change", keys);
      this.#show();
    });
  }

  /** The sorted keys of the documents on this device. The array is replaced when a key is added or removed. */
  get keys(): readonly string[] {
    return (this.#sorted ??= [...this.#listing.keys].sort());
  }

  /** With `synced`, this device has every change that the node has told it of, and has uploaded every edit of the documents. */
  get status(): Status {
    return this.#status;
  }

  get saved(): Saved {
    return this.#saved;
  }

  /** Returns a copy of a document's value, without opening the document or asking a node. */
  async get(key: string): Promise<T | undefined> {
    return this.#listing.keys.has(key) ? (this.host.valueOf(key) as Promise<T | undefined>) : undefined;
  }

  /** Creates a document under a random key, and resolves to that once it is stored on this device. */
  async create(initial: Initial<T>): Promise<string> {
    const key = this.prefix + [...crypto.getRandomValues(new Uint8Array(12))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
    await this.#with(key, (document) => document.create(initial as Initial));
    return key;
  }

  /** Deletes a document, as `Document.delete` does. */
  async delete(key: string): Promise<void> {
    if (!key.startsWith(this.prefix)) throw new TypeError(`the key must start with ${JSON.stringify(this.prefix)}`);
    await this.#with(key, (document) => document.delete());
  }

  /** Resolves once the status is `synced`. Rejects if the collection is closed, or the signal aborts. */
  async synced(signal?: AbortSignal): Promise<void> {
    await this.host.refresh();
    let check = (): void => {};
    const stop = this.on("status", () => check());
    await new Promise<void>((resolve, reject) => {
      check = () => {
        if (this.#status.state === "synced") resolve();
        else if (this.#closed) reject(new Error("the collection is closed"));
        else if (signal?.aborted) reject(new Error(`the collection is not synced: ${JSON.stringify(this.#status)}`, { cause: signal.reason }));
      };
      signal?.addEventListener("abort", check, { once: true });
      check();
    }).finally(() => (stop(), signal?.removeEventListener("abort", check)));
  }

  /** Stops following the collection. Its documents stay in storage. */
  close(): Promise<void> {
    if (this.#closed) return this.#closed;
    this.#closed = this.#listing.close();
    this.host.onClose();
    this.#stopWatching();
    this.#open.forEach(({ stop }) => stop());
    this.reconnect();
    this.emit("status", (this.#status = this.#feed));
    return this.#closed;
  }

  /** @internal Takes in what is stored. */
  async load(): Promise<void> {
    if (!this.#closed) await this.#listing.commit();
  }

  /** @internal Shows whether a node has refused the token. */
  showRefusal(): void {
    if (!this.#closed) this.#show();
  }

  /** @internal Subscribes again, if there is a connection. */
  reconnect(): void {
    let { cursor } = this.#listing;
    const receive = (message: Uint8Array): void => {
      const page = (message[0] === TAG ? JSON.parse(new TextDecoder().decode(message.subarray(1))) : undefined) as Page | undefined;
      if (!page) return this.#fail("invalid", "the node is of a release without collections");
      if ("problem" in page) {
        if (page.problem === "forbidden") this.#checkRights();
        return this.#fail(page.problem, page.message);
      }
      this.#commit(() => {
        if (channel !== this.#channel) return;
        // Another tab has stored a page first. Pages must form one history, so this tab continues from that.
        if (cursor !== this.#listing.cursor) return this.reconnect();
        this.#hasPage = true;
        const { keys, stale } = this.#listing;
        const known = page.reset ? [...keys] : page.deleted.filter((key) => keys.has(key) || stale.has(key));
        const report = newReport();
        const reported = [...known, ...page.changed].map((key): Stale => [key, report]);
        if (this.#feed.state !== "failed") this.#feed = { state: page.more ? "syncing" : "synced" };
        queueMicrotask(() => reported.forEach(([key]) => this.#sync(key)));
        return { cursor: (cursor = page.cursor), stale: reported };
      });
    };
    clearTimeout(this.#retry);
    this.#hasPage = false;
    this.#channel?.close(CLOSE);
    const channel = (this.#channel = this.#closed ? undefined : this.host.connection.open(receive));
    channel?.send(concat([Uint8Array.of(TAG), new TextEncoder().encode(JSON.stringify({ prefix: this.prefix, cursor }))]));
    [this.#feed, this.#retry] = [{ state: channel ? "syncing" : "offline" }, undefined];
    this.#listing.stale.forEach((_, key) => this.#sync(key));
    this.#show();
  }

  /** The documents were listed under other rights, so each must show whether it is still allowed. */
  #checkRights(): void {
    this.#commit(() => {
      if (this.#listing.cursor === undefined) return;
      const keys = [...this.#listing.keys];
      queueMicrotask(() => keys.forEach((key) => this.#sync(key)));
      return { cursor: "", stale: keys.map((key): Stale => [key, newReport()]) };
    });
  }

  /** Returns the change of the cursor for a key that leaves because the token does not allow it. That of an earlier token would not bring it back. */
  #cursorWithout(isOffLimits: boolean): Pick<Line, "cursor"> {
    return isOffLimits && !this.#hasPage ? { cursor: "" } : {};
  }

  /** @internal Syncs a key again, because its copy may have been reset. */
  checkAgain(key: string): void {
    if (!key.startsWith(this.prefix)) return;
    this.#commit(() => {
      queueMicrotask(() => this.#sync(key));
      return { stale: [[key, newReport()]] };
    });
  }

  /** @internal Follows a document that the app has opened. */
  watch(document: Document): void {
    const { key } = document;
    if (!key.startsWith(this.prefix) || document.isClosed || this.#closed) return;
    let isOffLimits = false;
    const update = (): void => {
      if (document.isClosed) return void (this.#open.get(key)?.stop(), this.#sync(key), this.#show());
      // Between two tries, the document does not know its rights.
      const hasNoNode = document.status.state === "offline" || this.host.connection.refusal !== undefined;
      if (!hasNoNode || document.unsent > 0) isOffLimits = document.isOffLimits;
      const isThere = document.isThere && !isOffLimits;
      // The copy may be older than a change that the cursor has passed.
      const stale = (): Stale[] => (this.#listing.stale.has(key) ? [] : [[key, UNCHECKED]]);
      if (isThere !== this.#listing.keys.has(key)) this.#commit(() => ({ [isThere ? "add" : "remove"]: [key], stale: stale(), ...this.#cursorWithout(isOffLimits) }));
      this.#show();
    };
    let timer: ReturnType<typeof setTimeout> | undefined;
    const tellTabs = (): void => ((timer = undefined), this.#commit(() => (this.#listing.keys.has(key) ? { add: [key] } : undefined)));
    const onChange = (changes: Change[]): void => {
      update();
      this.emit("change", [key]);
      if (changes.some((change) => change.isLocal)) timer ??= setTimeout(tellTabs, TABS_MS);
    };
    const stops = [document.on("status", update), document.on("change", onChange)];
    this.#open.set(key, { document, stop: () => (stops.forEach((stop) => stop()), this.#open.delete(key)) });
    update();
  }

  /** @internal Announces a write to a copy that is not open. Its download may never end: the app can open it, or go offline. */
  noteWrite(key: string): void {
    if (this.#listing.keys.has(key) && !this.#open.has(key)) this.emit("change", [key]);
  }

  /** @internal Returns the function that ends the download of a key, if it needs one. */
  downloadOf(key: string): Download | undefined {
    const report = this.#listing.stale.get(key);
    if (report === undefined || this.#closed) return undefined;
    return async (document) => {
      if (document instanceof Error) return this.#fail("storage", document.message);
      const { status, unsent } = document;
      const problem = status.state === "failed" ? status.problem : undefined;
      const isRefused = problem === "forbidden" || problem === "wrong-type";
      if (status.state === "failed" && !isRefused && unsent === 0) return this.#fail(status.problem, `${key}: ${status.message}`);
      // The key may hold a new document by now, which an empty copy gets.
      const isOver = status.state === "deleted" && unsent === 0;
      const { isOffLimits } = document;
      // A user who may no longer read a document keeps no copy of it.
      if (isOffLimits && document.isThere) await document.resetIfOffLimits();
      const isThere = document.isThere && (problem !== "wrong-type" || unsent > 0);
      this.#commit(() => ({ [isThere ? "add" : "remove"]: [key], fresh: isOver ? [] : [[key, report]], ...this.#cursorWithout(isOffLimits) }));
      if (isOver) await document.reset().then(() => this.#sync(key));
    };
  }

  #sync(key: string): void {
    if (this.#listing.stale.has(key) && !this.#open.has(key) && !this.#closed) this.host.uploads.add(key);
  }

  /** Changes a document, and waits until the list shows that. */
  async #with(key: string, change: (document: Document) => Promise<unknown>): Promise<void> {
    if (this.#closed) throw new Error("the collection is closed");
    const { document, release } = this.host.client.acquire(key);
    try {
      await change(await document);
      const { isThere } = await document;
      const list = (): Promise<void> => this.#listing.commit(() => ({ [isThere ? "add" : "remove"]: [key], stale: [[key, CHANGED_HERE]] }));
      await list().catch((error: unknown) => (error instanceof Overtaken ? list() : Promise.reject(error)));
    } finally {
      release();
    }
  }

  #commit(make: Parameters<Listing["commit"]>[0]): void {
    const onError = (error: unknown): void => {
      if (!(error instanceof Overtaken)) return this.#fail("storage", String(error));
      // The stored cursor leads to the lost lines again.
      void this.load().then(() => this.reconnect(), onError);
    };
    if (!this.#closed) this.#listing.commit(make).catch(onError);
  }

  #fail(problem: Problem, message: string): void {
    if (this.#closed) return;
    const { connection } = this.host;
    const tryAgain = (): void => {
      if (problem === "forbidden") void connection.renewTokenSoon();
      if (problem !== "unavailable" || !connection.failOver(message)) this.reconnect();
    };
    this.#feed = { state: "failed", problem, message };
    this.#retry ??= setTimeout(tryAgain, pauseMs(2 + this.#retries++));
    this.#show();
  }

  #show(): void {
    const { stale } = this.#listing;
    const waits = stale.size > [...this.#open.keys()].filter((key) => stale.has(key)).length;
    const uploads = this.host.unsent.statusOf(this.prefix);
    const { refusal } = this.host.connection;
    const feed: Status = refusal === undefined ? this.#feed : { state: "failed", problem: "forbidden", message: refusal };
    const status: Status = feed.state !== "synced" ? feed : waits && uploads.state === "synced" ? { state: "syncing" } : uploads;
    const saved = this.host.unsent.savedOf(this.prefix);
    if (saved !== this.#saved) this.emit("saved", (this.#saved = saved));
    if (status.state === "synced") this.#retries = 0;
    if (JSON.stringify(status) !== JSON.stringify(this.#status)) this.emit("status", (this.#status = status));
  }
}
