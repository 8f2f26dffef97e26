/** The app that `editors.py` types in: a textarea and CodeMirror, with hooks that are given their client. */

import { defaultKeymap } from "@codemirror/commands";
import { EditorView, keymap } from "@codemirror/view";
import { Client, type Collection, type Document, type Draft, inIndexedDb } from "dotted-client";
import { sharedText } from "dotted-client/codemirror";
import { useCollection, useDocument, useItem, usePresence, useStatus, useTextarea, useValue } from "dotted-client/react";
import { type ReactElement, StrictMode, useEffect, useRef, useState } from "react";
import { createRoot } from "react-dom/client";

interface Note {
  title: string;
  body: string;
}

/** The hash tag keeps the notes in one partition, so that their cursor is small. */
const PREFIX = "note:{team}:";
const FIRST = `${PREFIX}shared`;

const query = new URLSearchParams(location.search);
const name = query.get("user") ?? "guest";
const firstPort = Number(query.get("port") ?? 8001);
const client = await Client.open({
  nodes: [0, 1, 2].map((node) => `ws://127.0.0.1:${firstPort + node}/sync`),
  storage: inIndexedDb(`notes-${name}`),
});

function initial(draft: Draft<Note>): void {
  draft.setText(["title"], "");
  draft.setText(["body"], "");
}

function Body({ note }: { note: Document<Note> }): ReactElement {
  const parent = useRef<HTMLDivElement>(null);
  useEffect(() => {
    const label = EditorView.contentAttributes.of({ "aria-label": "body" });
    const extensions = [sharedText(note, ["body"], { name }), keymap.of(defaultKeymap), EditorView.lineWrapping, label];
    const view = new EditorView({ parent: parent.current!, extensions });
    return () => view.destroy();
  }, [note]);
  return <div className="body" ref={parent} />;
}

function Footer({ note }: { note: Document<Note> }): ReactElement {
  const words = useValue(note, ["body"])?.match(/\S+/g)?.length ?? 0;
  const names = usePresence(note, { name }).map(({ state }) => String((state as { name?: unknown }).name));
  return (
    <footer>
      <span id="peers">{names.length > 0 ? `with ${names.sort().join(", ")}` : "alone"}</span>
      <span>{words} words</span>
    </footer>
  );
}

function Title({ notes, noteKey }: { notes?: Collection<Note>; noteKey: string }): string {
  return String(useItem(notes, noteKey)?.title || "Untitled");
}

function App(): ReactElement {
  const { collection, keys } = useCollection<Note>(client, PREFIX);
  const [chosen, choose] = useState(FIRST);
  const [isOnline, setOnline] = useState(true);
  useEffect(() => client.setOnline(isOnline), [isOnline]);
  const note = useDocument<Note>(client, chosen, { initial });
  const statuses = [useStatus(note), useStatus(collection)];
  const status = statuses.find(({ state }) => state !== "synced") ?? statuses[0]!;
  const title = useTextarea(note, ["title"], { name });
  const remove = (): void => void collection?.delete(chosen).then(() => choose(FIRST));
  return (
    <main>
      <header>
        <b>{name}</b>
        <span role="status" className={status.state}>
          {status.state === "failed" ? status.message : status.state}
        </span>
        <button onClick={() => void collection?.create(initial).then(choose)}>New</button>
        {chosen !== FIRST && <button onClick={remove}>Delete</button>}
        <label>
          <input type="checkbox" role="switch" checked={isOnline} onChange={({ target }) => setOnline(target.checked)} /> online
        </label>
      </header>
      <nav>
        {keys.map((key) => (
          <button key={key} aria-current={key === chosen} onClick={() => choose(key)}>
            <Title notes={collection} noteKey={key} />
          </button>
        ))}
      </nav>
      <textarea ref={title} aria-label="title" placeholder="Title" rows={1} spellCheck={false} />
      {note && <Body note={note} />}
      {note && <Footer note={note} />}
    </main>
  );
}

createRoot(document.getElementById("app")!).render(
  <StrictMode>
    <App />
  </StrictMode>,
);
