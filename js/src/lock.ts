/** Locks a directory against the other processes that this one can see, and on Linux against its own threads. */

import * as fs from "node:fs";
import { join } from "node:path";

/** The index of `starttime` in `/proc/PID/stat`, among the fields after the name. */
const START_FIELD = 19;

function readOrNothing(path: string): string | undefined {
  try {
    return fs.readFileSync(path, "utf8");
  } catch {
    return undefined;
  }
}

/** On Linux, returns a text that starts with the id of a thread in `/proc`, and that no later thread with that id has. */
function identityOf(pid: number | "thread-self"): string | undefined {
  const stat = readOrNothing(`/proc/${pid}/stat`);
  if (stat === undefined) return undefined;
  const start = stat.slice(stat.lastIndexOf(") ") + 2).split(" ")[START_FIELD];
  return `${parseInt(stat)} ${start} ${readOrNothing("/proc/sys/kernel/random/boot_id")?.trim()}`;
}

/** Ids are soon used again, above all in a container. Other systems and earlier releases leave the identity empty. */
function isRunning(pid: number, lockText = ""): boolean {
  const [identity] = lockText.split("\n");
  if (identity && identityOf(parseInt(identity)) === identity) return true;
  try {
    process.kill(pid, 0);
  } catch (error) {
    // `/proc` may hide the processes of other users.
    return (error as NodeJS.ErrnoException).code === "EPERM" && !(identity && identityOf(pid));
  }
  const isOwnThread = fs.existsSync(`/proc/self/task/${pid}`);
  return !identity && !isOwnThread;
}

export function inUse(directory: string, pid: number): Error {
  return new Error(`${directory} is in use by process ${pid}`);
}

/**
 * Returns the file whose removal releases the lock.
 *
 * Each process leaves a file with its id, and then looks for those of others. So two never both hold the lock.
 */
export function lockDirectory(directory: string): string {
  const own = join(directory, `lock-${process.pid}`);
  const identity = identityOf("thread-self");
  // The path keeps a copy of the directory from counting as locked.
  const text = identity ? `${identity}\n${directory}` : "";
  const earlier = readOrNothing(own);
  // A worker thread, or a second copy of this package, has it open.
  if (earlier?.endsWith(`\n${directory}`) && isRunning(process.pid, earlier)) throw inUse(directory, process.pid);
  fs.writeFileSync(own, text, { flag: earlier === undefined ? "wx" : "w" });
  for (const name of fs.readdirSync(directory)) {
    const pid = Number(/^lock-(\d+)$/.exec(name)?.[1] ?? process.pid);
    if (pid === process.pid) continue;
    const other = join(directory, name);
    const isHeld = isRunning(pid, readOrNothing(other));
    fs.rmSync(isHeld ? own : other, { force: true });
    if (isHeld) throw inUse(directory, pid);
  }
  return own;
}
