/** The part of an editor binding that is the same for every editor. */

import { type Change, valueAt } from "./changes.js";
import { differences, differencesAround } from "./differences.js";
import type { Document, Peer } from "./document.js";
import type { Draft } from "./draft.js";
import type { Json } from "./engine.js";
import type { AnyPath } from "./paths.js";
import { Place } from "./place.js";
import { type Splice, applied, transformed } from "./splices.js";

export interface BindingOptions {
  /** The label of this user's caret for the others. The default is the subject of the token. */
  name?: string;
  /** Called when an edit fails, after which the editor shows an open document again. The default is `console.error`. */
  onError?: (error: unknown) => void;
  /** @internal Whether the path is to be taken as it is given, and not to follow its record, for now. */
  isLiteral?: () => boolean;
}

/** Another user's selection. */
export interface Caret {
  anchor: number;
  head: number;
  name: string;
  color: string;
}

export interface Editor {
  text(): string;
  /** Applies a change of the document. The caret goes to its end if it `isUndo`. */
  splice(splice: Splice, isUndo: boolean): void;
  selection(): { anchor: number; head: number };
  showCarets(carets: Caret[]): void;
}

/** The least time between two updates of this user's caret, and of the others'. */
const PRESENCE_MS = 80;
const CARETS_MS = 16;

/** Sets some members of a document's presence, and keeps the others. A member that is `undefined` is removed. */
export function mergePresence(document: Document, members: object): Promise<void> {
  const { presence } = document;
  const merged = { ...(typeof presence === "object" ? presence : {}), ...members };
  return document.setPresence(Object.values(merged).some((member) => member !== undefined) ? merged : null);
}

/** Returns the element that shows a caret with its label. It takes no room in the text. */
export function caretElement({ name, color }: Caret): HTMLElement {
  const [caret, label] = [document.createElement("span"), document.createElement("span")];
  caret.className = "dotted-caret";
  caret.ariaHidden = "true";
  caret.style.cssText = `position:relative;margin:0 -1px;border-left:2px solid ${color};pointer-events:none`;
  label.style.cssText = `position:absolute;left:-2px;bottom:100%;padding:0 3px;border-radius:3px 3px 3px 0;font:10px/1.2 sans-serif;
    white-space:nowrap;user-select:none;color:white;background:${color}`;
  label.textContent = name;
  caret.append(label);
  return caret;
}

/** Returns the background of a selection. */
export function tint({ color }: Caret): string {
  return `color-mix(in srgb, ${color} 25%, transparent)`;
}

/** An edit that the editor shows, and that the document has not made yet. */
interface Pending {
  splices: Splice[];
}

let lastGroup = 0;

/** Keeps an editor and a text equal, and exchanges carets through the member `caret` of the presence. */
export class Binding {
  readonly #stops: (() => void)[];
  readonly #place: Place;
  readonly #timers = new Map<string, ReturnType<typeof setTimeout>>();
  /** What this binding is doing while it gets a change. */
  #doing?: "edit" | "undo";
  /** Whether the editor waits to be compared with the whole text. */
  #isStale = false;
  #isClosed = false;
  /** The edits that wait, in their order, while the document loads again or makes an earlier change. */
  readonly #pending: Pending[] = [];
  /** While there are any: the editor's text without them. */
  #base = "";
  /** The undo group, whether it inserts, and the index at which a keystroke continues it. */
  #group = { name: "", inserts: true, index: -1 };

  constructor(
    private readonly document: Document,
    path: AnyPath,
    private readonly editor: Editor,
    private readonly options: BindingOptions,
  ) {
    this.#place = new Place(document, path);
    this.#stops = [
      document.on("change", (changes) => changes.forEach((change) => this.#follow(change))),
      document.on("peers", () => this.#showCarets()),
    ];
    this.refresh();
  }

  /** Makes the edit that the editor already shows. The splices apply in order. An input method's later steps `join` its first. */
  edit(splices: Splice[], joins = false): void {
    const [first] = splices;
    if (!first) return;
    const inserts = first.inserted !== "";
    const ends = inserts ? [first.index] : [first.index, first.index + first.removed];
    const isKeystroke = splices.length === 1 && [...first.inserted.slice(0, 3)].length <= 1;
    const continues = isKeystroke && inserts === this.#group.inserts && ends.includes(this.#group.index);
    const name = continues || joins ? this.#group.name : `binding ${++lastGroup}`;
    this.#group = { name, inserts, index: isKeystroke ? first.index + first.inserted.length : -1 };
    this.#submit(splices, name);
    this.#whileOpen(() => this.#place.noteText());
    this.#showCarets();
  }

  #submit(splices: Splice[], group: string): void {
    const edit: Pending = { splices };
    let hasRun = false;
    const change = (draft: Draft): void => {
      hasRun = true;
      if (this.#pending.includes(edit)) this.#compare();
      this.#endWait(edit);
      const { path } = this.#place;
      if (!path) throw new Error("the record of this text is gone");
      edit.splices.forEach((it) => draft.splice(path, it.index, it.removed, it.inserted));
    };
    const options = { group, scope: this.#place.name, origin: this, hasFreshIndexes: true };
    this.#as("edit", () => this.document.edit(change, options).finally(() => this.#endWait(edit)));
    if (hasRun || this.document.isClosed) return;
    if (this.#pending.length === 0) this.#base = this.#text();
    this.#pending.push(edit);
  }

  /** Counts a pending edit as made. If it has failed, the comparison takes it out of the editor. */
  #endWait(edit: Pending): void {
    const ended = this.#pending.splice(0, this.#pending.indexOf(edit) + 1);
    if (ended.length === 0) return;
    this.#base = ended.flatMap(({ splices }) => splices).reduce(applied, this.#base);
    this.refresh();
  }

  revert(operation: "undo" | "redo"): void {
    this.#as("undo", () => this.document[operation]({ scope: this.#place.name }));
  }

  /** Shows the editor's selection to the others. */
  select(): void {
    this.#soon("presence", PRESENCE_MS, () => {
      const { anchor, head } = this.editor.selection();
      const { path, named } = this.#place;
      const cursors = path && { anchor: this.document.cursor(path, anchor), head: this.document.cursor(path, head) };
      // A presence that does not fit is no reason to stop typing.
      mergePresence(this.document, { caret: { path: named, name: this.options.name, ...cursors } }).catch(() => {});
    });
  }

  /** Makes the editor show the text, once all changes that are under way have been announced. */
  refresh(): void {
    if (this.#isStale) return;
    this.#isStale = true;
    queueMicrotask(() => {
      this.#isStale = false;
      this.#whileOpen(() => {
        this.#compare();
        this.#showCarets();
      });
    });
  }

