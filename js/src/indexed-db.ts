import { concat } from "./engine.js";
import type { Log, Storage } from "./storage.js";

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

async function openDatabase(name: string): Promise<IDBDatabase> {
  const request = indexedDB.open(name, 1);
  request.onupgradeneeded = () => request.result.createObjectStore(STORE, { keyPath: ["key", "number"] });
  const database = await result(request);
  database.onversionchange = () => database.close();
  return database;
}

/** Storage in an IndexedDB database. Tabs and workers share it, also offline: they take turns by Web Locks. */
export function inIndexedDb(name: string): Storage {
  if (!globalThis.navigator?.locks) throw new Error("IndexedDB storage needs Web Locks, which pages have on HTTPS and localhost");
  let opened: Promise<IDBDatabase> | undefined;
  const chunks = async (mode: IDBTransactionMode): Promise<IDBObjectStore> =>
    (await (opened ??= openDatabase(name))).transaction(STORE, mode, { durability: "strict" }).objectStore(STORE);

  function open(key: string, onWrite: () => void): Log {
    const topic = JSON.stringify(["dotted", name, key]);
    const others = new BroadcastChannel(topic);
    others.onmessage = onWrite;
    const after = (number: number): IDBKeyRange => IDBKeyRange.bound([key, number], [key, Infinity], true);
    let last = 0;
    return {
      exclusive: async (work) => await navigator.locks.request(topic, work),
      async read(isWhole) {
        const all = await result<Chunk[]>((await chunks("readonly")).getAll(after(isWhole ? 0 : last)));
        last = all.at(-1)?.number ?? last;
        return { bytes: concat(all.map((it) => it.bytes)), isWhole: isWhole || !!all[0]?.isFirst, isOriginal: true };
      },
      async write(bytes, replaces) {
        const store = await chunks("readwrite");
        if (replaces) store.delete(after(0));
        store.add({ key, number: last + 1, isFirst: replaces, bytes } satisfies Chunk);
        await new Promise((resolve, reject) => {
          store.transaction.oncomplete = resolve;
          store.transaction.onabort = () => reject(store.transaction.error);
        });
        last += 1;
        others.postMessage(null);
      },
      close: async () => others.close(),
    };
  }

  return {
    open: async (key, onWrite) => open(key, onWrite),
    keys: async () => [...new Set((await result((await chunks("readonly")).getAllKeys())).map((it) => (it as [string])[0]))],
  };
}
