/** The binding for CodeMirror 6. */

import { Annotation, EditorState, type Extension, Prec, StateEffect, StateField, Transaction } from "@codemirror/state";
import { Decoration, type DecorationSet, EditorView, ViewPlugin, type ViewUpdate, WidgetType, keymap } from "@codemirror/view";

import { Binding, type BindingOptions, type Caret, type Editor, caretElement, tint } from "./binding.js";
import type { Document } from "./document.js";
import type { Path, PathOf, PathTo } from "./paths.js";
import type { Splice } from "./splices.js";

export type { BindingOptions } from "./binding.js";

/** Marks the transactions that the document already has. */
const fromDocument = Annotation.define<true>();
const setCarets = StateEffect.define<Caret[]>();

class CaretWidget extends WidgetType {
  constructor(private readonly caret: Caret) {
    super();
  }

  override eq({ caret }: CaretWidget): boolean {
    return caret.name === this.caret.name && caret.color === this.caret.color;
  }

  override toDOM(): HTMLElement {
    return caretElement(this.caret);
  }
}

function decorate(carets: Caret[], length: number): DecorationSet {
  const ranges = carets.flatMap((caret) => {
    const [from, to] = [Math.min(caret.anchor, caret.head), Math.max(caret.anchor, caret.head)];
    if (to > length) return [];
    const selection = Decoration.mark({ attributes: { style: `background:${tint(caret)}` } });
    return [Decoration.widget({ widget: new CaretWidget(caret), side: 1 }).range(caret.head), ...(from < to ? [selection.range(from, to)] : [])];
  });
  return Decoration.set(ranges, true);
}

const carets = StateField.define<DecorationSet>({
  create: () => Decoration.none,
  update(shown, { effects, changes, newDoc }) {
    const latest = effects.findLast((effect) => effect.is(setCarets));
    return latest ? decorate(latest.value, newDoc.length) : shown.map(changes);
  },
  provide: (field) => EditorView.decorations.from(field),
});

function editorOf(view: EditorView): Editor {
  return {
    text: () => view.state.doc.toString(),
    selection: () => view.state.selection.main,
    splice: ({ index, removed, inserted }, isUndo) =>
      view.dispatch({
        changes: { from: index, to: index + removed, insert: inserted },
        selection: isUndo ? { anchor: index + inserted.length } : undefined,
        scrollIntoView: isUndo,
        annotations: [fromDocument.of(true), Transaction.addToHistory.of(false), Transaction.remote.of(!isUndo)],
        filter: false,
      }),
    showCarets: (all) => (all.length > 0 || view.state.field(carets).size > 0) && view.dispatch({ effects: setCarets.of(all) }),
  };
}

function send(binding: Binding, update: ViewUpdate): void {
  const own = update.transactions.filter((transaction) => !transaction.annotation(fromDocument));
  const splices: Splice[] = [];
  for (const { changes } of own) {
    changes.iterChanges((from, to, index, _, inserted) => splices.push({ index, removed: to - from, inserted: inserted.toString() }));
  }
  binding.edit(splices, own.every((it) => it.isUserEvent("input.type.compose") && !it.isUserEvent("input.type.compose.start")));
  if (update.view.hasFocus && (update.focusChanged || update.selectionSet || splices.length > 0)) binding.select();
}

/**
 * Returns the extension that makes an editor show and edit a text, with the carets of other users. It has its own undo
 * and redo, so leave CodeMirror's `history` out.
 */
export function sharedText<T, const P extends PathOf<T>>(document: Document<T>, path: PathTo<T, P, string>, options: BindingOptions = {}): Extension {
  const plugin = ViewPlugin.define((view) => {
    const binding = new Binding(document as unknown as Document, path as Path, editorOf(view), options);
    return { binding, destroy: () => binding.close() };
  });
  const revert = (operation: "undo" | "redo") => (view: EditorView) => (view.state.readOnly || view.plugin(plugin)?.binding.revert(operation), true);
  const keys = { "Mod-z": revert("undo"), "Mod-Shift-z": revert("redo"), "Mod-y": revert("redo") };
  return Prec.highest([
    plugin,
    carets,
    // The editor must count a carriage return as the document does.
    EditorState.lineSeparator.of("\n"),
    EditorView.clipboardInputFilter.of((text) => text.replace(/\r\n?/g, "\n")),
    EditorView.updateListener.of((update) => {
      const binding = update.view.plugin(plugin)?.binding;
      if (binding) send(binding, update);
    }),
    keymap.of(Object.entries(keys).map(([key, run]) => ({ key, run, preventDefault: true }))),
    EditorView.domEventHandlers({
      beforeinput: ({ inputType }, view) => inputType.startsWith("history") && (!view.hasFocus || revert(inputType === "historyUndo" ? "undo" : "redo")(view)),
    }),
  ]);
}
