/** Finds the splices that turn one text into another. */

import { call } from "./engine.js";
import { type Splice, moved } from "./splices.js";

const LOW_SURROGATE = /[\udc00-\udfff]/;
/** An ASCII word, or any other character. Single letters would match by chance, and take longer to compare. */
const TOKEN = /\w+|./gsu;

type Hunk = [oldStart: number, oldEnd: number, newStart: number, newEnd: number];

/** Returns the one splice that turns a text into another. If several do, it ends at `caret` in the new text. */
export function difference(before: string, after: string, caret = 0): Splice {
  let [start, end] = [0, 0];
  const shorter = Math.min(before.length, after.length);
  while (end < Math.min(shorter, after.length - caret) && before[before.length - 1 - end] === after[after.length - 1 - end]) end += 1;
  if (end > 0 && LOW_SURROGATE.test(after[after.length - end]!)) end -= 1;
  while (start < shorter - end && before[start] === after[start]) start += 1;
  if (start > 0 && LOW_SURROGATE.test(before[start] ?? "")) start -= 1;
  return { index: start, removed: before.length - start - end, inserted: after.slice(start, after.length - end) };
}

/** Returns splices that keep the words which both texts have. They go from right to left, so none moves the next. */
export function differences(before: string, after: string): Splice[] {
  const whole = difference(before, after);
  if (whole.removed === 0 || whole.inserted === "") return [whole];
  const oldTokens = before.slice(whole.index, whole.index + whole.removed).match(TOKEN)!;
  const newTokens = whole.inserted.match(TOKEN)!;
  const starts = [whole.index];
  for (const token of oldTokens) starts.push(starts.at(-1)! + token.length);
  return hunks(oldTokens, newTokens).reverse().map(([oldStart, oldEnd, newStart, newEnd]) => {
    const splice = difference(oldTokens.slice(oldStart, oldEnd).join(""), newTokens.slice(newStart, newEnd).join(""));
    return { ...splice, index: starts[oldStart]! + splice.index };
  });
}

/** Like `differences`, but with at most one splice on each side of the caret. An editor would take long to apply thousands. */
export function differencesAround(before: string, after: string, caret: number): Splice[] {
  const whole = difference(before, after);
  if (caret <= whole.index || caret >= whole.index + whole.removed) return [whole];
  const split = differences(before, after).reduce(moved, caret);
  const right = difference(before.slice(caret), after.slice(split));
  return [{ ...right, index: caret + right.index }, difference(before.slice(0, caret), after.slice(0, split))];
}

function hunks(oldTokens: string[], newTokens: string[]): Hunk[] {
  const numbers = new Map([...new Set([...oldTokens, ...newTokens])].map((token, number) => [token, number]));
  const series = [oldTokens, newTokens].map((tokens) => tokens.map((token) => numbers.get(token)));
  return call<Hunk[]>(0, "hunks", JSON.stringify(series)).result;
}