  #text(): string {
    const text = this.#place.path && this.document.get(this.#place.path);
    return typeof text === "string" ? text : "";
  }

  /** Finds the text again, and gives the editor what differs. */
  #compare(): void {
    const hasPending = this.#pending.length > 0;
    // Pending edits belong to the record in which they were typed.
    if (!hasPending && this.options.isLiteral?.()) this.#place.reset();
    else this.#place.find();
    const text = this.#text();
    const splices = hasPending ? differences(this.#base, text) : differencesAround(this.editor.text(), text, this.editor.selection().head);
    for (const splice of splices) {
      if (splice.removed > 0 || splice.inserted) this.#show(splice, false);
    }
  }

  /** Applies a change of the document to the editor, around the pending edits. */
  #show(splice: Splice, isUndo: boolean): void {
    if (this.#pending.length > 0) this.#base = applied(this.#base, splice);
    let forEditor = [splice];
    for (const edit of this.#pending) [edit.splices, forEditor] = transformed(edit.splices, forEditor);
    if (!this.#isClosed) forEditor.forEach((it) => this.editor.splice(it, isUndo));
  }

  close(): void {
    this.#isClosed = true;
    this.#stops.forEach((stop) => stop());
    this.#timers.forEach((timer) => clearTimeout(timer));
    this.hideCaret();
  }

  /** Stops showing this editor's caret to the others. */
  hideCaret(): void {
    clearTimeout(this.#timers.get("presence"));
    this.#timers.delete("presence");
    if (this.#isHere(this.document.presence)) mergePresence(this.document, { caret: undefined }).catch(() => {});
  }

  #as(doing: "edit" | "undo", change: () => Promise<unknown>): void {
    this.#doing = doing;
    change().catch((error: unknown) => (this.refresh(), (this.options.onError ?? console.error)(error)));
    this.#doing = undefined;
  }

  #follow(change: Change): void {
    if (change.kind !== "text") return void (this.#place.follow(change) && this.refresh());
    const [{ path }, isOwn] = [this.#place, change.origin === this];
    if (path?.length !== change.path.length || !change.path.every((key, depth) => key === path[depth])) return;
    if (isOwn && this.#doing !== "edit") return this.refresh();
    if (isOwn || this.#isStale) return;
    const splice = { index: change.index, removed: change.removed.length, inserted: change.inserted };
    if (splice.index < this.#group.index) this.#group.index += splice.inserted.length - splice.removed;
    this.#show(splice, this.#doing === "undo");
    this.#showCarets();
  }

  #whileOpen(work: () => void): void {
    if (!this.#isClosed && !this.document.isClosed) work();
  }

  #soon(name: string, delayMs: number, work: () => void): void {
    if (!this.#timers.has(name)) this.#timers.set(name, setTimeout(() => (this.#timers.delete(name), this.#whileOpen(work)), delayMs));
  }

  #isHere(presence: Json): boolean {
    return JSON.stringify(valueAt(presence, ["caret", "path"])) === JSON.stringify(this.#place.named);
  }

  #showCarets(): void {
    this.#soon("carets", CARETS_MS, () => this.editor.showCarets(this.document.peers.flatMap((peer) => this.#caretOf(peer) ?? [])));
  }

  /** A peer's presence can be anything. */
  #caretOf({ id, user, state }: Peer): Caret | undefined {
    const [anchor, head] = ["anchor", "head"].map((end) => {
      try {
        const { path } = this.#place;
        return path && this.#isHere(state) ? this.document.indexOf(path, valueAt(state, ["caret", end]) as string) : undefined;
      } catch {
        return undefined;
      }
    });
    if (head === undefined) return undefined;
    const label = valueAt(state, ["caret", "name"]);
    const name = (typeof label === "string" ? label : user).slice(0, 40);
    const hue = [...(name || id)].reduce((hash, character) => (hash * 31 + character.charCodeAt(0)) % 360, 0);
    return { anchor: anchor ?? head, head, name, color: `hsl(${hue} 70% 38%)` };
  }
}
