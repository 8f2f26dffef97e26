/** The bindings for a textarea and an input. */

import { Binding, type BindingOptions, type Caret, type Editor, caretElement, tint } from "./binding.js";
import { difference } from "./differences.js";
import type { Document } from "./document.js";
import type { Path, PathOf, PathTo } from "./paths.js";
import { type Range, type Splice, applied, moved, remains } from "./splices.js";

export type { BindingOptions } from "./binding.js";
export { type InputOptions, bindInput } from "./input.js";

/** The properties that decide where a character appears. */
const LAYOUT = /^(font|padding|letter-spacing|word-|line-height|text-(align|indent|transform|wrap)|tab-size|white-space|overflow-wrap|direction)/;

/** A textarea would drop a carriage return, so it shows a symbol of the same length. */
function shown(text: string): string {
  return text.replaceAll("\r", "␍");
}

/** Draws carets on a transparent copy of the text that lies over the textarea. */
class Overlay {
  readonly #element = document.createElement("div");
  #carets: Caret[] = [];

  constructor(private readonly area: HTMLTextAreaElement) {
    this.#element.ariaHidden = "true";
  }

  show(carets: Caret[] = this.#carets): void {
    const [{ area }, element] = [this, this.#element];
    this.#carets = carets;
    if (carets.length === 0) return element.remove();
    const style = getComputedStyle(area);
    element.style.cssText = `position:absolute;box-sizing:border-box;overflow:hidden;pointer-events:none;color:transparent;
      left:${area.offsetLeft + area.clientLeft}px;top:${area.offsetTop + area.clientTop}px;width:${area.clientWidth}px;height:${area.clientHeight}px`;
    for (const name of Array.from(style)) if (LAYOUT.test(name)) element.style.setProperty(name, style.getPropertyValue(name));
    const ends = [...new Set([0, ...carets.flatMap(({ anchor, head }) => [anchor, head])])].sort((one, other) => one - other);
    const parts = ends.flatMap((start, at) => {
      const part = document.createElement("span");
      const selecting = carets.find(({ anchor, head }) => anchor <= start !== head <= start);
      part.textContent = at + 1 < ends.length ? area.value.slice(start, ends[at + 1]) : `${area.value.slice(start)}\u200b`;
      if (selecting) part.style.background = tint(selecting);
      return [...carets.filter(({ head }) => head === start).map(caretElement), part];
    });
    element.replaceChildren(...parts);
    area.after(element);
    this.scroll();
  }

  scroll(): void {
    this.#element.scrollTo(this.area.scrollLeft, this.area.scrollTop);
  }
}

class Textarea implements Editor {
  /** The document's text, as far as its changes have been announced. */
  #text: string;
  /** While an input method composes: the text when it began, and the changes since. Applying them would end it. */
  #held?: { text: string; splices: Splice[] };
  readonly overlay: Overlay;

  constructor(private readonly area: HTMLTextAreaElement) {
    this.#text = area.value;
    this.overlay = new Overlay(area);
  }

  text(): string {
    return this.#text;
  }

  selection(): { anchor: number; head: number } {
    const { selectionStart: start, selectionEnd: end, selectionDirection } = this.area;
    return selectionDirection === "backward" ? { anchor: end, head: start } : { anchor: start, head: end };
  }

