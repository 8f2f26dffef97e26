/** The arithmetic of splices in a text. */

/** The replacement of a range, in UTF-16 code units. */
export interface Splice {
  index: number;
  removed: number;
  inserted: string;
}

export type Range = [start: number, end: number];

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
