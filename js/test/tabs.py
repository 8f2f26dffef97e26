"""Tabs that share a storage are opened, edited, stalled, reloaded and closed at random.

The rules: every edit that was stored, or made while its page was left, reaches the cluster once. No edit waits for a stalled tab.
When a client or a collection says that all is in the cluster, it is. With an odd seed, some edits also set a member that the bucket's
check refuses. Each of those is listed once, and no part of it shows at the node.

python3 test/tabs.py SYNC_URL FIRST_SEED SEEDS
"""

import json
import random
import sys
import urllib.request

from playwright.sync_api import sync_playwright
from support import launch, prepare, serve_package

url, address = sys.argv[1], serve_package()
DOCUMENTS, STEPS = 3, 45

LIBRARY = """#!lua name=tabs
redis.register_function('check_tabs', function(keys, args)
  local refused = {}
  for number, change in ipairs(cjson.decode(args[1]).changes) do
    if string.find(change.path[1], '^not ') then
      table.insert(refused, number)
      table.insert(refused, 'not allowed')
    end
  end
  if #refused > 0 then return refused end
end)"""

OPEN = """async ([url, prefix, online]) => {
    const { Client, inIndexedDb } = await import("/index.js");
    window.client = await Client.open({ nodes: [url], storage: inIndexedDb("app"), online });
    window.all = await client.collection(prefix);
    window.write = (document, token) =>
        document.edit((draft) => {
            draft.add(["count"], 1);
            draft.set([token], true);
            draft.splice(["text"], 0, 0, `${token} `);
            if (token.startsWith("r")) draft.set([`not ${token}`], true);
        });
}"""
EDIT = """async ([key, token, closes]) => {
    const document = await client.document(key);
    const stored = write(document, token);
    const states = [document.saved, all.saved, client.saved];
    await Promise.race([stored, new Promise((_, reject) => setTimeout(() => reject(new Error("the edit waits")), 20_000))]);
    if (closes) await document.close();
    return states;
}"""
EDIT_ON_LEAVE = """async ([key, tokens]) => {
    const document = await client.document(key);
    tokens.forEach((token) => addEventListener("pagehide", () => write(document, token)));
}"""
# The debugger stops the tab just before or after its next read, or before its next write. It has the turn then.
STALL = """async ([key, token, moment]) => {
    const document = await client.document(key);
    const [transaction, commit] = [IDBDatabase.prototype.transaction, IDBTransaction.prototype.commit];
    const restore = () => ((IDBDatabase.prototype.transaction = transaction), (IDBTransaction.prototype.commit = commit));
    IDBDatabase.prototype.transaction = function (stores, mode, options) {
        if (mode === moment) { restore(); debugger; }
        return transaction.call(this, stores, mode, options);
    };
    IDBTransaction.prototype.commit = function () {
        commit.call(this);
        if (moment === "commit") { restore(); debugger; }
    };
    setTimeout(() => (window.stalled = write(document, token)), 50);
}"""


def command(*words):
    endpoint = url.replace("ws", "http").replace("sync", "command")
    request = urllib.request.Request(endpoint, json.dumps(words).encode(), {"content-type": "application/json"})
    with urllib.request.urlopen(request) as response:
        return json.load(response)["reply"]


