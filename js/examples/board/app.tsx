/** A board that a team edits together, also offline. Start `dotted demo`, and then `npm run example`. */

import { Client, type Saved, inIndexedDb } from "dotted-client";
import { ClientProvider, useClient, useCollection, useConnection, useItems, useSaved, useStatus } from "dotted-client/react";
import { type FormEvent, type MouseEvent, type ReactElement, StrictMode, useEffect, useState } from "react";
import { createRoot } from "react-dom/client";

import { type Board, PREFIX, newBoard } from "./board.js";
import { BoardView } from "./columns.js";
import { Rejections } from "./rejections.js";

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
  const { error } = useConnection(client);
  const [isOnline, setOnline] = useState(true);
  // Without a node the boards may be out of date, although nothing waits to be saved.
  const isCutOff = error !== undefined && saved === "cluster";
  useEffect(() => client?.setOnline(isOnline), [client, isOnline]);
  // Every tab learns of it, whichever has signed out.
  useEffect(() => client?.on("erased", onSignOut), [client, onSignOut]);
  const discards = ({ size }: Map<string, number>): boolean => confirm(`Boards with changes that are only on this device: ${size}. Discard the changes?`);
  return (
    <header>
      <h1>Boards</h1>
      <span role="status" className={isCutOff ? "device" : saved}>
        {isCutOff ? "No connection" : SAVED[saved]}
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

/** Keeps the key of the open board in the address, so that it outlasts a reload and can be shared. */
function useOpenBoard(): [string | undefined, (key: string | undefined) => void] {
  const read = (): string | undefined => (location.hash ? PREFIX + location.hash.slice(1) : undefined);
  const [key, setKey] = useState(read);
  useEffect(() => history.replaceState(null, "", key ? `#${key.slice(PREFIX.length)}` : location.pathname), [key]);
  useEffect(() => {
    const follow = (): void => setKey(read());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return [key, setKey];
}

function Boards({ user }: { user: string }): ReactElement {
  const { collection } = useCollection<Board>(PREFIX);
  const boards = useItems(collection);
  const { state } = useStatus(collection);
  const titles = boards.map(([key, board]) => ({ key, title: board.title || "Untitled" }));
  titles.sort((one, other) => one.title.localeCompare(other.title));
  const [chosen, choose] = useOpenBoard();
  const current = titles.some(({ key }) => key === chosen) ? chosen : undefined;
  const first = titles[0]?.key;
  useEffect(() => void (chosen === undefined && choose(first)), [chosen, choose, first]);
  // The second click of a double click makes no board.
  const create = ({ detail }: MouseEvent): void => void (detail <= 1 && collection?.create(newBoard).then(choose));
  const remove = (key: string): void => void (confirm("Delete this board for everyone?") && collection?.delete(key).then(() => choose(undefined)));
  const hint = titles.length > 0 || state === "synced" ? "Choose a board, or create one." : "Your team's boards will appear once a server answers.";
  return (
    <>
      <Rejections boards={new Map(boards)} />
      <div className="boards">
        <nav>
          {titles.map(({ key, title }) => (
            <button key={key} aria-current={key === current} onClick={() => choose(key)}>
              {title}
            </button>
          ))}
          <button className="quiet" onClick={create}>
            + New board
          </button>
        </nav>
        {current ? <BoardView key={current} boardKey={current} user={user} onDelete={() => remove(current)} /> : <p className="empty">{hint}</p>}
      </div>
    </>
  );
}

/** Each tab keeps its own account, and a new tab begins with the last one that has signed in. */
function useAccount(): [Account | null, (account: Account | null) => void] {
  const [account, setAccount] = useState(() => JSON.parse(sessionStorage.getItem("account") ?? localStorage.getItem("account") ?? "null") as Account | null);
  useEffect(() => sessionStorage.setItem("account", JSON.stringify(account)), [account]);
  const change = (next: Account | null): void => {
    if (next) localStorage.setItem("account", JSON.stringify(next));
    else if (localStorage.getItem("account") === JSON.stringify(account)) localStorage.removeItem("account");
    setAccount(next);
  };
  return [account, change];
}

function App(): ReactElement {
  const [account, setAccount] = useAccount();
  if (!account) return <SignIn onAccount={setAccount} />;
  return (
    <ClientProvider key={account.user} client={() => openClient(account)}>
      <Header account={account} onSignOut={() => setAccount(null)} />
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
