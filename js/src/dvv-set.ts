import { type Json, call, concat, stringify } from "./engine.js";

/**
 * A dotted version vector set: the concurrent values of one key, each with the event that wrote it. It is immutable.
 *
 * An actor is a server that stores the set. It must never update an older copy than its last one.
 */
export class DvvSet<T extends Json = Json> {
  /** The siblings. */
  readonly values: readonly T[];
  /** The canonical encoding, which the Rust crate `causal` reads as a `DvvSet<String, String>` of JSON texts. */
  readonly bytes: Uint8Array;
  /** The causal context of a client that has read all the values. */
  readonly context: Uint8Array;

  private constructor({ operation, ...rest }: { operation: string; actor?: string; value?: string }, own: Uint8Array, other: Uint8Array = new Uint8Array()) {
    const { result, blobs } = call<string[]>(0, operation, stringify({ ...rest, split: own.length }), concat([own, other]));
    const [bytes, context] = blobs;
    this.values = result.map((text) => JSON.parse(text) as T);
    this.bytes = bytes!;
    this.context = context!;
  }

  /** Decodes a set. Without bytes, it is empty. */
  static from<T extends Json = Json>(bytes: Uint8Array = new Uint8Array()): DvvSet<T> {
    return new DvvSet({ operation: "sync" }, bytes);
  }

  /** Returns the set with a new value, which replaces exactly those that the context covers. */
  update(actor: string, value: T, context?: Uint8Array): DvvSet<T> {
    return new DvvSet({ operation: "update", actor, value: stringify(value) }, this.bytes, context);
  }

  /** Returns the set without the values that the context covers. */
  discard(context: Uint8Array): DvvSet<T> {
    return new DvvSet({ operation: "discard" }, this.bytes, context);
  }

  /** Returns the merge with another replica's set. */
  sync(other: DvvSet<T>): DvvSet<T> {
    return new DvvSet({ operation: "sync" }, this.bytes, other.bytes);
  }
}
