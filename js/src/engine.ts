/** Loads the WebAssembly modules, and calls them. */

/** Any JSON value. Integers are exact up to 2^53. */
export type Json = null | boolean | number | string | Json[] | { [key: string]: Json };

/** A value to store. `object` admits types that are declared as interfaces; the contents are checked at run time. */
export type JsonInput = Json | object;

interface Exports {
  memory: WebAssembly.Memory;
  start(): void;
  panic_message(): number;
  reserve(length: number): number;
  call(id: number, now: number, jsonLength: number, bytesLength: number): number;
}

const LONE_SURROGATE = /\p{Surrogate}/u;
const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
/** Text that is the same in JSON: printable ASCII without quotes and backslashes. */
const PLAIN = /^[ !#-[\]-~]*$/;
/** Shorter ASCII is faster to copy by hand. */
const SHORT_BYTES = 64;
const NO_BYTES = new Uint8Array();

/** Returns whether `JSON.stringify` would drop the contents of an object, as it does with a map, a blob or private fields. */
function hidesContents(value: object): boolean {
  if (Array.isArray(value)) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  const isPlain = prototype === null || Object.getPrototypeOf(prototype) === null;
  return Object.prototype.toString.call(value) !== "[object Object]" || (!isPlain && Object.keys(value).length === 0);
}

/** Like `JSON.stringify`, but fails on what that would silently change. A member that is `undefined` is left out. */
export function stringify(value: unknown): string {
  if (typeof value === "string" && PLAIN.test(value)) return `"${value}"`;
  if (Number.isSafeInteger(value)) return String(value);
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

export function parse(json: Uint8Array): Json {
  return JSON.parse(decoder.decode(json)) as Json;
}

export function concat(parts: readonly Uint8Array[]): Uint8Array<ArrayBuffer> {
  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  parts.reduce((at, part) => (all.set(part, at), at + part.length), 0);
  return all;
}

export interface Response<T> {
  result: T;
  /** The JSON of the changes that it has made to a document with listeners. */
  changes?: string;
  blobs: Uint8Array[];
}

function lengthAt(bytes: Uint8Array, at: number): number {
  return (bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24)) >>> 0;
}

/** Writes text as UTF-8, and returns its length. */
function write(text: string, bytes: Uint8Array, start: number): number {
  let all = text.length > SHORT_BYTES ? 0x80 : 0;
  for (let at = 0; at < text.length && all < 0x80; at += 1) all |= bytes[start + at] = Math.min(text.charCodeAt(at), 0x80);
  return all < 0x80 ? text.length : encoder.encodeInto(text, bytes.subarray(start)).written;
}

function read(bytes: Uint8Array, start: number, end: number): string {
  let text = "";
  for (let at = start; at < end; at += 1) {
    if (end - start > SHORT_BYTES / 4 || bytes[at]! >= 0x80) return decoder.decode(bytes.subarray(start, end));
    text += String.fromCharCode(bytes[at]!);
  }
  return text;
}

/** Returns the bytes at a URL if they are WebAssembly. The server of a single-page app answers any other path with its page. */
async function fetchModule(url: URL | string): Promise<ArrayBuffer | undefined> {
  const bytes = await (await fetch(url)).arrayBuffer();
  return decoder.decode(bytes.slice(0, 4)) === "\0asm" ? bytes : undefined;
}

/** Vite's development server before version 8 moves this script, but not the modules. It can be asked for them by name. */
async function askVite(name: string): Promise<ArrayBuffer | undefined> {
  const base = /^(.*?\/)(@fs|node_modules|\.vite)\//.exec(import.meta.url)?.[1];
  const source = base && (await (await fetch(`${base}@id/dotted-client/${name}?import&url`)).text());
  const path = /^export default "(.*)"/.exec(source ?? "")?.[1];
  return path ? fetchModule(new URL(path, base)) : undefined;
}

async function download(url: URL, name: string): Promise<BufferSource> {
  const bytes = (await fetchModule(url)) ?? (await askVite(name));
  if (!bytes) throw new Error(`${url} is not ${name}: have your bundler copy that file, or pass its bytes to init`);
  return bytes;
}

/** One WebAssembly module. */
export class Engine {
  /** Reads a module that is beside this file. */
  static read = download;

  #module?: Exports;
  #loading?: Promise<void>;
  /** The error of the trap that has stopped the module. Its state is undefined from then on. */
  #crash?: Error;
  #heap: Uint8Array = NO_BYTES;

  constructor(
    private readonly name: string,
    private readonly url: () => URL,
  ) {}

  /** Loads the module, once. */
  load(bytes?: BufferSource): Promise<void> {
    const load = async (): Promise<void> => {
      const { instance } = await WebAssembly.instantiate(bytes ?? (await Engine.read(this.url(), this.name)));
      this.#module = instance.exports as unknown as Exports;
      this.#module.start();
    };
    return (this.#loading ??= load().catch((error: unknown) => {
      this.#loading = undefined;
      throw error;
    }));
  }

  /** Executes an operation on the document with this id, or on a DVV set for 0. The argument is JSON. */
  call<T>(id: number, operation: string, argument: string, bytes: Uint8Array = NO_BYTES): Response<T> {
    if (!this.#module) throw new Error("await init() first");
    const output = this.#send(this.#module, id, `["${operation}",${argument}]`, bytes);
    const memory = this.#memoryOf(this.#module);
    const response: Response<T> = { result: null as T, changes: undefined, blobs: [] };
    for (let part = 0, end = output + 4; part < lengthAt(memory, output); part += 1) {
      const start = end + 4;
      end = start + lengthAt(memory, end);
      if (part > 1) response.blobs.push(memory.slice(start, end));
      else if (start === end) continue;
      else if (part === 1) response.changes = read(memory, start, end);
      else if (memory[start] === 2) throw new Error(read(memory, start + 1, end));
      else response.result = (memory[start] === 1 ? read(memory, start + 1, end) : JSON.parse(read(memory, start + 1, end))) as T;
    }
    return response;
  }

  /** Returns the module's memory. Its view is empty once the memory has grown. */
  #memoryOf({ memory }: Exports): Uint8Array {
    return this.#heap.length > 0 ? this.#heap : (this.#heap = new Uint8Array(memory.buffer));
  }

  /** Executes a request, and returns the place of its response. */
  #send(module: Exports, id: number, json: string, bytes: Uint8Array): number {
    if (this.#crash) throw this.#crash;
    try {
      const input = module.reserve(3 * json.length + bytes.length) >>> 0;
      const jsonLength = write(json, this.#memoryOf(module), input);
      if (bytes.length > 0) this.#memoryOf(module).set(bytes, input + jsonLength);
      return module.call(id, Date.now(), jsonLength, bytes.length) >>> 0;
    } catch (error) {
      if (!(error instanceof WebAssembly.RuntimeError)) throw error;
      // The trap of a panic says only "unreachable".
      const place = module.panic_message() >>> 0;
      const memory = this.#memoryOf(module);
      const reason = place === 0 ? error.message : read(memory, place + 4, place + 4 + lengthAt(memory, place));
      this.#crash = new Error(`${this.name} has stopped, and the app must be reloaded: ${reason}`, { cause: error });
      throw this.#crash;
    }
  }
}

// Bundlers find the modules by these expressions.
export const jsonEngine = new Engine("dotted.wasm", () => new URL("./dotted.wasm", import.meta.url));
export const typedEngine = new Engine("dotted-typed.wasm", () => new URL("./dotted-typed.wasm", import.meta.url));

/**
 * Loads the module, once. `Client.open` calls it, and so does the import in Node.
 * @param bytes The contents of `dotted.wasm`, if it is not served beside this file.
 */
export function init(bytes?: BufferSource): Promise<void> {
  return jsonEngine.load(bytes);
}

/**
 * Loads the module for typed documents, once. `Client.view` calls it.
 * @param bytes The contents of `dotted-typed.wasm`, if it is not served beside this file.
 */
export function initTyped(bytes?: BufferSource): Promise<void> {
  return typedEngine.load(bytes);
}

/** Calls the module for JSON. */
export function call<T>(id: number, operation: string, argument: string, bytes?: Uint8Array): Response<T> {
  return jsonEngine.call(id, operation, argument, bytes);
}