  splice(splice: Splice, isUndo: boolean): void {
    this.#text = applied(this.#text, splice);
    if (this.#held) return void this.#held.splices.push(splice);
    const { area } = this;
    const { selectionStart, selectionEnd, selectionDirection, scrollTop } = area;
    area.setRangeText(shown(splice.inserted), splice.index, splice.index + splice.removed, "end");
    const [left, caret] = [remains([selectionStart, selectionEnd], splice), moved(selectionStart, splice)];
    if (!isUndo) area.setSelectionRange(left[0]?.[0] ?? caret, left.at(-1)?.[1] ?? caret, selectionDirection);
    area.scrollTop = scrollTop;
  }

  showCarets(carets: Caret[]): void {
    if (!this.#held) this.overlay.show(carets);
  }

  /** Shows the text again after a script or a form's reset has changed the value, which is no edit. */
  restore(): void {
    if (!this.#held && this.area.value !== shown(this.#text)) this.area.value = shown(this.#text);
  }

  beginComposition(): void {
    this.restore();
    this.#held = { text: this.#text, splices: [] };
  }

  /** Returns what the user has changed. */
  takeInput(isComposed: boolean): Splice[] {
    const { area } = this;
    if (this.#held && !isComposed) return [];
    const { text, splices } = this.#held ?? { text: this.#text, splices: [] };
    const typed = difference(shown(text), area.value, area.selectionEnd);
    const replaced: Range[] = typed.removed > 0 ? [[typed.index, typed.index + typed.removed]] : [];
    const ranges = splices.reduce((all, splice) => all.flatMap((range) => remains(range, splice)), replaced);
    const caret = ranges[0]?.[0] ?? splices.reduce(moved, typed.index);
    const edits = ranges.reverse().map(([start, end]) => ({ index: start, removed: end - start, inserted: "" }));
    if (typed.inserted) edits.push({ index: caret, removed: edits.pop()?.removed ?? 0, inserted: typed.inserted.replaceAll("␍", "\r") });
    [this.#text, this.#held] = [edits.reduce(applied, this.#text), undefined];
    if (splices.length > 0) {
      this.restore();
      area.setSelectionRange(caret + typed.inserted.length, caret + typed.inserted.length);
    }
    return edits;
  }
}

/** Makes a textarea show and edit a text, with the carets of other users. Returns the function that ends this. */
export function bindTextarea<T, const P extends PathOf<T>>(
  document: Document<T>,
  path: PathTo<T, P, string>,
  area: HTMLTextAreaElement,
  options: BindingOptions = {},
): () => void {
  const editor = new Textarea(area);
  const binding = new Binding(document as unknown as Document, path as Path, editor, options);
  const [ended, resizes] = [new AbortController(), new ResizeObserver(() => editor.overlay.show())];
  const on = <Name extends keyof HTMLElementEventMap>(name: Name, listener: (event: HTMLElementEventMap[Name]) => unknown): void =>
    area.addEventListener(name, listener, { signal: ended.signal });
  const revert = (event: Event, isUndo: boolean): void => {
    event.preventDefault();
    // A browser sends its own undo to the field that was last typed in, wherever the focus is.
    if (!area.readOnly && area.matches(":focus")) binding.revert(isUndo ? "undo" : "redo");
  };
  on("input", () => binding.edit(editor.takeInput(false)));
  on("compositionstart", () => editor.beginComposition());
  on("compositionend", () => binding.edit(editor.takeInput(true)));
  on("beforeinput", (event) => (event.inputType.startsWith("history") ? revert(event, event.inputType === "historyUndo") : editor.restore()));
  area.form?.addEventListener("reset", () => setTimeout(() => ended.signal.aborted || editor.restore()), { signal: ended.signal });
  on("keydown", (event) => {
    const key = (event.ctrlKey || event.metaKey) && !event.altKey && !event.isComposing && event.key.toLowerCase();
    if (key === "z" || key === "y") revert(event, key === "z" && !event.shiftKey);
  });
  for (const name of ["focus", "input", "keyup", "pointerup", "select", "selectionchange"] as const) {
    on(name, () => area.matches(":focus") && binding.select());
  }
  on("blur", () => options.isLiteral && binding.refresh());
  // The caret stays while the user is in another window.
  on("blur", (event) => event.relatedTarget && binding.hideCaret());
  on("scroll", () => editor.overlay.scroll());
  resizes.observe(area);
  return () => (ended.abort(), resizes.disconnect(), binding.close(), editor.overlay.show([]));
}
