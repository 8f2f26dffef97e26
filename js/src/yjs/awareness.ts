/** Carries the awareness of Yjs in the presence of a document. */

import { type Awareness, applyAwarenessUpdate, encodeAwarenessUpdate, removeAwarenessStates } from "y-protocols/awareness";

import { mergePresence } from "../binding.js";
import { valueAt } from "../changes.js";
import type { Document } from "../document.js";
import type { Place } from "../place.js";
import { fromBase64, toBase64 } from "./updates.js";

/** The least time between two updates of the presence. */
const PRESENCE_MS = 80;

/** The limit on a device's presence. */
const MAX_PRESENCE_BYTES = 2_048;

/** The members that the editors of each document would add to its presence. The editor whose state has changed last is last. */
const editors = new WeakMap<Document, Map<string, object | undefined>>();

/** Shows as many editors as fit, those first whose state has changed last. So the one with the caret is always among them. */
function showEditors(document: Document, members: Map<string, object | undefined>): Promise<void> {
  const sizeOf = (value: unknown): number => new TextEncoder().encode(JSON.stringify(value)).length;
  const shown: Record<string, object | undefined> = Object.fromEntries([...members.keys()].map((name) => [name, undefined]));
  const { presence } = document;
  let room = MAX_PRESENCE_BYTES - sizeOf({ ...(typeof presence === "object" ? presence : {}), ...shown });
  let isFirst = true;
  for (const [name, value] of [...members].reverse().filter(([, value]) => value !== undefined)) {
    room -= sizeOf({ [name]: value });
    // If even the first is too large, the app gets the error.
    if (room >= 0 || isFirst) shown[name] = value;
    isFirst = false;
  }
  return mergePresence(document, shown);
}

/** Returns the function that ends it. */
export function shareAwareness(document: Document, place: Place, awareness: Awareness, origin: unknown, onError: (error: unknown) => void): () => void {
  const client = awareness.clientID;
  const member = `yjs:${client}`;
  let shown = new Set<number>();
  let timer: ReturnType<typeof setTimeout> | undefined;
  const members = editors.get(document) ?? new Map<string, object | undefined>();
  editors.set(document, members);

  const setMember = (value: object | undefined): void => {
    members.set(member, value);
    if (!document.isClosed) showEditors(document, members).catch(onError);
  };
  // Unlike an update, a change is no mere renewal of the state.
  const onChange = (_: unknown, cause: unknown): void => {
    if (cause === origin) return;
    const value = members.get(member);
    members.delete(member);
    members.set(member, value);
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
  awareness.on("change", onChange);
  // Peers ignore a state whose clock is still 0.
  awareness.setLocalState(awareness.getLocalState());
  receive();
  return () => {
    stop();
    awareness.off("update", onUpdate);
    awareness.off("change", onChange);
    clearTimeout(timer);
    keepOnly(new Set());
    setMember(undefined);
    members.delete(member);
  };
}
