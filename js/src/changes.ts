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

type Members = Record<string, Json>;
type TextChange = Extract<Change, { kind: "text" }>;

/** Compares names by their code points, which is the order of a document's members. */
function compareNames(one: string, other: string): number {
  let at = 0;
  while (at < one.length && one[at] === other[at]) at += 1;
  return (one.codePointAt(at) ?? -1) - (other.codePointAt(at) ?? -1);
}

/** Unlike an assignment, it also sets `__proto__`. */
function define(members: Members, name: string, value: Json): void {
  Object.defineProperty(members, name, { value, writable: true, enumerable: true, configurable: true });
}

/** Applies changes whose indexes ascend in one pass. */
function editText(text: string, changes: readonly TextChange[]): string {
  let [done, taken] = ["", 0];
  for (const { index, removed, inserted } of changes) {
    if (index < done.length) [text, done, taken] = [done + text.slice(taken), "", 0];
    const kept = index - done.length;
    done += text.slice(taken, taken + kept) + inserted;
    taken += kept + removed.length;
  }
  return done + text.slice(taken);
}

/** One application of changes. It copies each array and object once, however many changes are in it. */
class Patch {
  readonly #copies = new Set<object>();
  readonly #unsorted = new Set<Members>();

  /** Returns a place with the part at a path replaced. `undefined` removes a member. */
  at(place: Json | undefined, path: Path, depth: number, replace: (old: Json | undefined) => Json | undefined): Json | undefined {
    const key = path[depth];
    if (key === undefined) return replace(place);
    if (typeof key === "number") {
      const elements = this.own(place as Json[]);
      elements[key] = this.at(elements[key], path, depth + 1, replace) ?? null;
      return elements;
    }
    const members = this.own((place ?? {}) as Members);
    const isNew = !Object.hasOwn(members, key);
    const member = this.at(isNew ? undefined : members[key], path, depth + 1, replace);
    if (member === undefined) delete members[key];
    else define(members, key, member);
    if (isNew) this.#unsorted.add(members);
    return members;
  }

  own<C extends Json[] | Members>(container: C): C {
    if (this.#copies.has(container)) return container;
    const copy = (Array.isArray(container) ? container.slice() : { ...container }) as C;
    this.#copies.add(copy);
    return copy;
  }

  splice(array: Json[], index: number, removed: number, values: Json[]): Json[] {
    // A call takes only so many arguments.
    if (values.length > 1_000) return array.slice(0, index).concat(values, array.slice(index + removed));
    const elements = this.own(array);
    elements.splice(index, removed, ...values);
    return elements;
  }

  /** Puts new members in their places, so that the order is the same on every device. */
  sort(): void {
    for (const members of this.#unsorted) {
      const names = Object.keys(members);
      const sorted = names.toSorted(compareNames);
      const first = sorted.findIndex((name, at) => name !== names[at]);
      for (const name of first < 0 ? [] : sorted.slice(first)) {
        const member = members[name]!;
        delete members[name];
        define(members, name, member);
      }
    }
  }
}

function isSameText(one: Change, other: Change | undefined): boolean {
  return other?.kind === "text" && one.path.length === other.path.length && one.path.every((key, at) => key === other.path[at]);
}

/** Returns a document's value after some changes. It does not modify `value`, and shares the unchanged parts with it. */
export function applyChanges<T>(value: T, changes: readonly Change[]): T {
  const patch = new Patch();
  let result = value as Json;
  for (let at = 0; at < changes.length; at += 1) {
    const [change, first] = [changes[at]!, at];
    while (change.kind === "text" && isSameText(change, changes[at + 1])) at += 1;
    const replace = (old: Json | undefined): Json | undefined => {
      if (change.kind === "text") return editText(old as string, changes.slice(first, at + 1) as TextChange[]);
      if (change.kind === "splice") return patch.splice(old as Json[], change.index, change.removed, change.values ?? []);
      return change.kind === "removed" ? undefined : (change.value ?? null);
    };
    result = patch.at(result, change.path, 0, replace) ?? null;
  }
  patch.sort();
  return result as T;
}

export const ID_NAMES = ["id", "_id", "uuid", "key"];

export function idOf(record: unknown): unknown {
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
