import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { mkdir, open, readFile, readdir, rename } from "node:fs/promises";
import { join } from "node:path";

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

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return isCode(error, "EPERM");
  }
}

/** Each process leaves a file with its id, and then looks for those of others. So two never both hold the lock. */
function lock(directory: string): string {
  const refuse = (pid: number): Error => new Error(`${directory} is in use by process ${pid}`);
  if (held.has(directory)) throw refuse(process.pid);
  const own = join(directory, `lock-${process.pid}`);
  fs.writeFileSync(own, "");
  for (const name of fs.readdirSync(directory)) {
    const pid = Number(/^lock-(\d+)$/.exec(name)?.[1] ?? process.pid);
    if (pid === process.pid) continue;
    const isHeld = isRunning(pid);
    fs.rmSync(isHeld ? own : join(directory, name), { force: true });
    if (isHeld) throw refuse(pid);
  }
  return own;
}

/** Identifies a file and its last change, which no copy or restored backup reproduces. */
function stampOf(path: string): string {
  const stats = fs.statSync(path, { bigint: true, throwIfNoEntry: false });
  return `${stats?.ino} ${stats?.ctimeNs} ${stats?.size}`;
}

async function openLog(place: string, key: string): Promise<Log> {
  await mkdir(place, { recursive: true });
  const directory = fs.realpathSync(place);
  const [path, stamp, locked] = [join(directory, "replica"), join(directory, "stamp"), lock(directory)];
  const release = (): void => {
    held.delete(directory);
    if (fs.existsSync(directory)) fs.writeFileSync(stamp, stampOf(path));
    fs.rmSync(locked, { force: true });
  };
  let isOriginal = fs.existsSync(stamp) && fs.readFileSync(stamp, "utf8") === stampOf(path);
  held.set(directory, release);
  return {
    exclusive: inTurn(),
    read: async (isWhole) => ({ bytes: isWhole ? await readIfThere(path) : new Uint8Array(), isWhole, isOriginal }),
    async write(bytes, replaces) {
      isOriginal = false;
      if (!replaces) return writeDurably(path, "a", bytes);
      await writeDurably(join(directory, "key"), "w", key);
      await writeDurably(`${path}.new`, "w", bytes);
      await rename(`${path}.new`, path);
      if (process.platform !== "win32") await writeDurably(directory, "r", "");
    },
    close: async () => release(),
  };
}

/** Storage in a directory, for Node. One process may have a document open at a time. */
export function inDirectory(root: string): Storage {
  return {
    open: (key) => openLog(join(root, createHash("sha256").update(key).digest("hex").slice(0, 32)), key),
    persist: async () => true,
    async keys() {
      const folders = (fs.existsSync(root) ? await readdir(root) : []).map((name) => join(root, name, "key"));
      return (await Promise.all(folders.filter(fs.existsSync).map((path) => readFile(path, "utf8")))).sort();
    },
  };
}
