/** Carries the awareness of Yjs in the presence of a document. */

import { type Awareness, applyAwarenessUpdate, encodeAwarenessUpdate, removeAwarenessStates } from "y-protocols/awareness";

import { mergePresence } from "../binding.js";
import { valueAt } from "../changes.js";
import type { Document } from "../document.js";
import type { Place } from "../place.js";
import { fromBase64, toBase64 } from "./updates.js";

/** The least time between two updates of the presence. */
const PRESENCE_MS = 80;

/** Returns the function that ends it. */
export function shareAwareness(document: Document, place: Place, awareness: Awareness, origin: unknown, onError: (error: unknown) => void): () => void {
  const client = awareness.clientID;
  const member = `yjs:${client}`;
  let shown = new Set<number>();
  let timer: ReturnType<typeof setTimeout> | undefined;

  const setMember = (value: object | undefined): void => {
    if (!document.isClosed) mergePresence(document, { [member]: value }).catch(onError);
  };
  const publish = (): void => {
    timer = undefined;
    setMember({ place: place.name, update: toBase64(encodeAwarenessUpdate(awareness, [client])) });
  };
  const onUpdate = (_: unknown, cause: unknown): void => {
    if (cause !== origin) timer ??= setTimeout(publish, PRESENCE_MS);
  };
  const keepOnly = (present: Set<number>): void => {
    const left = [...shown].filter((other) => !present.has(other));
    removeAwarenessStates(awareness, left, origin);
    // Otherwise a peer that returns with the same state would be ignored.
    left.forEach((other) => awareness.meta.delete(other));
    shown = present;
  };
  const receive = (): void => {
    const present = new Set<number>();
    for (const [name, value] of document.peers.flatMap(({ state }) => Object.entries(state ?? {}))) {
      // A failed node may still show this device's earlier connection.
      if (!name.startsWith("yjs:") || name === member || valueAt(value, ["place"]) !== place.name) continue;
      try {
        applyAwarenessUpdate(awareness, fromBase64(String(valueAt(value, ["update"]))), origin);
        present.add(Number(name.slice("yjs:".length)));
      } catch {
        // A peer's presence can be anything.
      }
    }
    keepOnly(present);
  };

  const stop = document.on("peers", receive);
  awareness.on("update", onUpdate);
  // Peers ignore a state whose clock is still 0.
  awareness.setLocalState(awareness.getLocalState());
  receive();
  return () => {
    stop();
    awareness.off("update", onUpdate);
    clearTimeout(timer);
    keepOnly(new Set());
    setMember(undefined);
  };
}
