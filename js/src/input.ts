/** The binding for an input that holds a plain string, such as a title. */

import type { Document } from "./document.js";
import type { AnyPath, PathOf, PathTo } from "./paths.js";
import { Place } from "./place.js";

export interface InputOptions {
  /** The scope of its edits, for `undo`. */
  scope?: string;
  /** Called when an edit fails. The default is `console.error`. */
  onError?: (error: unknown) => void;
}

let lastGroup = 0;

/**
 * Makes an input show and edit a string. Each keystroke is stored. A value that another device writes meanwhile does not disturb the
 * typing, and stays as a conflict. Enter ends the typing, and Escape takes it back. Returns the function that ends this.
 */
export function bindInput<T, const P extends PathOf<T>>(
  typedDocument: Document<T>,
  path: PathTo<T, P, string>,
  input: HTMLInputElement,
  { scope, onError = console.error }: InputOptions = {},
): () => void {
  const document = typedDocument as unknown as Document;
  const place = new Place(document, path as AnyPath);
  /** While the user types: the value before that, the last one that was stored, and the group that one undo takes back. */
  let typing: { original: string; own: string; group: string } | undefined;
  let shown = "";

  const show = (): void => {
    if (document.isClosed || ended.signal.aborted) return;
    place.find();
    const value = place.path && document.get(place.path);
    if (!typing) input.value = shown = typeof value === "string" ? value : "";
  };
  const store = (current: NonNullable<typeof typing>, valueOf: (siblings: unknown[]) => string): void => {
    const change: Parameters<Document["edit"]>[0] = (draft) => {
      place.find();
      if (!place.path) throw new Error("the record of this input is gone");
      const value = valueOf(document.siblings(place.path));
      draft.replaceSibling(place.path, current.own, value);
      current.own = value;
    };
    document.edit(change, { group: current.group, scope, hasFreshIndexes: true }).catch((error: unknown) => (end(), onError(error)));
  };
  const end = (): void => {
    typing = undefined;
    show();
  };
  const cancel = (current: NonNullable<typeof typing>): void => {
    store(current, (siblings) => siblings.find((it): it is string => typeof it === "string" && it !== current.own) ?? current.original);
    end();
  };

  const ended = new AbortController();
  const on = <Name extends keyof HTMLElementEventMap>(name: Name, listener: (event: HTMLElementEventMap[Name]) => unknown): void =>
    input.addEventListener(name, listener, { signal: ended.signal });
  on("input", () => {
    const { value } = input;
    store((typing ??= { original: shown, own: shown, group: `input ${++lastGroup}` }), () => value);
  });
  // A browser sends its own undo to the field that was last typed in, wherever the focus is.
  on("beforeinput", (event) => event.inputType.startsWith("history") && !input.matches(":focus") && event.preventDefault());
  on("keydown", (event) => {
    if (event.isComposing || (event.key !== "Enter" && event.key !== "Escape")) return;
    if (event.key === "Escape" && typing) {
      event.stopPropagation();
      cancel(typing);
    }
    input.blur();
  });
  on("blur", end);
  const stop = document.on("change", (changes) => {
    if (changes.map((change) => place.follow(change)).includes(true)) queueMicrotask(show);
  });
  show();
  return () => (ended.abort(), stop());
}
