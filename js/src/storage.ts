import { concat } from "./engine.js";

/** The bytes that a holder of a log has yet to see. */
export interface Unread {
  bytes: Uint8Array;
  /** Whether they are the whole log, and not its continuation. */
  isWhole: boolean;
  /** False if the log could be a copy or a restored backup. The document then takes a new actor. */
  isOriginal: boolean;
}

/** The stored bytes of one document. */
export interface Log {
  /** Runs `work` while no other holder of the log runs any. Calls run in their order. */
  exclusive<T>(work: () => Promise<T>): Promise<T>;
  /** Returns the whole log, or else what other holders have written since this one's last read or write. */
  read(isWhole: boolean): Promise<Unread>;
  /** Appends bytes or atomically replaces all, and resolves once they are durable. */
  write(bytes: Uint8Array, replaces: boolean): Promise<void>;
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

/** Storage that is lost when the program ends, for tests. One client may use it at a time. */
export function inMemory(): Storage {
  const logs = new Map<string, Uint8Array[]>();
  return {
    keys: async () => [...logs.keys()].sort(),
    open: async (key) => ({
      exclusive: inTurn(),
      read: async (isWhole) => ({ bytes: concat(isWhole ? (logs.get(key) ?? []) : []), isWhole, isOriginal: false }),
      write: async (bytes, replaces) => void (replaces ? logs.set(key, [bytes]) : logs.get(key)?.push(bytes)),
      close: async () => {},
    }),
  };
}
