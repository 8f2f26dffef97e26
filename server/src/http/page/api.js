// @ts-check
// Sends requests to the server of this page.

/** A frozen server keeps its connections open, so only a time limit tells it from a slow one. */
const TIMEOUT_MS = 30_000;

/** The server does not respond. */
export class Silence extends Error {}

/** @returns {never} */
function throwSilence() {
  throw new Silence("this node is not responding, though it may have received the request");
}

/**
 * Returns the body of a response. A refusal throws the server's own message.
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<any>}
 */
export async function ask(path, options) {
  const response = await fetch(path, { signal: AbortSignal.timeout(TIMEOUT_MS), ...options }).catch(throwSilence);
  const text = await response.text().catch(throwSilence);
  const isJson = (response.headers.get("content-type") ?? "").includes("json");
  const body = isJson && text ? JSON.parse(text) : text;
  if (!response.ok) throw new Error(body?.message ?? `${response.status} ${text}`);
  return body;
}

/**
 * @param {string} path
 * @param {unknown} body
 */
export function post(path, body) {
  return ask(path, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
}

/** @param {...unknown} words */
export async function command(...words) {
  const { reply } = await post("command", words);
  return reply;
}
