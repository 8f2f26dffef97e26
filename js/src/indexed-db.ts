import { Database, keysIn } from "./indexed-db/database.js";
import { ChunkLog } from "./indexed-db/log.js";
import { Values } from "./indexed-db/values.js";
import type { Storage } from "./storage.js";

/** Asks the browser not to evict this site's data. A worker cannot ask, and has the answer that a page got. */
async function persist(): Promise<boolean> {
  return (await navigator.storage?.persisted?.()) || ((await navigator.storage?.persist?.()) ?? false);
}

/** Storage in an IndexedDB database. Tabs and workers share it, also offline. */
export function inIndexedDb(name: string): Storage {
  if (!globalThis.navigator?.locks) throw new Error("IndexedDB storage needs Web Locks, which pages have on HTTPS and localhost");
  let current: { database: Database; values: Values } | undefined;
  // The logs of an erased database keep it, and so can never write again.
  const use = (): NonNullable<typeof current> => {
    if (current && !current.database.isErased) return current;
    const database = new Database(name);
    const values = new Values(database);
    database.listeners.add(() => values.forget());
    return (current = { database, values });
  };
  return {
    async open(key, onWrite) {
      const { database, values } = use();
      return new ChunkLog(database, key, () => onWrite(), () => values.forget());
    },
    keys: () =>
      use().database.read(({ summaries }) => {
        const request = summaries.getAllKeys();
        return () => keysIn(request);
      }),
    unsent() {
      const { database } = use();
      return database.read(({ summaries, rescues }) => {
        const requests = [summaries.index("unsent").getAllKeys(), rescues.getAllKeys()];
        return () => [...requests.flatMap(keysIn), ...database.mailbox.keys()];
      });
    },
    value: (key) => use().values.get(key),
    watch(listener) {
      const { listeners } = use().database;
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
    erase: () => use().database.erase(),
    persist,
  };
}
