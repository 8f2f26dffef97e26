/** A board that a team edits together, also offline. Start `dotted demo`, and then `npm run example`. */

import { Client, type Saved, inIndexedDb } from "dotted-client";
import { ClientProvider, useClient, useCollection, useItems, useRejected, useSaved } from "dotted-client/react";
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

interface Account {
  user: string;
  role: string;
}

function openClient({ user, role }: Account): Promise<Client> {
  return Client.open({
    nodes: [0, 1, 2].map((node) => `ws://127.0.0.1:${FIRST_PORT + node}/sync`),
    storage: inIndexedDb(`board-${user}`),
    token: async () => (await fetch(`/token?${new URLSearchParams({ user, role })}`)).text(),
  });
}

function SignIn({ onAccount }: { onAccount: (account: Account) => void }): ReactElement {
  const submit = (event: FormEvent<HTMLFormElement>): void => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    onAccount({ user: String(form.get("user")).trim(), role: String(form.get("role")) });
  };
  return (
    <form className="sign-in" onSubmit={submit}>
      <h1>Boards</h1>
      <input name="user" aria-label="Your name" placeholder="Your name" pattern=".*\S.*" maxLength={30} required autoFocus />
      <select name="role" aria-label="Your role">
        <option value="manager">Manager</option>
        <option value="member">Member: cannot mark cards as done</option>
      </select>
      <button className="primary">Sign in</button>
    </form>
  );
}

function Header({ account, onSignOut }: { account: Account; onSignOut: () => void }): ReactElement {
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
      <span>
        <b>{account.user}</b> ({account.role})
      </span>
      <button onClick={() => void client?.erase(discards)}>Sign out</button>
    </header>
  );
}

/** The edits that will never sync: the backend has refused them, or their board was deleted first. */
function Rejections(): ReactElement[] {
  const client = useClient();
  return useRejected(client).map((edit) => (
    <div key={`${edit.key} ${edit.id}`} role="alert" className="rejected">
      <span>
        <b>Not saved.</b> {edit.reason}
      </span>
      <button onClick={() => void client?.dismissRejected(edit)}>Dismiss</button>
      <details>
        <summary>Your change</summary>
        <pre>{JSON.stringify(edit.changes, undefined, 1)}</pre>
      </details>
    </div>
  ));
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
  const [account, setAccount] = useState(() => JSON.parse(localStorage.getItem("account") ?? "null") as Account | null);
  useEffect(() => localStorage.setItem("account", JSON.stringify(account)), [account]);
  if (!account) return <SignIn onAccount={setAccount} />;
  return (
    <ClientProvider key={account.user} client={() => openClient(account)}>
      <Header account={account} onSignOut={() => setAccount(null)} />
      <Rejections />
      <Boards user={account.user} />
    </ClientProvider>
  );
}

void navigator.serviceWorker?.register("/offline.js");
createRoot(document.getElementById("app")!).render(
  <StrictMode>
    <App />
  </StrictMode>,
);
