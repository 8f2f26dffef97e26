// Two users share the example board in Firefox, while one is offline and reloads, and a node is killed.
//
// node test/firefox.js DOTTED PORT

import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import { launch } from "puppeteer-core";

const [dotted, port] = [process.argv[2], Number(process.argv[3])];
const redis = (node, ...words) => spawnSync("redis-cli", ["-p", String(port + node), ...words], { encoding: "utf8" }).stdout;
const errors = [];

async function until(read, expected) {
  for (let tries = 0; tries < 600 && !isDeepStrictEqual(await read(), expected); tries += 1) await setTimeout(100);
  assert.deepEqual(await read(), expected);
}

const textsOf = (page, selector) => page.$$eval(selector, (all) => all.map((it) => it.textContent));
const shows = (page, selector, ...texts) => until(() => textsOf(page, selector), texts);

async function enter(page, selector, text) {
  await (await page.waitForSelector(selector)).type(text);
  await page.keyboard.press("Enter");
}

async function signIn(browser, address, user, role) {
  const page = await (await browser.createBrowserContext()).newPage();
  page.on("pageerror", (error) => errors.push(error.message));
  await page.goto(address);
  await (await page.waitForSelector("[name=role]")).select(role);
  await enter(page, "[name=user]", user);
  await shows(page, "[role=status]", "All changes saved");
  return page;
}

async function shareBoard(browser, address) {
  const [todo, addCard] = ["[aria-label='To do'] .card", "[aria-label='To do'] input"];
  const ann = await signIn(browser, address, "ann", "manager");
  await ann.click("nav .quiet");
  await enter(ann, addCard, "One");
  const bob = await signIn(browser, address, "bob", "member");
  await shows(bob, todo, "One");

  await bob.click("[role=switch]");
  await enter(bob, addCard, "Two");
  await bob.click(todo);
  await (await bob.waitForSelector("[aria-label=Column]")).select("done");
  await shows(bob, "[role=status]", "Saved on this device");
  process.kill(Number(/process_id:(\d+)/.exec(redis(0, "INFO", "server"))[1]), "SIGKILL");
  await bob.reload();
  await until(async () => (await textsOf(bob, "[role=alert]")).some((text) => text.includes("One")), true);
  for (const page of [ann, bob]) await shows(page, todo, "One", "Two");

  await ann.click(todo);
  await (await ann.waitForSelector("aside ::-p-text(Delete card)")).click();
  await shows(bob, todo, "Two");
  await ann.keyboard.down("Control");
  await ann.keyboard.press("z");
  await shows(bob, todo, "One", "Two");
  // Firefox reports each failed connection to the killed node as an error of the page.
  assert.deepEqual(errors.filter((error) => !/connection to .*ws:/.test(error)), []);
}

const data = mkdtempSync(join(tmpdir(), "dotted-"));
const demo = spawn(dotted, ["demo", "--port", String(port), "--data", data], { stdio: "ignore" });
let site, browser;
try {
  await until(() => redis(2, "DOT.LAYOUT", "SHOW").split("serving\n1024").length - 1, 3);
  site = spawn("node", ["examples/board/serve.js", "0", String(port + 1000)], { stdio: ["ignore", "pipe", "inherit"] });
  const [address] = /http:\S+\//.exec(await once(site.stdout, "data"));
  browser = await launch({ browser: "firefox", executablePath: execFileSync("which", ["firefox-esr"], { encoding: "utf8" }).trim() });
  await shareBoard(browser, address);
} finally {
  await browser?.close();
  site?.kill();
  demo.kill();
  await once(demo, "exit");
  // The nodes may still be writing their last files.
  await rm(data, { recursive: true, maxRetries: 10 });
}
