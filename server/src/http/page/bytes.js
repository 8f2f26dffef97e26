// @ts-check
// Converts keys and values between bytes and the text of a field. A byte that the user has not edited stays as it is.

/** @typedef {string | {base64: string}} Bytes The node sends bytes that are not UTF-8 as an object. */
/** @typedef {"plain" | "crlf" | "escaped"} Spelling A field turns each CR into LF, and cannot hold binary data. */

/** @type {Record<string, string>} */
const ESCAPES = { "\\\\": "\\", "\\r": "\r", "\\n": "\n" };

/** @param {string} byte */
const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/**
 * Returns the UTF-8 of a text, with one character for each byte, as `atob` does.
 * @param {string} text
 */
function utf8(text) {
  const CHUNK_BYTES = 8192;
  const bytes = new TextEncoder().encode(text);
  let binary = "";
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) binary += String.fromCharCode(...bytes.subarray(at, at + CHUNK_BYTES));
  return binary;
}

/**
 * Returns the simplest spelling that keeps every byte of the values.
 * @param {Bytes[]} values
 * @returns {Spelling}
 */
export function spellingOf(values) {
  if (values.some((value) => typeof value !== "string")) return "escaped";
  const all = values.join(" ");
  if (!all.includes("\r")) return "plain";
  return /[\r\n]/.test(all.replaceAll("\r\n", "")) ? "escaped" : "crlf";
}

/**
 * @param {Bytes} value
 * @param {Spelling} spelling
 */
export function spell(value, spelling) {
  if (typeof value !== "string") {
    return atob(value.base64).replaceAll("\\", "\\\\").replace(/[^ -~]/g, (byte) => `\\x${hex(byte)}`);
  }
  if (spelling === "escaped") return value.replaceAll("\\", "\\\\").replaceAll("\r", "\\r");
  return value.replaceAll("\r\n", "\n");
}

/** @param {string} escape */
function unescaped(escape) {
  if (escape.length === 4) return String.fromCharCode(parseInt(escape.slice(2), 16));
  if (escape in ESCAPES) return ESCAPES[escape];
  throw new Error("a backslash must begin \\xNN, \\r, \\n or \\\\");
}

/**
 * Returns the bytes that a field's text stands for, with one character for each.
 * @param {string} text
 * @param {Spelling} spelling
 */
export function parse(text, spelling) {
  if (spelling === "escaped") return utf8(text).replace(/\\(x[0-9a-fA-F]{2}|.?)/g, unescaped);
  return utf8(spelling === "crlf" ? text.replaceAll("\n", "\r\n") : text);
}

/**
 * Returns a key as a segment of a path.
 * @param {Bytes} key
 */
export function percentEncoded(key) {
  return typeof key === "string" ? encodeURIComponent(key) : atob(key.base64).replace(/./gs, (byte) => `%${hex(byte)}`);
}
