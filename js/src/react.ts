"use client";
/** Hooks for React 18 and later. Each takes a client, a key or a document that may not be there yet, as on a server. */

import { type ReactElement, type ReactNode, createContext, createElement, useCallback, useContext, useEffect, useRef, useState, useSyncExternalStore } from "react";

import { type BindingOptions, mergePresence } from "./binding.js";
import { valueAt } from "./changes.js";
import type { Client, ClientEvents, DocumentOptions } from "./client.js";
import type { Collection } from "./collection.js";
import type { Conflict, ConflictOptions, Document, Peer, Saved, Status } from "./document.js";
import type { Json } from "./engine.js";
import { type InputOptions, bindInput } from "./input.js";
import type { At, Path, PathOf, PathTo } from "./paths.js";
import type { RejectedEdit } from "./rejected.js";
import { bindTextarea } from "./textarea.js";

const OFFLINE: Status = { state: "offline" };
const UNCONNECTED: ClientEvents["connection"] = {};
const NONE: readonly never[] = [];

function useLatest<V>(value: V): { readonly current: V } {
  const latest = useRef(value);
  useEffect(() => void (latest.current = value));
  return latest;
}

/** Anything with events. */
interface Source<Name extends string> {
  on(name: Name, listener: () => void): () => void;
}

function useSource<Name extends string, V>(source: Source<Name> | undefined, event: Name, read: () => V): V {
  const subscribe = useCallback((notify: () => void) => source?.on(event, notify) ?? (() => {}), [source, event]);
  return useSyncExternalStore(subscribe, read, read);
}

/** A way to open something, and to release it. */
type Opening<V> = () => { opened: Promise<V>; release?(): void };

/** Returns what was opened for these dependencies, or `undefined` until then. A failure goes to the nearest error boundary. */
function useOpened<V>(open: Opening<V> | undefined, one: unknown, other?: unknown): V | undefined {
  const [state, setState] = useState<{ one: unknown; other: unknown; value?: V; error?: unknown }>();
  const latest = useLatest(open);
  useEffect(() => {
    const opening = latest.current?.();
    let isMounted = true;
    opening?.opened.then(
      (value) => isMounted && setState({ one, other, value }),
      (error: unknown) => isMounted && setState({ one, other, error }),
    );
    return () => ((isMounted = false), setState(undefined), opening?.release?.());
  }, [one, other, latest]);
  if (!open || !state || state.one !== one || state.other !== other) return undefined;
  if (!state.value) throw state.error;
  return state.value;
}

const ClientContext = createContext<Client | undefined>(undefined);

export interface ClientProviderProps {
  /**
   * A client, or a function that opens one. That is called in the browser only, and its client is closed when the provider
   * unmounts. For another user, give the provider another `key`.
   */
  client: Client | (() => Promise<Client>) | undefined;
  children?: ReactNode;
}

/** Gives the hooks inside it their client. */
export function ClientProvider({ client, children }: ClientProviderProps): ReactElement {
  const isOpener = typeof client === "function";
  const open: Opening<Client> = () => {
    const opened = (client as () => Promise<Client>)();
    return { opened, release: () => void opened.then((it) => it.close()).catch(() => {}) };
  };
  const opened = useOpened(isOpener ? open : undefined, isOpener);
  return createElement(ClientContext.Provider, { value: isOpener ? opened : client }, children);
}

/** Returns the provider's client, or `undefined` while it opens. */
export function useClient(): Client | undefined {
  return useContext(ClientContext);
}

/** A key or a prefix, or nothing while it is not known. */
type Name = string | null | undefined;

/** Returns the arguments of a hook, with the provider's client unless they begin with one. An erased client counts as none. */
function useArguments(given: unknown[]): [Client | undefined, string | undefined, unknown] {
  const provided = useClient();
  const hasClient = given[0] ? typeof given[0] === "object" : typeof given[1] === "string" || given.length > 2;
  const [client, name, options] = (hasClient ? given : [provided, ...given]) as [Client | undefined, Name, unknown];
  const isErased = useSource(client, "erased", () => client?.isErased);
  return [isErased ? undefined : client, name ?? undefined, options];
}

/**
 * Returns a key's document, or `undefined` while it opens. Components share it, and it closes after the last has unmounted.
 * If it cannot be opened, the error goes to the nearest error boundary.
 */
