// @ts-check
// Sends requests to the server of this page.

/** The server does not respond. */
export class Silence extends Error {}

/**
 * Returns the body of a response. A refusal throws the server's own message.
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<any>}
 */
export async function ask(path, options) {
  const response = await fetch(path, options).catch(() => {
    throw new Silence("this node is not responding");
  });
  const text = await response.text();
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
