import { concat } from "./engine.js";

/** The bytes that a holder of a log has yet to see. */
export interface Unread {
  bytes: Uint8Array;
  /** Whether they are the whole log, and not its continuation. */
  isWhole: boolean;
  /** False if the log could be a copy or a restored backup. The document then takes a new actor. */
  isOriginal: boolean;
  /** The copies that holders have rescued. The next write includes them, and so must remove them. */
  rescued?: Rescued[];
}

/** A whole log that a holder has stored apart, and the shared log as that holder had last seen it. */
export interface Rescued {
  bytes: Uint8Array;
  base: Uint8Array;
  /** An unpredictable name. A later copy with the same one includes this one. */
  holder: string;
}

/** What is known of a document after a write. */
export interface Summary {
  /** Whether it has edits that only this device holds: unsent or rejected ones. */
  isUnsent: boolean;
  /** Its value, if that is small and the storage has `value`. */
  json?: string;
}

/** Another tab has written to some keys, or the storage was erased. */
export type StorageEvent = { kind: "write"; keys: string[] } | { kind: "erase" };

/** The error of a write whose holder has lost its turn. Nothing was written. */
export class Overtaken extends Error {
  constructor() {
    super("another tab has taken the turn of this one");
  }
}

/** The stored bytes of one document. */
export interface Log {
  /** Runs `work` while no other holder of the log runs any. Calls run in their order. */
  exclusive<T>(work: () => Promise<T>): Promise<T>;
  /** Returns the whole log, or else what other holders have written since this one's last read or write. */
  read(isWhole: boolean): Promise<Unread>;
  /** Appends bytes or atomically replaces all, and resolves once they are durable. */
  write(bytes: Uint8Array, replaces: boolean, summary?: Summary): Promise<void>;
  /**
   * For a log with several holders: stores it apart as this holder has it, with its failed writes and these bytes. That needs no
   * turn, and begins before the call returns. The holder reads the whole log before it writes again.
   */
  rescue?(bytes: Uint8Array, replaces: boolean): Promise<void>;
  close(): Promise<void>;
}

/** The place where a client keeps its documents. */
export interface Storage {
  /** Opens a key's log. `onWrite` is called when another holder has written to it. */
  open(key: string, onWrite: () => void): Promise<Log>;
  /** Returns the keys that have a log. */
  keys(): Promise<string[]>;
  /** Asks that the logs are kept until the app or its user deletes them, and resolves to whether they will be. */
  persist?(): Promise<boolean>;
  /** Returns the keys whose last write had unsent edits or no summary. Without it, a client opens every document at its start. */
  unsent?(): Promise<string[]>;
  /** Returns the JSON of a key's last summary. */
  value?(key: string): Promise<string | undefined>;
  /** For a storage that several clients share: adds a listener, and returns the function that removes it. */
  watch?(listener: (event: StorageEvent) => void): () => void;
  /** Removes all logs. */
  erase?(): Promise<void>;
}

/** Returns a `Log.exclusive` for a log with one holder. */
export function inTurn(): Log["exclusive"] {
  let last: Promise<unknown> = Promise.resolve();
  return (work) => {
    const done = last.then(work);
    last = done.catch(() => {});
    return done;
  };
}

/**
 * Returns a log for a copy that gets no edits. If the log is empty, the write that opens the copy has no contents, and goes out
 * with the next. That halves the writes of a download.
 */
export function withoutEmptyWrite(log: Log): Log {
  let isEmpty = false;
  let held: Uint8Array | undefined;
  return {
    exclusive: (work) => log.exclusive(work),
    close: () => log.close(),
    async read(isWhole) {
      const unread = await log.read(isWhole);
      if (unread.isWhole || unread.bytes.length > 0) held = undefined;
      isEmpty = isWhole && unread.bytes.length === 0 && !unread.rescued?.length;
      return unread;
    },
    async write(bytes, replaces, summary) {
      const [before, opens] = [replaces ? undefined : held, isEmpty];
      [held, isEmpty] = [opens ? bytes : undefined, false];
      if (!opens) await log.write(before ? concat([before, bytes]) : bytes, replaces || before !== undefined, summary);
    },
  };
}

/** Storage that is lost when the program ends, for tests. One client may use it at a time. */
export function inMemory(): Storage {
  const logs = new Map<string, Uint8Array[]>();
  const unsent = new Set<string>();
  return {
    keys: async () => [...logs.keys()].sort(),
    unsent: async () => [...unsent],
    erase: async () => (logs.clear(), unsent.clear()),
    open: async (key) => ({
      exclusive: inTurn(),
      read: async (isWhole) => ({ bytes: concat(isWhole ? (logs.get(key) ?? []) : []), isWhole, isOriginal: false }),
      async write(bytes, replaces, summary) {
        if (replaces) logs.set(key, [bytes]);
        else logs.get(key)?.push(bytes);
        if (summary?.isUnsent === false) unsent.delete(key);
        else unsent.add(key);
      },
      close: async () => {},
    }),
  };
}
