/** The arithmetic of splices in a text. */

/** The replacement of a range, in UTF-16 code units. */
export interface Splice {
  index: number;
  removed: number;
  inserted: string;
}

export type Range = [start: number, end: number];

const LOW_SURROGATE = /[\udc00-\udfff]/;
/** The longest context is the most likely to be unique, and the shortest to be unchanged. */
const CONTEXT_RADII = [256, 64, 16, 4, 2];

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

/**
 * Like `difference`, but if the text has changed on both sides of an index, returns a splice for each, the right one first. It finds the
 * index again by the characters around it.
 */
export function differencesAround(before: string, after: string, at: number): Splice[] {
  const whole = difference(before, after);
  const end = whole.index + whole.removed;
  const isInside = whole.index < at && at < end;
  for (const radius of isInside ? CONTEXT_RADII : []) {
    const start = Math.max(whole.index, at - radius);
    const found = whole.inserted.indexOf(before.slice(start, Math.min(end, at + radius)));
    if (found < 0) continue;
    const split = whole.index + found + (at - start);
    const right = difference(before.slice(at), after.slice(split));
    return [{ ...right, index: at + right.index }, difference(before.slice(0, at), after.slice(0, split))];
  }
  return [whole];
}

export function applied(text: string, { index, removed, inserted }: Splice): string {
  return text.slice(0, index) + inserted + text.slice(index + removed);
}

/** Returns an index after a splice. Text that is inserted at the index comes after it. */
export function moved(at: number, { index, removed, inserted }: Splice): number {
  return at <= index ? at : Math.max(at - removed, index) + inserted.length;
}

/** Returns what a splice leaves of a range. */
export function remains([start, end]: Range, { index, removed, inserted }: Splice): Range[] {
  const shift = inserted.length - removed;
  const parts: Range[] = [[start, Math.min(end, index)], [Math.max(start, index + removed) + shift, end + shift]];
  return parts.filter(([from, to]) => from < to);
}

/** Returns the splices that do the work of one after a concurrent one. If both insert at one index, the text that `isFirst` comes first. */
function after(splice: Splice, other: Splice, isFirst: boolean): Splice[] {
  const ranges = remains([splice.index, splice.index + splice.removed], other);
  // From right to left, no removal moves the next.
  const splices = ranges.reverse().map(([start, end]) => ({ index: start, removed: end - start, inserted: "" }));
  const yields = !isFirst && splice.index === other.index;
  const index = yields ? other.index + other.inserted.length : moved(splice.index, other);
  if (splice.inserted) splices.push({ index, removed: 0, inserted: splice.inserted });
  return splices;
}

/** Takes two concurrent series of splices, and returns each as it applies after the other. Both orders give the same text. */
export function transformed(ours: Splice[], theirs: Splice[]): [ours: Splice[], theirs: Splice[]] {
  const [own, ...moreOwn] = ours;
  const [other, ...moreOthers] = theirs;
  if (!own || !other) return [ours, theirs];
  const [ownAfterOther, otherAfterOwn] = [after(own, other, true), after(other, own, false)];
  const [first, othersAfterFirst] = transformed(ownAfterOther, moreOthers);
  const [rest, othersAfterAll] = transformed(moreOwn, [...otherAfterOwn, ...othersAfterFirst]);
  return [[...first, ...rest], othersAfterAll];
}
