/**
 * The stored form of a `Y.Doc`: `{ logs: [{ id, NAME: UPDATE, .. }] }`. Updates are in Base64 under random names, so no two devices write one member.
 *
 * An update cannot be read without those before it. So a log is a record in an array: if it is removed while a device types, its conflict has
 * all its members. Devices that start a text concurrently each create a log. They go on in the one with the least id, and move the others' updates to it.
 */

import * as Y from "yjs";

/** With this many members, the next write merges some of them. */
const MAX_MEMBERS = 32;
/** It does so earlier if those besides the largest have this size, because large pastes may have been deleted again. */
const MAX_LOOSE_BYTES = 64 * 1024;
/** `String.fromCharCode` takes its bytes on the stack. */
const CHUNK_BYTES = 8_192;

export function toBase64(bytes: Uint8Array): string {
  let text = "";
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) text += String.fromCharCode(...bytes.subarray(at, at + CHUNK_BYTES));
  return btoa(text);
}

export function fromBase64(text: string): Uint8Array {
  const characters = atob(text);
  return new Uint8Array(characters.length).map((_, at) => characters.charCodeAt(at));
}

export function newName(): string {
  return toBase64(crypto.getRandomValues(new Uint8Array(9)));
}

export type Member = [name: string, value: unknown];

export interface Stored {
  /** The log that takes new updates, unless there is none yet. */
  log?: { id: string; index: number };
  members: Member[];
  /** The members outside that log. */
  others: Member[];
  /** The id of the log of each of those that is in one. */
  logIds: Map<string, string>;
}

function isLog(value: unknown): value is { id: string } {
  return typeof value === "object" && value !== null && "id" in value && typeof value.id === "string";
}

function membersOf(log: object): Member[] {
  return Object.entries(log).filter(([name]) => name !== "id");
}

/** Takes a stored value apart. It may be missing, or be a single log, as a conflict lists it. */
export function parse(stored: unknown): Stored {
  if (stored === undefined || stored === null) return { members: [], others: [], logIds: new Map() };
  if (typeof stored !== "object" || Array.isArray(stored)) throw new TypeError("the place of a Y.Doc must hold an object or nothing");
  const { logs = [], ...rest } = stored as { logs?: unknown };
  if (!Array.isArray(logs) || !logs.every(isLog)) throw new TypeError("the logs of a Y.Doc must be an array of records with ids");
  const [first, ...later] = [...logs].sort((one, other) => (one.id < other.id ? -1 : 1));
  const others = [rest, ...later].flatMap(membersOf);
  const logIds = new Map(later.flatMap((log) => membersOf(log).map(([name]): [string, string] => [name, log.id])));
  if (!first) return { members: [], others, logIds };
  return { log: { id: first.id, index: logs.indexOf(first) }, members: membersOf(first), others, logIds };
}

export function decodeMember(name: string, value: unknown): Uint8Array {
  try {
    if (typeof value !== "string") throw new TypeError("it is not a string");
    const update = fromBase64(value);
    // Yjs would apply the start of a damaged update.
    Y.decodeUpdate(update);
    return update;
  } catch (cause) {
    throw new TypeError(`the member ${JSON.stringify(name)} is not a Yjs update`, { cause });
  }
}

/**
 * Returns the names of the members that the next write should merge.
 *
 * A member is taken once the smaller ones add up to a quarter of its size. So a large one is seldom written again, and the others stay small beside it.
 */
export function namesToFold(members: ReadonlyMap<string, Uint8Array>): string[] {
  const sizes = [...members.values()].map((update) => update.length);
  const largest = Math.max(0, ...sizes);
  const looseBytes = sizes.reduce((sum, size) => sum + size, 0) - largest;
  if (members.size < MAX_MEMBERS && looseBytes < Math.max(MAX_LOOSE_BYTES, largest / 4)) return [];
  const bySize = [...members].sort(([, one], [, other]) => one.length - other.length);
  let count = 0;
  let smallerBytes = 0;
  for (const [index, [, update]] of bySize.entries()) {
    if (update.length <= 4 * smallerBytes) count = index + 1;
    smallerBytes += update.length;
  }
  return bySize.slice(0, count).map(([name]) => name);
}

