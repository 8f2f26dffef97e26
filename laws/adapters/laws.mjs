// Serves a CRDT to dotted-laws. Copy this file next to yours, and call `serve` with your class.
import { Console } from "node:console";
import { createInterface } from "node:readline";
import { deserialize, serialize } from "node:v8";

const OPTIONAL = ["apply", "state", "merge", "save", "load", "compact", "undo", "size", "set_wall_clock", "join_updates", "gc_report", "collect_garbage"];

/** Return it from `edit` to skip a command. */
export const REJECTED = Symbol("rejected");

// A Set is read as an array, and a Map as an object. Updates and states come back as by `structuredClone`.
const plain = (_, value) => (value instanceof Set ? [...value] : value instanceof Map ? Object.fromEntries(value) : value);
const unpack = (text) => text && structuredClone(deserialize(Buffer.from(text, "base64")));

/**
 * The class takes a replica's id, and has `edit`, `read` and any of the OPTIONAL methods.
 * The other arguments narrow the check. See "Assumptions" in the README of `laws`.
 */
export async function serve(Replica, delivery = "any-order", { replicas = 8, assumes = [] } = {}) {
  const instances = [];
  globalThis.console = new Console(process.stderr); // so that logging does no harm
  for await (const line of createInterface({ input: process.stdin })) {
    const { op, replica, args } = JSON.parse(line);
    let result = null;
    if (op === "hello") result = { ops: OPTIONAL.filter((name) => typeof new Replica(0)[name] === "function"), delivery, replicas, assumes };
    else if (op === "new") instances[replica] = new Replica(replica);
    else result = (await instances[replica][op](...(["edit", "set_wall_clock"].includes(op) ? args : args.map(unpack)))) ?? null;
    if (result !== null && result !== REJECTED && !["hello", "read", "size"].includes(op)) result = serialize(result).toString("base64");
    process.stdout.write(`${JSON.stringify(result === REJECTED ? { rejected: true } : { result }, plain)}\n`);
  }
}
