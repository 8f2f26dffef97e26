/** Loads the WebAssembly module, and calls it. */

/** Any JSON value. Integers are exact up to 2^53. */
export type Json = null | boolean | number | string | Json[] | { [key: string]: Json };

/** A value to store. `object` admits types that are declared as interfaces; the contents are checked at run time. */
export type JsonInput = Json | object;

interface Exports {
  memory: WebAssembly.Memory;
  reserve(length: number): number;
  call(jsonLength: number): number;
}

let engine: Exports | undefined;
let loading: Promise<void> | undefined;
const LONE_SURROGATE = /\p{Surrogate}/u;
const encoder = new TextEncoder();
const decoder = new TextDecoder();

async function download(): Promise<ArrayBuffer> {
  const response = await fetch(new URL("./dotted.wasm", import.meta.url));
  if (!response.ok) throw new Error(`cannot load ${response.url}: ${response.status}`);
  return response.arrayBuffer();
}

/**
 * Loads the module, once. `Client.open` calls it, and so does the import in Node.
 * @param bytes The contents of `dotted.wasm`, if it is not served beside this file.
 */
export function init(bytes?: BufferSource): Promise<void> {
  const load = async (): Promise<void> => {
    const { instance } = await WebAssembly.instantiate(bytes ?? (await download()));
    engine = instance.exports as unknown as Exports;
  };
  return (loading ??= load().catch((error: unknown) => {
    loading = undefined;
    throw error;
  }));
}

/** Returns whether `JSON.stringify` would drop the contents of an object, as it does with a map, a blob or private fields. */
function hidesContents(value: object): boolean {
  if (Array.isArray(value)) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  const isPlain = prototype === null || Object.getPrototypeOf(prototype) === null;
  return Object.prototype.toString.call(value) !== "[object Object]" || (!isPlain && Object.keys(value).length === 0);
}

/** Like `JSON.stringify`, but fails on what that would silently change. A member that is `undefined` is left out. */
export function stringify(value: unknown): string {
  return JSON.stringify([value], function (this: Record<string, unknown>, key: string, converted: unknown) {
    const isBoxed = converted instanceof Number || converted instanceof String || converted instanceof Boolean;
    const inner = isBoxed ? converted.valueOf() : converted;
    const isLost = inner === undefined ? Array.isArray(this) : typeof inner === "function" || typeof inner === "symbol";
    const isInvalid = typeof inner === "number" ? !Number.isFinite(inner) : inner === null && this[key] instanceof Date;
    if (isLost || isInvalid) throw new TypeError(`${String(this[key])} is not a JSON value`);
    if (typeof inner === "object" && inner !== null && hidesContents(inner)) {
      throw new TypeError(`an object of the class ${inner.constructor?.name} is not a JSON value`);
    }
    if (LONE_SURROGATE.test(key) || (typeof inner === "string" && LONE_SURROGATE.test(inner))) {
      throw new TypeError("a string holds half of a surrogate pair, which is not Unicode text");
    }
    return inner;
  }).slice(1, -1);
}

export function concat(parts: readonly Uint8Array[]): Uint8Array<ArrayBuffer> {
  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  parts.reduce((at, part) => (all.set(part, at), at + part.length), 0);
  return all;
}

/** Executes a request, and returns its result and the byte strings that follow that. */
export function call<T>(request: object, bytes: Uint8Array = new Uint8Array()): [T, ...Uint8Array[]] {
  if (!engine) throw new Error("await init() first");
  const json = encoder.encode(stringify(request));
  const input = engine.reserve(json.length + bytes.length) >>> 0;
  new Uint8Array(engine.memory.buffer).set(json, input);
  new Uint8Array(engine.memory.buffer).set(bytes, input + json.length);
  const output = engine.call(json.length) >>> 0;
  const view = new DataView(engine.memory.buffer, output);
  const parts: Uint8Array[] = [];
  for (let at = 4; at < 4 + view.getUint32(0, true); at += 4 + view.getUint32(at, true)) {
    parts.push(new Uint8Array(view.buffer, output + at + 4, view.getUint32(at, true)).slice());
  }
  const { result, error } = JSON.parse(decoder.decode(parts.shift())) as { result: T; error?: string };
  if (error !== undefined) throw new Error(error);
  return [result, ...parts];
}
