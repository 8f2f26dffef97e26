import { type Change, applyChanges, valueAt } from "./changes.js";
import { type Channel, type Connection, pauseMs } from "./connection.js";
import { type Draft, record, stringifyPath } from "./draft.js";
import { Emitter } from "./emitter.js";
import { type Engine, type Json, type JsonInput, type Response, concat, jsonEngine, parse, stringify } from "./engine.js";
import type { Order } from "./order.js";
import { isLeaving, onLeave } from "./page.js";
import type { At, Input, Path, PathOf, PathTo } from "./paths.js";
import { type RejectedEdit, withWords } from "./rejected.js";
import { type Log, Overtaken, type Rescued, type Storage, type Summary, type Unread } from "./storage.js";

export type { Change } from "./changes.js";

/** The reason that a document does not sync. It keeps its edits and tries again. */
export type Problem = "unavailable" | "forbidden" | "too-large" | "invalid" | "wrong-type" | "missing" | "actor-reused" | "storage";

/** The sync state. With `synced`, the key's write quorum holds every edit that this device has. */
export type Status = { state: "offline" | "syncing" | "synced" | "deleted" } | { state: "failed"; problem: Problem; message: string };

/**
 * How far edits have come, whichever tab has made them: some are being stored, all are on this device, all are in the cluster, or
 * the storage has failed. A rejected edit is on this device only, until it is dismissed.
 */
export type Saved = "saving" | "device" | "cluster" | "failed";

/** Another device that has the document open. `user` is the subject of its token. */
export interface Peer {
  id: string;
  user: string;
  state: Json;
}

/** An edit that does not show as it was written, because of a concurrent one. */
export interface Conflict {
  /** The name by which it is resolved. It is the same on all devices and nodes, and changes with the values. */
  id: string;
  kind: "siblings" | "removed-member" | "removed-element" | "text" | "record" | "move";
  /** The place. For a removed element it is that of its array. */
  path: Path;
  /** The value that shows, which is `null` for a removed element, and then the others. For a move they are its destinations. */
  values: Json[];
  /** The id of the record that it is about: the innermost one at or around its place, whether or not that shows. */
  record?: Json;
}

export interface DocumentEvents {
  change: Change[];
  /** The list of conflicts has changed, perhaps without a change of the value. With a listener, each write costs a search of the whole document. */
  conflicts: Conflict[];
  status: Status;
  saved: Saved;
  peers: Peer[];
  unsent: number;
  /** An edit has been rejected, or dismissed. These are all of them now. */
  rejected: readonly RejectedEdit[];
  /** @internal The copy was written while it syncs. A listener of `change` would make each download compute its events. */
  written: undefined;
}

/** The default values of a document, or a function that sets them, for example to create texts. */
export type Initial<T = Json> = Input<T> | ((draft: Draft<T>) => void);

export interface EditOptions {
  /** Consecutive edits of one group, at most a second apart, are undone together. */
  group?: string;
  /** The name by which `undo` and `redo` can be limited to some edits, such as those of one field. */
  scope?: string;
  /** `false` keeps the edit out of the undo history. */
  undo?: boolean;
  /** Any value. The edit's changes carry it, so that a view can skip its own. */
  origin?: unknown;
  /** @internal Whether the function takes its indexes from the document as it is when the function runs. */
  hasFreshIndexes?: boolean;
}

export interface ConflictOptions {
  /** The names of members whose siblings are no question for a user, such as `updatedAt`. The latest write shows. */
  ignore?: readonly string[];
}

/** A typed document of a Rust app, as JSON. Get one from `Client.view`. Each change has the whole value. */
export type View<T = Json> = Pick<
  Document<T>,
  "key" | "value" | "snapshot" | "get" | "status" | "synced" | "on" | "peers" | "presence" | "setPresence" | "reset" | "close" | "isClosed"
>;

/** The edits that the next write stores. */
interface Batch {
  stored: Promise<void>;
  resolve(): void;
  reject(error: unknown): void;
}

/** Edits that wait next to each other. They share a turn, or a fast writer would never catch up with the storage. */
interface Waiting {
  edits: (() => void)[];
  stored: Promise<void>;
}

/** The time without an edit after which a document stores that its edits are confirmed, and a snapshot if its log is long. */
const SAVE_MS = 1_000;
/** The bytes that a holder appends to a log before it considers a snapshot. */
const APPENDED_BYTES = 8 * 1024;

/** The largest log, and the longest JSON, of a document whose value goes into its summaries. */
const SMALL_BYTES = 32 * 1024;

const CURSOR = /^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$/;

/** Returns the JSON of the steps that write these values. */
function stepsOf(values: Initial): string {
  return record((typeof values === "function" ? values : (draft: Draft) => draft.set([], values as JsonInput)) as (draft: Draft) => void);
}

