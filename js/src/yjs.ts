/** A Yjs provider, for rich text with Tiptap, ProseMirror and the other editors of Yjs. */

import { Awareness } from "y-protocols/awareness";
import * as Y from "yjs";

import type { Document } from "./document.js";
import { Emitter } from "./emitter.js";
import type { AnyPath, PathOf } from "./paths.js";
import { Place } from "./place.js";
import { shareAwareness } from "./yjs/awareness.js";
import { Content } from "./yjs/content.js";
import { decodeMember, parse } from "./yjs/updates.js";

/** The type of a place that holds a `Y.Doc`. Its contents are private to the provider. */
export type YUpdates = object;

export interface ProviderOptions {
  /** By default the provider has its own. */
  awareness?: Awareness;
  /** `false` waits for a call of `connect`. */
  connect?: boolean;
  /** Gets failed writes, which are retried, and stored values that are no updates. The default is `console.error`. */
  onError?: (error: unknown) => void;
}

export interface ProviderEvents {
  status: { status: "connected" | "disconnected" };
  /** `synced` has changed. Providers know this event by both names. */
  sync: boolean;
  synced: boolean;
  /** The backend has refused typing in this text. Yjs cannot take that back, so the provider has disconnected: go on with a new `Y.Doc`. */
  refused: undefined;
}

/**
 * Stores a `Y.Doc` at a place in a document, and follows that place when its record moves. The `Y.Doc` has what the device has
 * stored as soon as the constructor returns. The provider is the origin of the transactions that it makes.
 */
export class DottedProvider<T> extends Emitter<ProviderEvents> {
  readonly awareness: Awareness;
  readonly #document: Document;
  readonly #place: Place;
  #stops: (() => void)[] = [];
  #isConnected = false;
  #isSynced = false;

  constructor(
    document: Document<T>,
    path: PathOf<T>,
    readonly doc: Y.Doc,
    private readonly options: ProviderOptions = {},
  ) {
    super();
    this.#document = document as unknown as Document;
    this.#place = new Place(this.#document, path as AnyPath);
    this.awareness = options.awareness ?? new Awareness(doc);
    doc.on("destroy", this.destroy);
    try {
      if (options.connect ?? true) this.connect();
    } catch (error) {
      this.destroy();
      throw error;
    }
  }

  /** Whether it has caught up with a node since it last connected. The document's `saved` tells how far edits have come. */
  get synced(): boolean {
    return this.#isSynced;
  }

  connect(): void {
    if (this.#stops.length > 0) return;
    const { onError = console.error } = this.options;
    this.#place.find();
    const content = new Content(this.#document, this.#place, this.doc, this, onError, () => {
      this.disconnect();
      this.emit("refused", undefined);
    });
    this.#stops = [
      () => content.close(),
      shareAwareness(this.#document, this.#place, this.awareness, this, onError),
      this.#document.on("status", () => this.#showStatus()),
    ];
    // The caller adds its listeners first.
    queueMicrotask(() => this.#showStatus());
  }

  /** Stops syncing and storing the `Y.Doc`. To work offline, call `setOnline(false)` on the client instead. */
  disconnect(): void {
    this.#stops.splice(0).forEach((stop) => stop());
    this.#showStatus();
  }

  /** Leaves the document and the `Y.Doc` open. Destroying the `Y.Doc` calls it too. */
  readonly destroy = (): void => {
    this.disconnect();
    this.doc.off("destroy", this.destroy);
    if (!this.options.awareness) this.awareness.destroy();
  };

  #showStatus(): void {
    const { state } = this.#document.status;
    const isConnected = this.#stops.length > 0 && (state === "syncing" || state === "synced");
    const isSynced = isConnected && (this.#isSynced || state === "synced");
    if (isConnected !== this.#isConnected) {
      this.#isConnected = isConnected;
      this.emit("status", { status: isConnected ? "connected" : "disconnected" });
    }
    if (isSynced !== this.#isSynced) {
      this.#isSynced = isSynced;
      this.emit("synced", isSynced);
      this.emit("sync", isSynced);
    }
  }
}

/** Returns the `Y.Doc` of a stored value, such as a backend gets from `JSON.GET`. Edits of it are not stored. */
export function readYDoc(stored: unknown): Y.Doc {
  const doc = new Y.Doc();
  const { members, others } = parse(stored);
  Y.applyUpdate(doc, Y.mergeUpdates([...members, ...others].map(([name, value]) => decodeMember(name, value))));
  return doc;
}
