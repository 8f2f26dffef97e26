import type { Json } from "./engine.js";
import type { Path } from "./paths.js";
import { wordsOf } from "./yjs/words.js";

/** Edits that were made on this device, and that will never sync. They stay stored until the app dismisses them. */
export interface RejectedEdit {
  /** The key of the document. */
  key: string;
  /** The name by which it is dismissed, among those of its document. */
  id: string;
  /** The backend has refused it, or the app has called `rejectUnsent`. Or the document was deleted before it was uploaded. */
  cause: "refused" | "deleted";
  /** The reason, for people. */
  reason: string;
  changes: RejectedChange[];
}

/** One place of a rejected edit. */
export interface RejectedChange {
  /** The place, as it was on this device. `[]` stands for the whole document. */
  path: Path;
  /** The value that the cluster had there, if that is known and there was one. */
  old?: Json;
  /** The value that this device had there. A removal has none. For a rich text it is the words that were typed. */
  new?: Json;
  /** The id of the innermost record at or around the place. Unlike an index, it stays right. */
  record?: Json;
}

/** The names of the logs of a rich text, and of their updates. */
const RANDOM_NAME = /^[A-Za-z0-9+/]{12}$/;

function isObject(value: unknown): value is Record<string, Json> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns the updates in the logs of a rich text, in one log, or in one member. Returns `undefined` for any other value. */
function updatesIn(value: Json | undefined): string[] | undefined {
  if (value === undefined || typeof value === "string") return value === undefined ? [] : [value];
  const logs = Array.isArray(value) ? value : [value];
  if (!logs.every((log) => isObject(log) && RANDOM_NAME.test(String(log.id)))) return undefined;
  return logs.flatMap((log) => Object.entries(log!).flatMap(([name, update]) => (name === "id" ? [] : [String(update)])));
}

/** Returns a value with the words of each rich text in it. */
function readable(value: Json): Json {
  if (Array.isArray(value)) return value.map(readable);
  if (!isObject(value)) return value;
  const updates = Array.isArray(value.logs) && value.logs.length > 0 ? updatesIn(value.logs) : undefined;
  return (updates && wordsOf(updates, [])) ?? Object.fromEntries(Object.entries(value).map(([name, inner]) => [name, readable(inner)]));
}

/** Returns the path of the rich text that a change is in. */
function richTextOf({ path, old, new: written }: RejectedChange): Path | undefined {
  const depth = path.lastIndexOf("logs");
  const isUpdate = depth === path.length - 3 && RANDOM_NAME.test(String(path.at(-1)));
  const isLog = depth >= path.length - 2 && typeof (written ?? old) === "object";
  return depth >= 0 && (isUpdate || isLog) && updatesIn(written) && updatesIn(old) ? path.slice(0, depth) : undefined;
}

function recordOf({ record }: RejectedChange): Pick<RejectedChange, "record"> {
  return record === undefined ? {} : { record };
}

/** Makes the refused updates of each rich text one change with their words. A whole document stays as it is, so that it can be restored. */
export function withWords<Edit extends Pick<RejectedEdit, "changes">>(edit: Edit): Edit {
  const byText = new Map<string, RejectedChange[]>();
  const changes: RejectedChange[] = [];
  for (const change of edit.changes) {
    const path = richTextOf(change);
    if (path) byText.set(JSON.stringify(path), [...(byText.get(JSON.stringify(path)) ?? []), change]);
    else if (change.path.length === 0 || change.new === undefined) changes.push(change);
    else changes.push({ ...change, new: readable(change.new) });
  }
  for (const [path, parts] of byText) {
    const [written, old] = [parts.flatMap((it) => updatesIn(it.new)!), parts.flatMap((it) => updatesIn(it.old)!)];
    const words = wordsOf(written, old);
    changes.push(...(words === undefined ? parts : [{ path: JSON.parse(path) as Path, ...recordOf(parts[0]!), new: words }]));
  }
  return { ...edit, changes };
}

