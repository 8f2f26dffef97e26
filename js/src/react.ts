/** Hooks for React 18 and later. Each takes a document that may still be opening. */

import { useCallback, useEffect, useRef, useState, useSyncExternalStore } from "react";

import { type BindingOptions, mergePresence } from "./binding.js";
import { valueAt } from "./changes.js";
import type { Client, DocumentOptions } from "./client.js";
import type { Collection } from "./collection.js";
import type { Document, DocumentEvents, Peer, Status } from "./document.js";
import type { Json } from "./engine.js";
import type { At, Path, PathOf, PathTo } from "./paths.js";
import { bindTextarea } from "./textarea.js";

const OFFLINE: Status = { state: "offline" };
const NONE: readonly never[] = [];

function useLatest<V>(value: V): { readonly current: V } {
  const latest = useRef(value);
  useEffect(() => void (latest.current = value));
  return latest;
}

function useDocumentState<T, V>(document: Document<T> | undefined, event: keyof DocumentEvents, read: () => V): V {
  const subscribe = useCallback((notify: () => void) => document?.on(event, notify) ?? (() => {}), [document, event]);
  return useSyncExternalStore(subscribe, read, read);
}

/**
 * Returns a key's document, or `undefined` while it opens. Components share it, and it closes after the last has unmounted.
 * If it cannot be opened, the error goes to the nearest error boundary.
 */
export function useDocument<T = Json>(client: Client, key: string, options: DocumentOptions<T> = {}): Document<T> | undefined {
  const [opened, setOpened] = useState<{ client: Client; key: string; document?: Document<T>; error?: unknown }>();
  const latest = useLatest(options);
  useEffect(() => {
    const { document, release } = client.acquire<T>(key, latest.current);
    let isMounted = true;
    document.then(
      (document) => isMounted && setOpened({ client, key, document }),
      (error: unknown) => isMounted && setOpened({ client, key, error }),
    );
    return () => ((isMounted = false), setOpened(undefined), release());
  }, [client, key, latest]);
  if (opened?.client !== client || opened.key !== key) return undefined;
  if (!opened.document) throw opened.error;
  return opened.document;
}

/** Returns the value at a path, or the whole value. The component renders again only when that part changes. Do not modify it. */
export function useValue<T>(document: Document<T> | undefined): T | null | undefined;
export function useValue<T, const P extends PathOf<T>>(document: Document<T> | undefined, path: P): At<T, P> | undefined;
export function useValue<T>(document: Document<T> | undefined, path: Path = []): unknown {
  return useDocumentState(document, "change", () => valueAt(document?.snapshot, path));
}

export function useStatus<T>(source: Document<T> | Collection<T> | undefined): Status {
  return useDocumentState(source as Document<T> | undefined, "status", () => source?.status ?? OFFLINE);
}

/**
 * Returns the collection with a prefix and its keys, which are empty while it opens. It stays open after the component has
 * unmounted. If it cannot be opened, the error goes to the nearest error boundary.
 */
export function useCollection<T = Json>(client: Client, prefix: string): { collection?: Collection<T>; keys: readonly string[] } {
  const [opened, setOpened] = useState<{ client: Client; prefix: string; collection?: Collection<T>; error?: unknown }>();
  useEffect(() => {
    let isMounted = true;
    client.collection<T>(prefix).then(
      (collection) => isMounted && setOpened({ client, prefix, collection }),
      (error: unknown) => isMounted && setOpened({ client, prefix, error }),
    );
    return () => void (isMounted = false);
  }, [client, prefix]);
  const current = opened?.client === client && opened.prefix === prefix ? opened : undefined;
  const collection = current?.collection;
  const keys = useDocumentState(collection as Document<T> | undefined, "change", () => collection?.keys ?? NONE);
  if (current && !collection) throw current.error;
  return { collection, keys };
}

/** Returns the value of one document of a collection, or `undefined` while it loads. The document is not opened. */
export function useItem<T>(collection: Collection<T> | undefined, key: string): T | undefined {
  const [loaded, setLoaded] = useState<{ key: string; value?: T }>();
  useEffect(() => {
    let loads = 0;
    const load = (): void => {
      const own = ++loads;
      collection?.get(key).then((value) => own === loads && setLoaded({ key, value }), console.error);
    };
    const stop = collection?.on("change", (keys) => keys.includes(key) && load());
    load();
    return () => ((loads += 1), stop?.());
  }, [collection, key]);
  return loaded?.key === key ? loaded.value : undefined;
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
  return useDocumentState(document, "peers", () => document?.peers ?? NONE);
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
    return document && area ? bindTextarea(document as unknown as Document, JSON.parse(json) as Path, area, { name, onError }) : undefined;
  }, [document, area, json, name, latest]);
  return setArea;
}