/** Returns whether so much of a log has been deleted that all of it should be written again. */
export function isWasteful(members: ReadonlyMap<string, Uint8Array>, deletedBytes: number): boolean {
  if (deletedBytes < MAX_LOOSE_BYTES) return false;
  return deletedBytes >= [...members.values()].reduce((sum, update) => sum + update.length, 0) / 4;
}

/** Estimates the size of the contents that a transaction has deleted. Call it before they are collected. */
export function deletedBytesOf(transaction: Y.Transaction): number {
  const sizeOf = (value: unknown): number => {
    if (typeof value === "string" || value instanceof Uint8Array) return value.length;
    const isPlain = typeof value === "object" && value !== null && !(value instanceof Y.AbstractType) && !(value instanceof Y.Doc);
    return isPlain ? Object.values(value).reduce<number>((sum, inner) => sum + sizeOf(inner), 0) : 1;
  };
  let bytes = 0;
  Y.iterateDeletedStructs(transaction, transaction.deleteSet, (struct) => {
    if (struct instanceof Y.Item) bytes += struct.content instanceof Y.ContentString ? struct.length : sizeOf(struct.content.getContent());
  });
  return bytes;
}

/** Joins the adjacent characters of a whole document's update, and with `gc` drops deleted content. What cannot be applied yet stays. */
export function compact(update: Uint8Array, { gc, gcFilter }: Y.Doc): Uint8Array {
  const scratch = new Y.Doc({ gc, gcFilter });
  Y.applyUpdate(scratch, update);
  return Y.encodeStateAsUpdate(scratch);
}

/** Returns whether updates have contents that they also delete. */
export function holdsDeleted(updates: Uint8Array[]): boolean {
  const decoded = updates.map((update) => Y.decodeUpdate(update));
  const deleted = Y.mergeDeleteSets(decoded.map(({ ds }) => ds));
  const isDeleted = ({ id, length }: Y.Item): boolean =>
    deleted.clients.get(id.client)?.some(({ clock, len }) => clock < id.clock + length && id.clock < clock + len) ?? false;
  return decoded.some(({ structs }) => structs.some((it) => it instanceof Y.Item && !(it.content instanceof Y.ContentDeleted) && isDeleted(it)));
}

interface Range {
  start: number;
  end: number;
}

/** Returns the clocks that updates insert and delete: for each client and each of the two, ranges that are sorted and do not touch. */
function rangesOf(updates: Uint8Array[]): Map<string, Range[]> {
  const all = new Map<string, Range[]>();
  const add = (name: string, start: number, length: number): void => {
    const ranges = all.get(name) ?? [];
    ranges.push({ start, end: start + length });
    all.set(name, ranges);
  };
  for (const { structs, ds } of updates.map((update) => Y.decodeUpdate(update))) {
    for (const { id, length } of structs.filter((struct) => !(struct instanceof Y.Skip))) add(`inserted ${id.client}`, id.clock, length);
    for (const [client, deletions] of ds.clients) deletions.forEach(({ clock, len }) => add(`deleted ${client}`, clock, len));
  }
  return new Map([...all].map(([name, ranges]) => [name, joined(ranges)]));
}

function joined(ranges: Range[]): Range[] {
  const result: Range[] = [];
  for (const range of ranges.sort((one, other) => one.start - other.start)) {
    const last = result.at(-1);
    if (last && range.start <= last.end) last.end = Math.max(last.end, range.end);
    else result.push(range);
  }
  return result;
}

/** Returns whether some updates hold all that the others do. */
export function covers(updates: Uint8Array[], others: Uint8Array[]): boolean {
  const held = rangesOf(updates);
  for (const [name, needed] of rangesOf(others)) {
    const ranges = held.get(name) ?? [];
    let at = 0;
    for (const { start, end } of needed) {
      while (at < ranges.length && ranges[at]!.end < end) at += 1;
      if (at === ranges.length || ranges[at]!.start > start) return false;
    }
  }
  return true;
}
