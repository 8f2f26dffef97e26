"""The packed package works in Next.js with both bundlers, and in Vue.

python3 test/frameworks.py PACKAGE_TGZ next|vue SYNC_URL
"""

import os
import pathlib
import subprocess
import sys
import tempfile

from playwright.sync_api import expect, sync_playwright
from support import NPM_SETTINGS, free_ports, launch, running, wait_for_port

OPEN = 'Client.open({ nodes: ["ws://127.0.0.1:1/sync"], storage: inIndexedDb("app"), online: false })'
NEXT = {
    "app/layout.js": "export default ({ children }) => <html><body>{children}</body></html>;",
    "app/visits/route.js": """import { Client, inMemory } from "dotted-client";

export async function POST() {
  const client = await Client.open({ nodes: [process.env.DOTTED_SYNC], storage: inMemory() });
  const visits = await client.document(crypto.randomUUID());
  await visits.edit((draft) => draft.add(["count"], 1));
  await visits.synced(AbortSignal.timeout(20_000));
  const { value } = visits;
  await client.close();
  return Response.json(value);
}
""",
    "app/page.js": """"use client";
import { Client, inIndexedDb } from "dotted-client";
import { ClientProvider, useDocument, useValue } from "dotted-client/react";

function Votes() {
  const card = useDocument("card");
  return <button disabled={!card} onClick={() => card.edit((draft) => draft.add(["votes"], 1))}>{useValue(card, ["votes"])}</button>;
}
export default () => <ClientProvider client={() => OPEN}><Votes /></ClientProvider>;
""",
}
VUE = {
    "index.html": '<div></div><script type="module" src="/app.js"></script>',
    "app.js": """import { Client, inIndexedDb } from "dotted-client";
import { createApp, h, reactive, ref } from "vue";

const store = reactive({ client: await OPEN });
const card = ref(await store.client.document("card"));
const shown = ref(card.value.snapshot);
card.value.on("change", () => (shown.value = card.value.snapshot));
const onClick = () => card.value.edit((draft) => draft.add(["votes"], 1));
createApp({ render: () => h("button", { onClick }, shown.value?.votes) }).mount("div");
""",
}
files, packages, builds, serve = {
    "next": (NEXT, "next@16 react@19 react-dom@19", ["next build --turbopack", "next build --webpack"], "next start --hostname 127.0.0.1"),
    "vue": (VUE, "vue@3 vite@8", ["vite build"], "vite preview --host 127.0.0.1"),
}[sys.argv[2]]

with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright:
    root = pathlib.Path(folder)
    for name, text in {"package.json": '{"type": "module"}', **files}.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text.replace("OPEN", OPEN))
    options = {"cwd": root, "env": {**os.environ, **NPM_SETTINGS, "NEXT_TELEMETRY_DISABLED": "1", "DOTTED_SYNC": sys.argv[3]}}
    subprocess.run(["npm", "install", *packages.split(), pathlib.Path(sys.argv[1]).resolve()], check=True, **options)
    for build in builds:
        subprocess.run(f"node_modules/.bin/{build}".split(), check=True, **options)
        [port] = free_ports(1)
        with running(f"node_modules/.bin/{serve} --port {port}".split(), stdin=subprocess.PIPE, **options), launch(playwright) as browser:
            wait_for_port(port)
            page = browser.new_page()
            for votes in ("1", "2"):
                page.goto(f"http://127.0.0.1:{port}")
                page.get_by_role("button").click()
                expect(page.get_by_role("button"), build).to_have_text(votes)
            if files is NEXT:
                assert page.request.post(f"http://127.0.0.1:{port}/visits").text() == '{"count":1}', build
