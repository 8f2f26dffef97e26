/** A note that several people edit at once. Start `dotted demo`, and then `npm run example`. */

import { defaultKeymap } from "@codemirror/commands";
import { EditorView, keymap } from "@codemirror/view";
import { Client, type Document, type Draft, inIndexedDb } from "dotted-client";
import { sharedText } from "dotted-client/codemirror";
import { useDocument, usePresence, useStatus, useTextarea, useValue } from "dotted-client/react";
import { type ReactElement, StrictMode, useEffect, useRef, useState } from "react";
import { createRoot } from "react-dom/client";

interface Note {
  title: string;
  body: string;
}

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

function App(): ReactElement | null {
  const note = useDocument<Note>(client, "note:shared", { initial });
  const status = useStatus(note);
  const title = useTextarea(note, ["title"], { name });
  const [isOnline, setOnline] = useState(true);
  useEffect(() => client.setOnline(isOnline), [isOnline]);
  if (!note) return null;
  return (
    <main>
      <header>
        <b>{name}</b>
        <span role="status" className={status.state}>
          {status.state === "failed" ? status.message : status.state}
        </span>
        <label>
          <input type="checkbox" role="switch" checked={isOnline} onChange={({ target }) => setOnline(target.checked)} /> online
        </label>
      </header>
      <textarea ref={title} aria-label="title" placeholder="Title" rows={1} spellCheck={false} />
      <Body note={note} />
      <Footer note={note} />
    </main>
  );
}

createRoot(document.getElementById("app")!).render(
  <StrictMode>
    <App />
  </StrictMode>,
);