class Run:
    def __init__(self, browser, seed, is_checked=False):
        self.random, self.context = random.Random(seed), browser.new_context()
        self.prefix = f"tabs:{{{seed}}}:"
        self.written = {f"{self.prefix}{number}": [] for number in range(DOCUMENTS)}
        self.tabs, self.errors, self.log = [], [], [f"seed {seed}"]
        self.is_checked = is_checked
        if is_checked:
            command("DOT.BUCKET", "SET", self.prefix, "FEED", "1h", "CHECK", "check_tabs")
        for key in self.written:
            command("JSON.SET", key, "$", '{"count": 0, "text": ""}')
            command("JSON.TOTEXT", key, "$.text")
        self.open_tab(online=True).evaluate("all.synced()")

    def open_tab(self, page=None, online=None):
        if page is None:
            page = self.context.new_page()
            prepare(page)
            page.on("pageerror", lambda error: self.errors.append(str(error)))
            self.tabs.append(page)
        page.goto(address)
        page.evaluate(OPEN, [url, self.prefix, self.random.random() < 0.3 if online is None else online])
        return page

    def token(self, key):
        number = sum(map(len, self.written.values()))
        token = f"r{number}" if self.is_checked and number % 3 == 0 else f"t{number}"
        self.written[key].append(token)
        self.log.append(f"  {token} in {key}")
        return token

    def key(self):
        return self.random.choice(list(self.written))

    def edit(self, tab, key=None):
        key = key or self.key()
        states = tab.evaluate(EDIT, [key, self.token(key), self.random.random() < 0.4])
        assert states == ["saving"] * 3, states

    def leave(self, tab):
        key = self.key()
        tab.evaluate(EDIT_ON_LEAVE, [key, [self.token(key) for _ in range(self.random.randrange(3))]])
        if self.random.random() < 0.5 or len(self.tabs) == 1:
            self.open_tab(tab)
        else:
            self.tabs.remove(tab)
            with tab.expect_event("close"):
                tab.close(run_before_unload=True)

    def stall(self, tab):
        other = self.random.choice([it for it in self.tabs if it is not tab] or [None]) or self.open_tab()
        key, moment, pauses = self.key(), self.random.choice(["readonly", "commit", "readwrite"]), []
        debugger = self.context.new_cdp_session(tab)
        debugger.on("Debugger.paused", pauses.append)
        debugger.send("Debugger.enable")
        tab.evaluate(STALL, [key, self.token(key), moment])
        while not pauses:
            other.wait_for_timeout(10)
        for _ in range(self.random.randint(1, 3)):
            self.edit(other, key)
        debugger.send("Debugger.resume")
        debugger.detach()
        tab.wait_for_function("window.stalled !== undefined")
        tab.evaluate("stalled.finally(() => (window.stalled = undefined))")

    def check(self, tab):
        tab.evaluate("client.setOnline(true)")
        waiter = self.random.choice(["client", "all"])
        tab.evaluate(f"{waiter}.synced(AbortSignal.timeout(60_000))")
        rejected = tab.evaluate("client.rejected()")
        for key, tokens in self.written.items():
            edits = [{change["path"][0] for change in edit["changes"]} & set(tokens) for edit in rejected if edit["key"] == key]
            # A tab that has edited outside its turn writes those edits again as one, so a refusal can list others too.
            assert all(any(token.startswith("r") for token in edit) for edit in edits), (key, rejected)
            listed = [token for edit in edits for token in edit]
            accepted = sorted(token for token in tokens if token not in listed)
            assert len(accepted) + len(listed) == len(tokens) and all(token.startswith("t") for token in accepted), (key, rejected)
            stored = json.loads(command("JSON.GET", key))
            found = (stored.pop("count"), sorted(stored.pop("text").split()), sorted(stored))
            assert found == (len(accepted), accepted, accepted), (key, found, accepted)
        tab.evaluate("client.setOnline(false)")

    def toggle(self, tab):
        tab.evaluate("online => client.setOnline(online)", self.random.random() < 0.5)

    def add_tab(self, _):
        if len(self.tabs) < 3:
            self.open_tab()

    def play(self):
        actions = [self.edit] * 7 + [self.leave] * 3 + [self.add_tab] * 2 + [self.toggle, self.stall, self.check]
        for action in [*self.random.choices(actions, k=STEPS), self.check]:
            tab = self.random.choice(self.tabs)
            self.log.append(f"{action.__name__} in tab {self.tabs.index(tab)}")
            action(tab)
        assert not self.errors, self.errors
        self.tabs[0].wait_for_function("localStorage.length === 0")
        self.context.close()


def check_conflict_events(run):
    """A tab that stays offline learns of a conflict, and of its end, through the storage."""
    key = next(iter(run.written))
    syncing = run.tabs[0]
    syncing.evaluate("client.setOnline(false)")
    offline = run.open_tab(online=False)
    for tab in run.tabs:
        tab.evaluate("async key => { window.doc = await client.document(key); doc.on('conflicts', all => window.count = all.length); }", key)
    syncing.evaluate("doc.edit(draft => draft.set(['title'], 'mine'))")
    command("JSON.SET", key, "$.title", '"theirs"')
    syncing.evaluate("client.setOnline(true)")
    offline.wait_for_function("window.count === 1")
    syncing.evaluate("doc.edit(draft => draft.set(['title'], 'ours'))")
    offline.wait_for_function("window.count === 0")
    run.context.close()


with sync_playwright() as playwright:
    browser = launch(playwright)
    command("DOT.BUCKET", "SET", "tabs:", "FEED", "1h")
    command("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    check_conflict_events(Run(browser, "conflicts"))
    for seed in range(int(sys.argv[2]), int(sys.argv[2]) + int(sys.argv[3])):
        run = Run(browser, seed, is_checked=seed % 2 == 1)
        try:
            run.play()
        except Exception:
            print("\n".join(run.log), file=sys.stderr)
            raise
