/** A board that a team edits together, also offline. Start `dotted demo`, and then `npm run example`. */

import { Client, type Saved, inIndexedDb } from "dotted-client";
import { ClientProvider, useClient, useCollection, useItems, useSaved } from "dotted-client/react";
import { type FormEvent, type ReactElement, StrictMode, useEffect, useState } from "react";
import { createRoot } from "react-dom/client";

import { type Board, PREFIX, newBoard } from "./board.js";
import { BoardView } from "./columns.js";

/** The HTTP port of the first node, from `serve.js`. */
declare const FIRST_PORT: number;

const SAVED: Record<Saved, string> = {
  saving: "Saving…",
  device: "Saved on this device",
  cluster: "All changes saved",
  failed: "Cannot save on this device",
};

function openClient(user: string): Promise<Client> {
  return Client.open({
    nodes: [0, 1, 2].map((node) => `ws://127.0.0.1:${FIRST_PORT + node}/sync`),
    storage: inIndexedDb(`board-${user}`),
    token: async () => (await fetch(`/token?user=${encodeURIComponent(user)}`)).text(),
  });
}

function SignIn({ onUser }: { onUser: (user: string) => void }): ReactElement {
  const submit = (event: FormEvent<HTMLFormElement>): void => {
    event.preventDefault();
    onUser(String(new FormData(event.currentTarget).get("user")).trim());
  };
  return (
    <form className="sign-in" onSubmit={submit}>
      <h1>Boards</h1>
      <input name="user" aria-label="Your name" placeholder="Your name" pattern=".*\S.*" maxLength={30} required autoFocus />
      <button className="primary">Sign in</button>
    </form>
  );
}

function Header({ user, onSignOut }: { user: string; onSignOut: () => void }): ReactElement {
  const client = useClient();
  const saved = useSaved(client) ?? "saving";
  const [isOnline, setOnline] = useState(true);
  useEffect(() => client?.setOnline(isOnline), [client, isOnline]);
  // Every tab learns of it, whichever has signed out.
  useEffect(() => client?.on("erased", onSignOut), [client, onSignOut]);
  const discards = ({ size }: Map<string, number>): boolean => confirm(`Boards with changes that are only on this device: ${size}. Discard the changes?`);
  return (
    <header>
      <h1>Boards</h1>
      <span role="status" className={saved}>
        {SAVED[saved]}
      </span>
      <label>
        <input type="checkbox" role="switch" checked={isOnline} onChange={({ target }) => setOnline(target.checked)} /> Online
      </label>
      <b>{user}</b>
      <button onClick={() => void client?.erase(discards)}>Sign out</button>
    </header>
  );
}

function Boards({ user }: { user: string }): ReactElement {
  const { collection } = useCollection<Board>(PREFIX);
  const titles = useItems(collection).map(([key, board]) => ({ key, title: board.title || "Untitled" }));
  titles.sort((one, other) => one.title.localeCompare(other.title));
  const [chosen, choose] = useState<string>();
  const current = titles.some(({ key }) => key === chosen) ? chosen : undefined;
  const first = titles[0]?.key;
  useEffect(() => choose((chosen) => chosen ?? first), [first]);
  const remove = (key: string): void => void (confirm("Delete this board for everyone?") && collection?.delete(key).then(() => choose(undefined)));
  return (
    <div className="boards">
      <nav>
        {titles.map(({ key, title }) => (
          <button key={key} aria-current={key === current} onClick={() => choose(key)}>
            {title}
          </button>
        ))}
        <button className="quiet" onClick={() => void collection?.create(newBoard).then(choose)}>
          + New board
        </button>
      </nav>
      {current ? <BoardView key={current} boardKey={current} user={user} onDelete={() => remove(current)} /> : <p className="empty">Choose a board, or create one.</p>}
    </div>
  );
}

function App(): ReactElement {
  const [user, setUser] = useState(localStorage.getItem("user"));
  useEffect(() => (user ? localStorage.setItem("user", user) : localStorage.removeItem("user")), [user]);
  if (!user) return <SignIn onUser={setUser} />;
  return (
    <ClientProvider key={user} client={() => openClient(user)}>
      <Header user={user} onSignOut={() => setUser(null)} />
      <Boards user={user} />
    </ClientProvider>
  );
}

void navigator.serviceWorker?.register("/offline.js");
createRoot(document.getElementById("app")!).render(
  <StrictMode>
    <App />
  </StrictMode>,
);
