import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { mkdir, open, readFile, readdir, rename, rm } from "node:fs/promises";
import { join } from "node:path";

import { inUse, lockDirectory } from "./lock.js";
import { type Log, type Storage, inTurn } from "./storage.js";

/** The functions that release the open logs, by their directories. */
const held = new Map<string, () => void>();
process.on("exit", () => held.forEach((release) => release()));

function isCode(error: unknown, code: string): boolean {
  return (error as NodeJS.ErrnoException).code === code;
}

async function readIfThere(path: string): Promise<Buffer> {
  return readFile(path).catch((error: unknown) => (isCode(error, "ENOENT") ? Buffer.alloc(0) : Promise.reject(error)));
}

async function writeDurably(path: string, flags: string, bytes: Uint8Array | string): Promise<void> {
  const file = await open(path, flags, 0o600);
  try {
    if (bytes.length > 0) await file.writeFile(bytes);
    await file.sync();
  } finally {
    await file.close();
  }
}

function lock(directory: string): string {
  if (held.has(directory)) throw inUse(directory, process.pid);
  return lockDirectory(directory);
}

/** Identifies a file and its last change, which no copy or restored backup reproduces. */
function stampOf(path: string): string {
  const stats = fs.statSync(path, { bigint: true, throwIfNoEntry: false });
  return `${stats?.ino} ${stats?.ctimeNs} ${stats?.size}`;
}

/** The file with the stamp of a log that had no unsent edits. */
const CONFIRMED = "confirmed";

async function openLog(place: string, key: string): Promise<Log> {
  await mkdir(place, { recursive: true });
  const directory = fs.realpathSync(place);
  const [path, stamp, locked] = [join(directory, "replica"), join(directory, "stamp"), lock(directory)];
  const release = (): void => {
    held.delete(directory);
    if (fs.existsSync(directory)) fs.writeFileSync(stamp, stampOf(path));
    if (fs.existsSync(directory) && confirmed) fs.writeFileSync(join(directory, CONFIRMED), confirmed);
    fs.rmSync(locked, { force: true });
  };
  let isOriginal = fs.existsSync(stamp) && fs.readFileSync(stamp, "utf8") === stampOf(path);
  let confirmed: string | undefined;
  const store = async (bytes: Uint8Array, replaces: boolean): Promise<void> => {
    if (!replaces) return writeDurably(path, "a", bytes);
    await writeDurably(join(directory, "key"), "w", key);
    await writeDurably(`${path}.new`, "w", bytes);
    await rename(`${path}.new`, path);
    if (process.platform !== "win32") await writeDurably(directory, "r", "");
  };
  held.set(directory, release);
  return {
    exclusive: inTurn(),
    read: async (isWhole) => ({ bytes: isWhole ? await readIfThere(path) : new Uint8Array(), isWhole, isOriginal }),
    async write(bytes, replaces, summary) {
      [isOriginal, confirmed] = [false, undefined];
      await store(bytes, replaces);
      if (summary?.isUnsent === false) confirmed = stampOf(path);
    },
    close: async () => release(),
  };
}

/** Storage in a directory, for Node. One process may have a document open at a time. */
export function inDirectory(root: string): Storage {
  const folders = async (): Promise<string[]> => {
    const names = fs.existsSync(root) ? await readdir(root) : [];
    return names.map((name) => join(root, name)).filter((folder) => fs.existsSync(join(folder, "key")));
  };
  const keysIn = (folders: string[]): string[] => folders.map((folder) => fs.readFileSync(join(folder, "key"), "utf8")).sort();
  const isConfirmed = (folder: string): boolean => {
    const file = join(folder, CONFIRMED);
    return fs.existsSync(file) && fs.readFileSync(file, "utf8") === stampOf(join(folder, "replica"));
  };
  return {
    open: (key) => openLog(folderOf(root, key), key),
    persist: async () => true,
    keys: async () => keysIn(await folders()),
    unsent: async () => keysIn((await folders()).filter((folder) => !isConfirmed(folder))),
    async erase() {
      // The directory may hold other files of the app.
      const own = (await folders()).filter((folder) => folder === folderOf(root, keysIn([folder])[0]!));
      own.forEach((folder) => fs.rmSync(lock(fs.realpathSync(folder))));
      for (const folder of own) await rm(folder, { recursive: true, force: true });
    },
  };
}

function folderOf(root: string, key: string): string {
  return join(root, createHash("sha256").update(key).digest("hex").slice(0, 32));
}
