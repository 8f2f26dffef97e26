/** The types of the paths into a document of type `T`, and of the values at them. For `Json`, every path is allowed. */

import type { Json, JsonInput } from "./engine.js";

/** The way from the root of a document to a value: keys of objects, and indexes of arrays. */
export type Path = readonly (string | number)[];

/** Names the record in an array whose member `id`, `_id`, `uuid` or `key` has this value, wherever it is. */
export interface ById {
  id: string | number;
}

/** A path in which an element may be named by its id. */
export type AnyPath = readonly (string | number | ById)[];

/** The paths into a `T`. They are checked to a depth of six, which ends a recursive type. */
export type PathOf<T, Depth extends 0[] = []> = Json extends T
  ? AnyPath
  : Depth["length"] extends 6
    ? AnyPath
    : readonly [] | Deeper<NonNullable<T>, [...Depth, 0]>;

type Deeper<T, Depth extends 0[]> = T extends readonly (infer Element)[]
  ? readonly [number | ById, ...PathOf<Element, Depth>]
  : T extends object
    ? { [Key in keyof T & string]-?: readonly [Key, ...PathOf<T[Key], Depth>] }[keyof T & string]
    : never;

type Member<T, Key> = T extends readonly (infer Element)[] ? Element : Key extends keyof T ? T[Key] : never;

/** The type of the value at a path into a `T`. */
export type At<T, P> = Json extends T ? Json : P extends readonly [infer Key, ...infer Rest] ? At<Member<NonNullable<T>, Key>, Rest> : T;

/** The values that can be stored in the place of a `V`. */
export type Input<V> = Json extends V ? JsonInput : Exclude<V, undefined>;

/** The values that can be stored in an array of type `V`. */
export type ElementInput<V> = Json extends V ? JsonInput : Input<Member<NonNullable<V>, number>>;

/** A path at which a `T` holds a `V`. Any other path fails to compile. */
export type PathTo<T, P, V> = P & (Json extends At<T, P> ? unknown : NonNullable<At<T, P>> extends V ? unknown : never);
