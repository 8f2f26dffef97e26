import type { Json } from "./engine.js";
import type { AnyPath, ById, Path } from "./paths.js";

/**
 * A change to one place, with its new values. Changes apply in order. `isLocal` is false for those of another tab, and `origin`
 * is the option of the edit.
 */
export type Change = { path: Path; isLocal: boolean; origin?: unknown } & (
  | { kind: "value" | "removed"; value?: Json }
  | { kind: "splice"; index: number; removed: number; inserted: number; values?: Json[] }
  | { kind: "text"; index: number; removed: string; inserted: string }
);

function applyAt(place: Json | undefined, change: Change, depth: number): Json {
  const key = change.path[depth];
  if (typeof key === "number") {
    const elements = (place as Json[]).slice();
    elements[key] = applyAt(elements[key], change, depth + 1);
    return elements;
  }
  if (key !== undefined) {
    const members = place as Record<string, Json>;
    if (change.kind !== "removed" || depth + 1 < change.path.length) return { ...members, [key]: applyAt(members[key], change, depth + 1) };
    return Object.fromEntries(Object.entries(members).filter(([name]) => name !== key));
  }
  switch (change.kind) {
    case "text":
      return (place as string).slice(0, change.index) + change.inserted + (place as string).slice(change.index + change.removed.length);
    case "splice":
      return (place as Json[]).slice(0, change.index).concat(change.values ?? [], (place as Json[]).slice(change.index + change.removed));
    default:
      return change.value ?? null;
  }
}

/** Returns a document's value after some changes. It does not modify `value`, and shares the unchanged parts with it. */
export function applyChanges<T>(value: T, changes: readonly Change[]): T {
  return changes.reduce((value, change) => applyAt(value, change, 0), value as Json) as T;
}

const ID_NAMES = ["id", "_id", "uuid", "key"];

function idOf(record: unknown): unknown {
  return ID_NAMES.map((name) => valueAt(record, [name])).find((id) => id !== undefined);
}

/** Returns the part of a value at a path. */
export function valueAt(value: unknown, path: AnyPath): unknown {
  const step = (place: unknown, key: string | number | ById): unknown => {
    if (typeof key === "object") return Array.isArray(place) ? place.find((record) => idOf(record) === key.id) : undefined;
    const fits = typeof place === "object" && place !== null && Array.isArray(place) === (typeof key === "number");
    return fits && Object.hasOwn(place, key) ? (place as Record<string, unknown>)[key] : undefined;
  };
  return path.reduce(step, value);
}