/** The ids of documents in the module. That of a closed document is used again. */
let lastId = 0;
const freeIds: number[] = [];

/** A JSON document on this device. Get one from `Client.document`. `T` is the type of its value, which is not checked at run time. */
export class Document<T = Json> extends Emitter<DocumentEvents> {
  #id? = freeIds.pop() ?? ++lastId;
  #log!: Log;
  #channel?: Channel;
  #inbox: Uint8Array[] = [];
  /** Whether the copy in memory must be loaded again, as after a failed write. */
  #isStale = true;
  /** Whether another tab has stored something that only the whole log explains. */
  #needsWhole = false;
  #batch?: Batch;
  /** The edits that are being written. */
  #writing?: Batch;
  /** The kind of change, other than a batch, that the current turn has made. */
  #madeInTurn?: "edit" | "clear";
  /** The end of the last rescue, until the copy in memory has been loaded again. */
  #rescue?: Promise<void>;
  /** The rescued copies of the last read. */
  #rescued: Rescued[] = [];
  /** Whether the next write is made even if it has only a summary. */
  #isSummaryDue = false;
  #keepsValue = false;
  #logBytes = 0;
  #appendedBytes = 0;
  #saved: Saved = "cluster";
  /** The number of changes that wait for their turn. Later edits wait behind them. */
  #queued = 0;
  /** The last of those, if it is a series of edits that the next edit can join. */
  #waiting?: Waiting;
  #hasListeners = false;
  #snapshot?: { value: T | null };
  /** The status of the last poll. A failure of the storage hides it. */
  #polled: Status = { state: "offline" };
  /** The failure of the last write, if the copy in memory has gone on without it. */
  #failure?: Status;
  /** The status instead of `offline`, while nodes refuse the token. */
  #refusal?: Status;
  #closed?: Promise<void>;
  #presence = "null";
  /** The steps that write the defaults. They are not stored, so each load supplies them again. */
  #defaults?: string;
  /** The migrations that may run again, in their order. */
  readonly #migrations = new Map<string, () => boolean>();
  #beforeMigration?: { value: T | null };
  #status: Status = { state: "offline" };
  #peers: Peer[] = [];
  #rejected: readonly RejectedEdit[] = [];
  /** Their ids at the last poll, which may not be stored yet. */
  #rejectedIds: string[] = [];
  /** The JSON of the conflicts that their listeners know. */
  #knownConflicts = "";
  #retry?: ReturnType<typeof setTimeout>;
  #retries = 0;
  #unsent = 0;
  #save?: ReturnType<typeof setTimeout>;

  private constructor(
    readonly key: string,
    private readonly connect: (unsent: () => number) => Connection | undefined,
    private readonly onClose: (closed: Promise<void>) => void,
    private readonly engine: Engine,
    private readonly order?: Order,
  ) {
    super();
  }

  /** @internal `connect` returns the connection, unless a copy with so many unsent edits is not to sync. */
  static async open(
    key: string,
    storage: Pick<Storage, "open" | "value">,
    connect: Document["connect"],
    onClose: Document["onClose"],
    { engine = jsonEngine, order }: { engine?: Engine; order?: Order },
  ): Promise<Document> {
    const document = new Document(key, connect, onClose, engine, order);
    document.#keepsValue = storage.value !== undefined;
    try {
      document.#log = await storage.open(key, () => document.#inBackground(() => {}));
      await document.#turn(() => {});
    } catch (error) {
      document.#closed = Promise.resolve();
      document.#free();
      await document.#log?.close();
      throw error;
    }
    return document;
  }