export function useDocument<T = Json>(key: Name, options?: DocumentOptions<T>): Document<T> | undefined;
export function useDocument<T = Json>(client: Client | undefined, key: Name, options?: DocumentOptions<T>): Document<T> | undefined;
export function useDocument<T>(...given: unknown[]): Document<T> | undefined {
  const [client, key, options] = useArguments(given);
  const open: Opening<Document<T>> = () => {
    const { document, release } = client!.acquire<T>(key!, (options ?? {}) as DocumentOptions<T>);
    return { opened: document, release };
  };
  return useOpened(client && key !== undefined ? open : undefined, client, key);
}

/** Returns the value at a path, or the whole value. The component renders again only when that part changes. Do not modify it. */
export function useValue<T>(document: Document<T> | undefined): T | null | undefined;
export function useValue<T, const P extends PathOf<T>>(document: Document<T> | undefined, path: P): At<T, P> | undefined;
export function useValue<T>(document: Document<T> | undefined, path: Path = []): unknown {
  return useSource(document, "change", () => valueAt(document?.snapshot, path));
}

/** Returns a document's conflicts. Each change costs a search of the whole document. */
export function useConflicts<T>(document: Document<T> | undefined, options?: ConflictOptions): readonly Conflict[] {
  // An array that is written in the component is another one at each render.
  const ignored = JSON.stringify(options?.ignore ?? []);
  const [found, setFound] = useState<{ document: Document<T>; all: Conflict[] }>();
  useEffect(() => {
    if (!document) return;
    const search = (): void => {
      const all = document.isClosed ? [] : document.allConflicts({ ignore: JSON.parse(ignored) as string[] });
      setFound((old) => (old?.document === document && JSON.stringify(old.all) === JSON.stringify(all) ? old : { document, all }));
    };
    search();
    return document.on("conflicts", search);
  }, [document, ignored]);
  return found && found.document === document ? found.all : NONE;
}

export function useStatus<T>(source: Document<T> | Collection<T> | undefined): Status {
  return useSource(source as Source<"status"> | undefined, "status", () => source?.status ?? OFFLINE);
}

/** Returns how far the edits of a client, a collection or a document have come, or `undefined` while that opens. */
export function useSaved<T>(source: Client | Collection<T> | Document<T> | undefined): Saved | undefined {
  return useSource(source as Source<"saved"> | undefined, "saved", () => source?.saved);
}

/** Returns the node to which a client is connected, or the reason that there is none. Both are missing until its first try has ended. */
export function useConnection(client: Client | undefined): ClientEvents["connection"] {
  return useSource(client, "connection", () => client?.connection ?? UNCONNECTED);
}

/** Returns the edits that will never sync, of all documents of a client or of one document. `dismissRejected` removes one. */
export function useRejected<T>(source: Client | Document<T> | undefined): readonly RejectedEdit[] {
  const [found, setFound] = useState<{ source: unknown; all: readonly RejectedEdit[] }>();
  useEffect(() => {
    if (!source) return;
    let isCurrent = true;
    const show = (all: readonly RejectedEdit[]): void => void (isCurrent && setFound({ source, all }));
    const stop = (source as Document<T>).on("rejected", show);
    if ("key" in source) show(source.rejected);
    else source.rejected().then(show, console.error);
    return () => ((isCurrent = false), stop());
  }, [source]);
  return found && found.source === source ? found.all : NONE;
}

/**
 * Returns the collection with a prefix and its keys, which are empty while it opens. It stays open after the component has
 * unmounted. If it cannot be opened, the error goes to the nearest error boundary.
 */
export function useCollection<T = Json>(prefix: Name): { collection?: Collection<T>; keys: readonly string[] };
export function useCollection<T = Json>(client: Client | undefined, prefix: Name): { collection?: Collection<T>; keys: readonly string[] };
export function useCollection<T>(...given: unknown[]): { collection?: Collection<T>; keys: readonly string[] } {
  const [client, prefix] = useArguments(given);
  const open: Opening<Collection<T>> = () => ({ opened: client!.collection<T>(prefix!) });
  const collection = useOpened(client && prefix !== undefined ? open : undefined, client, prefix);
  return { collection, keys: useSource(collection, "change", () => collection?.keys ?? NONE) };
}

