// Serves a CRDT to dotted-laws. Copy this file next to yours, and call `serve` with your class.
import { createInterface } from "node:readline";

const OPTIONAL = ["apply", "state", "merge", "save", "load", "compact", "undo", "size"];

/** Return it from `edit` to skip a command. */
export const REJECTED = Symbol("rejected");

// Bytes travel as base64 and come back as bytes. A Set travels as an array, and a Map as an object.
function encode(key, value) {
  if (this[key] instanceof Uint8Array) return { base64: Buffer.from(this[key]).toString("base64") };
  return value instanceof Set ? [...value] : value instanceof Map ? Object.fromEntries(value) : value;
}
const decode = (_, value) => (typeof value?.base64 === "string" ? new Uint8Array(Buffer.from(value.base64, "base64")) : value);

/** The class takes a replica's id, and has `edit`, `read` and any of the OPTIONAL methods. */
export async function serve(Replica, delivery = "causal") {
  const replicas = [];
  console.log = console.error; // so that logging does no harm
  for await (const line of createInterface({ input: process.stdin })) {
    const { op, replica, args } = JSON.parse(line, decode);
    let result = null;
    if (op === "hello") result = { ops: OPTIONAL.filter((name) => name in Replica.prototype), delivery };
    else if (op === "new") replicas[replica] = new Replica(replica);
    else result = (await replicas[replica][op](...args)) ?? null;
    process.stdout.write(`${JSON.stringify(result === REJECTED ? { rejected: true } : { result }, encode)}\n`);
  }
}