  /** A copy of the whole value; `null` before the first edit. */
  get value(): T | null {
    return (this.#get([]) ?? null) as T | null;
  }

  /** The whole value, not to be modified. It costs nothing to read again, and a change replaces only the objects on its path. */
  get snapshot(): T | null {
    if (this.#beforeMigration) return this.#beforeMigration.value;
    this.#listen();
    return (this.#snapshot ??= { value: this.value }).value;
  }

  get status(): Status {
    return this.#status;
  }

  get saved(): Saved {
    return this.#saved;
  }

  /** The number of this device's edits that no node has confirmed. After a crash it may be too high until a node answers. */
  get unsent(): number {
    return this.#isStale || this.#closed ? this.#unsent : this.#call<number>("unsent").result;
  }

  /** The edits that will never sync, oldest first: those that the backend has refused, and those that a deletion has stranded. */
  get rejected(): readonly RejectedEdit[] {
    return this.#rejected;
  }

  /** The other devices that show a presence. */
  get peers(): readonly Peer[] {
    return this.#peers;
  }

  get isClosed(): boolean {
    return this.#closed !== undefined;
  }

  /** @internal Whether the copy holds a document. */
  get isThere(): boolean {
    return this.#status.state !== "deleted" && !this.#call<boolean>("isEmpty").result;
  }

  /** @internal Whether the token does not allow reading the document, and the copy has no unsent edit. */
  get isOffLimits(): boolean {
    return this.#call<boolean>("isOffLimits").result;
  }

  /** @internal The time of the oldest edit that can be uploaded. */
  get oldestUnsentMs(): number | null {
    return this.#isStale || this.#id === undefined ? null : (this.#call<number | null>("oldestUnsentMs").result ?? null);
  }

  /** @internal Whether an edit has just been refused. Its changes are announced before it is listed. */
  get hasNewRejection(): boolean {
    return this.#call<RejectedEdit[]>("rejected").result.some(({ id }) => !this.#rejected.some((known) => known.id === id));
  }

  /** @internal */
  get isSmall(): boolean {
    return this.#logBytes <= SMALL_BYTES;
  }

  /** The presence that this device shows. */
  get presence(): Json {
    return JSON.parse(this.#presence) as Json;
  }

  override on<Name extends keyof DocumentEvents>(name: Name, listener: (event: DocumentEvents[Name]) => void): () => void {
    if (name === "change") this.#listen();
    if (name === "conflicts" && !this.hasListeners(name) && !this.#closed) this.#knownConflicts = JSON.stringify(this.allConflicts());
    return super.on(name, listener);
  }

  /** Returns a copy of the value at a path. */
  get<P extends PathOf<T>>(path: P): At<T, P> | undefined {
    return this.#get(path) as At<T, P> | undefined;
  }

  /** Returns the different values that a path could have, the one that shows first. A `set` of one of them resolves its conflicts. */
  siblings(path: PathOf<T>): Json[] {
    return this.#call<Json[]>("siblings", stringifyPath(path)).result;
  }

  /** Returns the paths that have conflicts. */
  conflicts(): Path[] {
    return this.#call<Path[]>("conflicts").result;
  }

  /** Returns every conflict, with its kind, its place and its values. */
  allConflicts(options?: ConflictOptions): Conflict[] {
    return this.#call<Conflict[]>("allConflicts", stringify(options?.ignore ?? [])).result;
  }

  /** Resolves a conflict by choosing one of its `values`. That is an edit. Resolves to `false` if the conflict is gone or has changed. */
  resolve(id: string, choice: number): Promise<boolean> {
    return this.#decide("resolve", stringify([id, choice]));
  }

  /** Resolves a conflict in favour of its second value, the first that does not show. */
  restore(id: string): Promise<boolean> {
    return this.resolve(id, 1);
  }

  /** Resolves a conflict in favour of what shows. */
  dismiss(id: string): Promise<boolean> {
    return this.resolve(id, 0);
  }

  /**
   * Returns a cursor, which keeps its place in a text and means the same on every device. It stays with the character to its
   * right, or left. Returns `undefined` if there is no text, or no such index in it.
   */
  cursor<P extends PathOf<T>>(path: PathTo<T, P, string>, index: number, bias: "left" | "right" = "right"): string | undefined {
    const [bytes] = this.#call("cursor", `[${stringifyPath(path)},${stringify(index ?? NaN)},${stringify(bias)}]`).blobs;
    return bytes && btoa(String.fromCharCode(...bytes));
  }

  /** Returns the index of a cursor, or `undefined` if its character has not arrived or belongs to another text. */
  indexOf<P extends PathOf<T>>(path: PathTo<T, P, string>, cursor: string): number | undefined {
    const bytes = Uint8Array.from(CURSOR.test(cursor) ? atob(cursor) : "", (character) => character.charCodeAt(0));
    return this.#call<number | null>("indexOf", `[${stringifyPath(path)}]`, bytes).result ?? undefined;
  }

  /**
   * Edits the document atomically and at once, and resolves when the edit is stored on this device. `change` reads the document
   * as it was before the edit. If storing fails, all edits that are not stored are reverted and rejected, and none is uploaded.
   */
  edit(change: (draft: Draft<T>) => void, options?: EditOptions): Promise<void> {
    const [group, scope] = [options?.group, options?.scope];
    const isReverted = this.#isStale && !options?.hasFreshIndexes;
    const canUndo = options?.undo !== false;
    const edit = (): Response<unknown> => {
      const steps = record(change, isReverted);
      const isPlain = group === undefined && scope === undefined && canUndo;
      const rest = isPlain ? "" : `,${stringify(group ?? null)},${stringify(scope ?? null)},${canUndo}`;
      return this.#call("edit", `[${steps}${rest}]`);
    };
    return this.#atOnce(edit, options?.origin);
  }

  /**
   * Supplies the app's default values, and resolves to whether this device's copy was new. A default shows where nothing has been
   * written, counts once and stays removed.
   *
   * A new copy stores them, and creates the document if the token may write. The defaults that an existing document lacks are
   * stored with the next edit.
   */
  async initialize(initial: Initial<T>): Promise<boolean> {
    const store = (): void => {
      this.#madeInTurn = "edit";
      this.#call("storeDefaults");
    };
    if (!this.#isCurrent) {
      return this.#inOrder(() => {
        const isNew = this.#supplyDefaults(initial);
        store();
        return isNew;
      });
    }
    // They show at once. Waiting for the turn would hold back later edits, whose indexes would become stale.
    const isNew = this.#supplyDefaults(initial);
    await this.#turn(store);
    return isNew;
  }

  /** @internal Like `initialize`, but nothing is stored or uploaded before the next edit. */
  async showDefaults(initial: Initial<T>): Promise<boolean> {
    return this.#isCurrent ? this.#supplyDefaults(initial) : this.#inOrder(() => this.#supplyDefaults(initial));
  }

  #supplyDefaults(initial: Initial<T>): boolean {
    const steps = stepsOf(initial as Initial);
    const isIgnored = this.#call<boolean>("ignoresDefaults").result;
    const isNew = this.#announce(this.#call<boolean>("showDefaults", steps));
    if (!isIgnored) this.#defaults = steps;
    return isNew;
  }

  /**
   * Runs a migration, unless one with this name has changed the document, here or on another device. Resolves to whether it has
   * changed anything now. Call it at each start, and on a new device again after the first sync.
   *
   * Devices that run it concurrently have one effect, and the one that had seen more wins. If a sync brings an edit from before the
   * migration, `unmigrated` lists it. With `rerun`, `change` is then called again, so it must read only `old`, the value before the migration.
   */
  migrate<Old = T>(name: string, change: (draft: Draft<T>, old: Old | null) => void, { rerun = false }: { rerun?: boolean } = {}): Promise<boolean> {
    const run = (): boolean => {
      const response = this.#call("valueToMigrate", stringify([name, rerun]));
      const old = response.blobs[0] && parse(response.blobs[0]);
      this.#announce(response);
      if (old === undefined) return false;
      const steps = this.#showing(old, () => record<T>((draft) => change(draft, structuredClone(old) as Old | null)));
      return this.#announce(this.#call<boolean>("migrate", `[${stringify(name)},${steps}]`));
    };
    if (!rerun) return this.#inOrder(run);
    this.#migrations.set(name, run);
    return this.#inOrder(() => this.#migrateAgain(name, run) ?? run());
  }

  /** Returns the paths of the edits from before a migration that it has missed. `[]` stands for edits without a place, such as removals. */
  unmigrated(name: string): Path[] {
    return this.#call<Path[]>("unmigrated", stringify(name)).result;
  }

  /** Lets a migration that reads the document itself see the value before it. */
  #showing<R>(old: Json, work: () => R): R {
    this.#beforeMigration = { value: old as T | null };
    try {
      return work();
    } finally {
      this.#beforeMigration = undefined;
    }
  }

  /** Runs a migration again if it has missed an edit. If that fails, the app must still start, and `unmigrated` lists the edit. */
  #migrateAgain(name: string, run: () => boolean): boolean | undefined {
    if (!this.#call<boolean>("migratesAgain", stringify(name)).result) return undefined;
    let hasChanged = false;
    try {
      // Each run reads one of a place's siblings.
      while (run()) hasChanged = true;
    } catch {
      // It is still due then.
    }
    if (this.#call<boolean>("migratesAgain", stringify(name)).result) this.#migrations.delete(name);
    return hasChanged;
  }

  /** @internal Writes the first values of a new document. Unlike initial values they are an edit, which cannot be undone. */
  create(values: Initial<T>): Promise<void> {
    return this.#inOrder(() => void this.#announce(this.#call("create", stepsOf(values as Initial))));
  }

  /**
   * Reverts the latest edit or group made through this object, or the latest of a scope, and resolves to whether there was one.
   * Others' edits stay.
   */
  undo(options?: Pick<EditOptions, "scope">): Promise<boolean> {
    return this.#decide("undo", stringify(options?.scope ?? null));
  }

  redo(options?: Pick<EditOptions, "scope">): Promise<boolean> {
    return this.#decide("redo", stringify(options?.scope ?? null));
  }

  /** Discards the local copy with its unsynced edits, and gets whatever the key holds now. Call it after a deletion. Refused edits stay listed. */
  reset(): Promise<void> {
    return this.#inOrder(() => this.#clear("reset"));
  }

  /** @internal Another tab may have edited the copy since it was found off limits. */
  resetIfOffLimits(): Promise<void> {
    return this.#inOrder(() => void (this.isOffLimits && this.#clear("reset")));
  }

  /**
   * Deletes the document, also offline. The copy is empty and refuses edits at once, and its status is `deleted` once a node has
   * confirmed the deletion. A document that was created under the key meanwhile stays.
   */
  delete(): Promise<void> {
    return this.#inOrder(() => this.#clear("delete"));
  }

  /**
   * Brings back a deleted document by uploading this copy, with its unsent edits. Resolves to `false` if the status is not `deleted`,
   * or the copy is empty, as it is after this device's own deletion.
   */
  undelete(): Promise<boolean> {
    return this.#inOrder(() => {
      const isBack = this.#announce(this.#call<boolean>("undelete"));
      // The subscription belongs to the deleted document.
      if (isBack) this.#unsubscribe();
      return isBack;
    });
  }