/** Returns the keys and values of all documents of a collection, for a list that is sorted or filtered. None is opened. */
export function useItems<T>(collection: Collection<T> | undefined): readonly (readonly [key: string, value: T])[] {
  const [loaded, setLoaded] = useState<{ collection: Collection<T>; items: [string, T][] }>();
  useEffect(() => {
    if (!collection) return;
    const [values, stale] = [new Map<string, T | undefined>(), new Set<string>()];
    let [isMounted, isLoading] = [true, false];
    const load = async (keys: readonly string[]): Promise<void> => {
      keys.forEach((key) => stale.add(key));
      if (isLoading) return;
      isLoading = true;
      while (stale.size > 0 && isMounted) {
        const next = [...stale];
        stale.clear();
        await Promise.all(next.map((key) => collection.get(key).then((value) => values.set(key, value), console.error)));
        const items = collection.keys.map((key) => [key, values.get(key)]).filter(([, value]) => value !== undefined);
        if (isMounted) setLoaded({ collection, items: items as [string, T][] });
      }
      isLoading = false;
    };
    const stop = collection.on("change", (keys) => void load(keys));
    void load(collection.keys);
    return () => ((isMounted = false), stop());
  }, [collection]);
  return loaded && loaded.collection === collection ? loaded.items : NONE;
}

/** Returns the value of one document of a collection, or `undefined` while it loads. The document is not opened. */
export function useItem<T>(collection: Collection<T> | undefined, key: Name): T | undefined {
  const [loaded, setLoaded] = useState<{ key: string; value?: T }>();
  useEffect(() => {
    if (key === undefined || key === null) return;
    let loads = 0;
    const load = (): void => {
      const own = ++loads;
      collection?.get(key).then((value) => own === loads && setLoaded({ key, value }), console.error);
    };
    const stop = collection?.on("change", (keys) => keys.includes(key) && load());
    load();
    return () => ((loads += 1), stop?.());
  }, [collection, key]);
  return collection && loaded && loaded.key === key ? loaded.value : undefined;
}

/** Returns the other devices. While the component is mounted, they see the members of `own` in this device's presence. */
export function usePresence<T>(document: Document<T> | undefined, own: Record<string, Json> = {}): readonly Peer[] {
  const json = JSON.stringify(own);
  useEffect(() => {
    if (!document || json === "{}") return;
    const [members, untyped] = [JSON.parse(json) as object, document as unknown as Document];
    const merge = (some: object): void => void (document.isClosed || mergePresence(untyped, some).catch(console.error));
    merge(members);
    return () => merge(Object.fromEntries(Object.keys(members).map((name) => [name, undefined])));
  }, [document, json]);
  return useSource(document, "peers", () => document?.peers ?? NONE);
}

/** Returns the `ref` that binds a textarea to a text. The textarea needs no `value` and no `onChange`, and is read-only until the document is open. */
export function useTextarea<T, const P extends PathOf<T>>(
  document: Document<T> | undefined,
  path: PathTo<T, P, string>,
  options: BindingOptions = {},
): (area: HTMLTextAreaElement | null) => void {
  const [area, setArea] = useState<HTMLTextAreaElement | null>(null);
  const [json, { name }, latest] = [JSON.stringify(path), options, useLatest(options)];
  useEffect(() => {
    if (area && !document) {
      const { readOnly } = area;
      Object.assign(area, { value: "", readOnly: true });
      return () => void (area.readOnly = readOnly);
    }
    const onError = (error: unknown): void => (latest.current.onError ?? console.error)(error);
    if (!document || !area) return;
    const path = JSON.parse(json) as Path;
    // The rest of a component that names a record by its index shows whichever is there.
    const isLiteral = path.some((key) => typeof key === "number") ? () => !area.matches(":focus") : undefined;
    return bindTextarea(document as unknown as Document, path, area, { name, onError, isLiteral });
  }, [document, area, json, name, latest]);
  return setArea;
}

/** Returns the `ref` that binds an input to a plain string, as `bindInput` does. The input needs no `value` and no `onChange`. */
export function useInput<T, const P extends PathOf<T>>(
  document: Document<T> | undefined,
  path: PathTo<T, P, string>,
  options: InputOptions = {},
): (input: HTMLInputElement | null) => void {
  const [input, setInput] = useState<HTMLInputElement | null>(null);
  const [json, { scope }, latest] = [JSON.stringify(path), options, useLatest(options)];
  useEffect(() => {
    if (input && !document) {
      const { readOnly } = input;
      Object.assign(input, { value: "", readOnly: true });
      return () => void (input.readOnly = readOnly);
    }
    const onError = (error: unknown): void => (latest.current.onError ?? console.error)(error);
    if (document && input) return bindInput(document as unknown as Document, JSON.parse(json) as Path, input, { scope, onError });
  }, [document, input, json, scope, latest]);
  return setInput;
}
