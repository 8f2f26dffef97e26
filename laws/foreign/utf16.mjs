// The commands of dotted-laws count code points, and the texts of these libraries count UTF-16 code units.

/** Returns the offset and the length of the code point at an index. */
export function span(text, index) {
  const points = [...text];
  return [points.slice(0, index).join("").length, points[index]?.length];
}