  /** Forgets a rejected edit, and resolves to whether it was listed. For edits that a deletion has stranded, that resets the copy. */
  dismissRejected(id: string): Promise<boolean> {
    return this.#inOrder(() => {
      const isStranded = this.#call<RejectedEdit[]>("rejected").result.some((edit) => edit.id === id && edit.cause === "deleted");
      if (isStranded) this.#clear("reset");
      return isStranded || this.#call<boolean>("dismissRejected", stringify(id)).result;
    });
  }

  /**
   * Stops waiting for the unsent edits, for example because the token will never allow them. They are listed as rejected, with the
   * whole value, and the copy is reset. Resolves to whether there were any.
   */
  rejectUnsent(reason: string): Promise<boolean> {
    return this.#inOrder(() => {
      const hasEdits = this.unsent > 0 && this.#polled.state !== "deleted";
      if (hasEdits) this.#clear("rejectUnsent", stringify(reason));
      return hasEdits;
    });
  }

  /** Shows the other devices a value for as long as this one is connected. It is not stored. `null` shows none. */
  async setPresence(state: JsonInput): Promise<void> {
    const json = stringify(state ?? null);
    this.#call("presence", json);
    this.#presence = json;
    await this.#turn(() => {});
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
      const save = (): Promise<void> => this.#beginTurn().then(() => (this.#saveNow(), this.#flush()));
      // If only the confirmations are lost, the next connection repeats them.
      if (this.#save || this.#batch) await save().catch((error: unknown) => this.#discard(error));
      await this.#rescue;
      this.#showSaved();
      clearTimeout(this.#retry);
      clearTimeout(this.#save);
      this.#unsubscribe();
      this.#free();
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

  /** @internal Uploads the edits that older ones have held up. */
  uploadAgain(): void {
    this.#inBackground(() => {});
  }

  /** @internal Shows the reason for which a node has refused the token, or that none has. */
  showRefusal(message: string | undefined): void {
    if (message === undefined && !this.#refusal) return;
    this.#refusal = message === undefined ? undefined : { state: "failed", problem: "forbidden", message };
    this.#inBackground(() => {});
  }

  /** @internal Takes in what other tabs have stored, and stores the summary again. */
  summarize(): Promise<void> {
    return this.#turn(() => void (this.#isSummaryDue = true));
  }

  #call<R>(operation: string, argument = "0", bytes?: Uint8Array): Response<R> {
    if (this.#id === undefined) throw new Error("the document is closed");
    return this.engine.call<R>(this.#id, operation, argument, bytes);
  }

  #free(): void {
    onLeave.delete(this.#rescueEdits);
    this.order?.release(this, this.oldestUnsentMs);
    this.#call("close");
    freeIds.push(this.#id!);
    this.#id = undefined;
  }

  #get(path: unknown): Json | undefined {
    if (this.#beforeMigration) return structuredClone(valueAt(this.#beforeMigration.value, path as Path)) as Json | undefined;
    const { result, blobs } = this.#call<string | Json[]>("get", stringifyPath(path));
    if (blobs[0]) return parse(blobs[0]);
    return typeof result === "string" ? result : result[0];
  }

  #listen(): void {
    if (!this.#hasListeners && !this.#closed) this.#call("subscribe");
    this.#hasListeners = true;
  }

  /** Emits the changes of a call, and returns its result. No edit may come between the two, or its indexes would be stale. */
  #announce<R>({ result, changes }: Response<R>, origin?: unknown): R {
    if (changes === undefined) return result;
    const all = JSON.parse(changes) as Change[];
    if (origin !== undefined) all.forEach((change) => (change.origin = origin));
    this.#emitChanges(all);
    return result;
  }

  #emitChanges(changes: Change[]): void {
    if (this.#snapshot) this.#snapshot.value = applyChanges(this.#snapshot.value, changes);
    this.emit("change", changes);
  }

  #showConflicts(): void {
    if (!this.hasListeners("conflicts") || this.#isStale || this.#closed) return;
    const conflicts = this.allConflicts();
    const json = JSON.stringify(conflicts);
    if (json === this.#knownConflicts) return;
    this.#knownConflicts = json;
    this.emit("conflicts", conflicts);
  }

  /** Whether a change can apply now. */
  get #isCurrent(): boolean {
    return this.#queued === 0 && !this.#isStale && !this.#closed;
  }

  /** Makes an edit now, and stores it in the next turn. */
  #atOnce(edit: () => Response<unknown>, origin?: unknown): Promise<void> {
    if (!this.#isCurrent) return this.#later(() => void this.#announce(edit(), origin));
    let response: Response<unknown>;
    // An edit that is begun within this one follows it.
    this.#queued += 1;
    try {
      response = edit();
    } catch (error) {
      return Promise.reject(error);
    } finally {
      this.#queued -= 1;
    }
    const { stored } = (this.#batch ??= this.#newBatch());
    this.order?.noteChange(this);
    this.#announce(response, origin);
    this.#showSaved();
    if (this.#status.state === "synced") this.#show({ state: "syncing" });
    return stored;
  }

  /** Makes an edit in a turn. If it throws, the other edits of that turn are still made. */
  async #later(edit: () => void): Promise<void> {
    if (this.#closed) throw new Error("the document is closed");
    const { edits, stored } = (this.#waiting ??= this.#newWaiting());
    const errors: unknown[] = [];
    edits.push(() => {
      try {
        edit();
      } catch (error) {
        errors.push(error);
      }
    });
    await stored;
    if (errors.length > 0) throw errors[0];
  }

  #newWaiting(): Waiting {
    const edits: Waiting["edits"] = [];
    const stopJoining = (): void => void (this.#waiting?.edits === edits && (this.#waiting = undefined));
    const makeAll = (): void => {
      // An edit that a listener begins must follow all of these. During the last one, it can apply at once.
      this.#queued += 1;
      for (let at = 0; at < edits.length - 1; at += 1) edits[at]!();
      this.#queued -= 1;
      stopJoining();
      edits.at(-1)!();
    };
    return { edits, stored: this.#inOrder(makeAll).finally(stopJoining) };
  }

  /** Makes an edit that tells whether it had anything to do. */
  #decide(operation: "undo" | "redo" | "resolve", argument?: string): Promise<boolean> {
    let response: Response<boolean>;
    return this.#atOnce(() => (response = this.#call<boolean>(operation, argument))).then(() => response.result);
  }

  #newBatch(): Batch {
    const batch = {} as Batch;
    batch.stored = new Promise((resolve, reject) => ((batch.resolve = resolve), (batch.reject = reject)));
    const store = async (): Promise<void> => {
      if (this.#batch !== batch) return;
      await this.#beginTurn();
      await this.#flush();
    };
    if (this.#log.rescue) onLeave.add(this.#rescueEdits);
    // A log may grant a turn within the call, before the batch is the current one.
    void Promise.resolve()
      .then(() => (isLeaving() && this.#log.rescue ? this.#rescueEdits() : this.#log.exclusive(store)))
      .catch((error: unknown) => this.#batch === batch && (this.#discard(error), this.#showFailure(error), this.#inBackground(() => {})));
    return batch;
  }

  readonly #rescueEdits = (): void => {
    if (this.#batch || this.#writing) this.#storeApart().catch(() => {});
  };

  /** Stores the copy without a turn. The next turn of any tab merges it into the log, so this one must not store it again. */
  #storeApart(): Promise<void> {
    const { result, blobs } = this.#call<[replaces: boolean, unsent: number]>("poll");
    const batches = [this.#writing, this.#batch];
    [this.#writing, this.#batch] = [undefined, undefined];
    const stored = this.#log.rescue!(blobs[0]!, result[0]);
    this.#unsent = result[1];
    const settled = stored.then(
      () => batches.forEach((batch) => batch?.resolve()),
      (error: unknown) => (batches.forEach((batch) => batch?.reject(error)), this.#showFailure(error)),
    );
    this.#rescue = settled.then(() => this.#inBackground(() => {}));
    // The messages of that poll were not sent.
    this.#unsubscribe();
    return stored;
  }

  /** Rejects the edits that are not stored. The next turn reverts them. */
  #discard(error: unknown): void {
    this.#batch?.reject(error);
    [this.#batch, this.#isStale] = [undefined, true];
  }

  /** Runs a change in a turn, and keeps later edits behind it. */
  #inOrder<R>(change: () => R): Promise<R> {
    let isQueued = true;
    const leave = (): void => void (isQueued && ((isQueued = false), (this.#queued -= 1)));
    this.#queued += 1;
    this.#waiting = undefined;
    this.#showSaved();
    const run = (): R => {
      leave();
      this.#madeInTurn = "edit";
      return change();
    };
    return this.#turn(run).finally(() => (leave(), this.#showSaved()));
  }

  #clear(operation: "reset" | "delete" | "rejectUnsent", argument?: string): void {
    this.#unsubscribe();
    this.#announce(this.#call(operation, argument));
    [this.#defaults, this.#madeInTurn] = [undefined, "clear"];
  }

  #unsubscribe(): void {
    this.#channel?.close(this.#call("disconnect").blobs[0]!);
    [this.#channel, this.#inbox] = [undefined, []];
  }

  #subscribe(): void {
    this.#channel = this.connect(() => this.#call<number>("unsent").result)?.open((message) => {
      if (this.#inbox.push(message) > 1) return;
      this.#inBackground(() => {
        for (const it of this.#inbox.splice(0)) this.#announce(this.#call("receive", "0", it));
        for (const [name, run] of this.#migrations) this.#migrateAgain(name, run);
      });
    });
    if (this.#channel) this.#call("connect", stringify(this.key));
  }

  /** Returns the argument of an operation that opens stored bytes. */
  #opening(isOriginal: boolean, seed = crypto.getRandomValues(new Uint8Array(32)).join(), baseLength?: number): string {
    return stringify({ name: `the copy of ${JSON.stringify(this.key)}`, isOriginal, seed, baseLength });
  }

  #load({ bytes, isOriginal }: Unread): void {
    this.#unsubscribe();
    const [argument, wasStale] = [this.#opening(isOriginal), this.#isStale];
    this.#logBytes = bytes.length;
    try {
      const response = this.#call<boolean>(wasStale ? "open" : "takeOver", argument, bytes);
      if (!wasStale && !response.result) this.#discard(new Error("another tab has reset the document"));
      [this.#isStale, this.#needsWhole] = [false, false];
      if (!wasStale) return void this.#announce(response);
    } catch (error) {
      this.#discard(error);
      throw error;
    }
    this.#call("presence", this.#presence);
    if (this.#defaults !== undefined) this.#call("showDefaults", this.#defaults);
    if (!this.#hasListeners) return;
    this.#call("subscribe");
    this.#emitChanges([{ kind: "value", path: [], value: this.value as Json, isLocal: false }]);
  }

  /** Takes in what other tabs have stored. */
  async #catchUp(): Promise<void> {
    while (this.#rescue) {
      this.#rescueEdits();
      const rescue = this.#rescue;
      await rescue;
      if (this.#rescue === rescue && !this.#batch) [this.#rescue, this.#isStale] = [undefined, true];
    }
    const unread = await this.#log.read(this.#isStale || this.#needsWhole);
    if (this.#rescue) return this.#catchUp();
    this.#rescued = unread.rescued ?? [];
    if (unread.isWhole) {
      this.#load(unread);
      return this.#showConflicts();
    }
    this.#logBytes += unread.bytes.length;
    if (unread.bytes.length > 0 && !this.#isStale) this.#needsWhole = !this.#announce(this.#call<boolean>("follow", "0", unread.bytes));
    if (this.#isStale || this.#needsWhole) await this.#catchUp();
    else if (unread.bytes.length > 0) this.#showConflicts();
  }

  /** Takes in what other tabs have stored or rescued. A flush must follow. */
  async #beginTurn(): Promise<void> {
    await this.#catchUp();
    for (const { base, bytes, holder } of this.#rescued.splice(0)) {
      this.#unsubscribe();
      this.#announce(this.#call("absorb", this.#opening(true, holder, base.length), concat([base, bytes])));
      this.#isSummaryDue = true;
    }
  }

  /** Runs `work` on the current document, stores its effects, and only then sends them. */
  #turn<R>(work: () => R): Promise<R> {
    if (this.#closed) return Promise.reject(new Error("the document is closed"));
    return this.#log.exclusive(async () => {
      await this.#beginTurn();
      try {
        return work();
      } finally {
        await this.#flush();
      }
    });
  }

  #inBackground(work: () => void): void {
    this.#turn(work).catch((error: unknown) => this.#showFailure(error));
  }

  #showFailure(error: unknown): void {
    if (!this.#closed) this.#show({ state: "failed", problem: "storage", message: String(error) });
  }

  async #flush(): Promise<void> {
    const madeInTurn = this.#madeInTurn;
    this.#madeInTurn = undefined;
    if (this.#rescue) return this.#storeApart();
    if (!this.#channel && !this.#closed) this.#subscribe();
    this.order?.noteChange(this);
    const limitMs = String(this.order?.limitOf(this) ?? null);
    const { result, blobs } = this.#call<[boolean, number, boolean, Status?, Peer[]?, string[]?]>("poll", limitMs);
    const [[replaces, unsent, hasAuthored, status, peers, rejectedIds], [written, ...messages], batch] = [result, blobs, this.#batch];
    this.#rejectedIds = rejectedIds ?? this.#rejectedIds;
    [this.#batch, this.#writing] = [undefined, batch];
    this.#logBytes = (replaces ? 0 : this.#logBytes) + written!.length;
    try {
      if (written!.length > 0 || this.#isSummaryDue) await this.#log.write(written!, replaces, this.#summary(unsent, status ?? this.#polled));
      [this.#writing, this.#isSummaryDue, this.#failure] = [undefined, false, undefined];
    } catch (error) {
      if (error instanceof Overtaken && madeInTurn !== "clear") return this.#writeAgain(madeInTurn === "edit");
      if (batch || madeInTurn || hasAuthored) return this.#revertWrite(error);
      // The write has only what the node has sent, so the stored edits can still be uploaded.
      this.#call("storeAgain");
      this.#failure = { state: "failed", problem: "storage", message: String(error) };
    }
    messages.forEach((message) => this.#channel?.send(message));
    this.order?.proceed();
    if (this.#channel && written!.length > 0 && !this.#failure) this.emit("written", undefined);
    if (written!.length > 0) this.#showConflicts();
    this.#showRejected();
    this.#count(unsent);
    this.#appendedBytes = replaces ? 0 : this.#appendedBytes + written!.length;
    if (this.#appendedBytes > APPENDED_BYTES && !this.#closed) this.#saveSoon();
    if (peers && JSON.stringify(peers) !== JSON.stringify(this.#peers)) this.emit("peers", (this.#peers = peers));
    this.#polled = status ?? this.#polled;
    const hasEditedSince = this.#batch !== undefined && this.#polled.state === "synced";
    const shown = this.#failure ?? (this.#polled.state === "offline" && this.#refusal ? this.#refusal : this.#polled);
    if (shown !== this.#status && (shown !== this.#polled || !hasEditedSince)) this.#show(shown);
    else if (this.#status.state === "failed") this.#scheduleRetry();
    this.#showSaved();
    batch?.resolve();
  }

  /** Rejects the edits of a write that has failed, and loads the copy again. */
  async #revertWrite(error: unknown): Promise<never> {
    const failed = this.#writing;
    this.#writing = undefined;
    this.#discard(error);
    await this.#catchUp().finally(() => (this.#showFailure(error), failed?.reject(error)));
    throw error;
  }

  /** Goes on after a write that has come too late. What the node has sent, it sends again. */
  async #writeAgain(hasEdit: boolean): Promise<void> {
    if (hasEdit || this.#writing || this.#batch) return this.#storeApart();
    this.#isStale ||= !this.#rescue;
    await this.#beginTurn();
    await this.#flush();
  }

  #summary(unsent: number, status: Status): Summary {
    // A value that is being typed in would cost each keystroke, and defaults may show that are not stored.
    const isKept = this.#keepsValue && this.isSmall && !this.#writing && this.#defaults === undefined && status.state !== "deleted";
    const json = isKept && !this.#call<boolean>("isEmpty").result ? JSON.stringify(this.value) : undefined;
    return { isUnsent: unsent > 0 || this.#rejectedIds.length > 0, json: json && json.length <= SMALL_BYTES ? json : undefined };
  }

  #saveNow(): void {
    this.#call("save");
    this.#save = undefined;
  }

  #showSaved(): void {
    const hasFailed = this.#status.state === "failed" && this.#status.problem === "storage";
    const isSaving = this.#batch || this.#writing || this.#rescue || this.#queued > 0;
    const isOnlyHere = this.#unsent > 0 || this.#rejected.length > 0;
    const saved = hasFailed ? "failed" : isSaving && this.#id !== undefined ? "saving" : isOnlyHere ? "device" : "cluster";
    if (saved !== this.#saved) this.emit("saved", (this.#saved = saved));
  }

  #showRejected(): void {
    if (this.#rejectedIds.join() === this.#rejected.map((edit) => edit.id).join()) return;
    this.#rejected = this.#call<RejectedEdit[]>("rejected").result.map((edit) => ({ ...withWords(edit), key: this.key }));
    this.emit("rejected", this.#rejected);
  }

  #saveSoon(): void {
    clearTimeout(this.#save);
    this.#save = setTimeout(() => this.#inBackground(() => this.#saveNow()), SAVE_MS);
    this.#appendedBytes = 0;
  }

  #count(unsent: number): void {
    if (unsent < this.#unsent) this.#saveSoon();
    if (unsent !== this.#unsent) this.emit("unsent", (this.#unsent = unsent));
  }

  #show(status: Status): void {
    if (status.state === "synced") this.#retries = 0;
    if (status.state === "failed") this.#scheduleRetry();
    if (JSON.stringify(status) !== JSON.stringify(this.#status)) this.emit("status", (this.#status = status));
    else if (status === this.#polled) this.#polled = this.#status;
    this.#showSaved();
  }

  #scheduleRetry(): void {
    if (!this.#closed) this.#retry ??= setTimeout(() => this.#tryAgain(), pauseMs(2 + this.#retries++));
  }

  #tryAgain(): void {
    this.#retry = undefined;
    if (this.#status.state !== "failed") return;
    const connection = this.connect(() => this.#unsent);
    if (this.#status.problem === "forbidden") void connection?.renewTokenSoon();
    if (this.#status.problem !== "unavailable" || !connection?.failOver(this.#status.message)) this.reconnect();
  }
}
