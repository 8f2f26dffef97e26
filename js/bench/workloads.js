// The work of the benchmarks. A workload is a list of edits, and an edit is a list of steps.

let seed = 1;
const random = (below) => (seed = (seed * 48_271) % 2_147_483_647) % below;
const letter = () => "abcdefghilmnoprstu"[random(18)];
const word = () => Array.from({ length: 3 + random(6) }, letter).join("");
const place = (length) => random(length + 1);
const repeat = (count, make) => Array.from({ length: Math.ceil(count) }, (_, at) => make(at));

/** About 100 bytes of JSON. */
const task = (id) => ({ id, title: repeat(3, word).join(" "), done: false, due: 20_270_101 + place(1_130), owner: word(), tags: [word()] });

const splice = (index, removed, inserted) => ({ kind: "splice", index, removed, inserted });
const insert = (index, value) => ({ kind: "insert", index, value });
const remove = (index) => ({ kind: "remove", index });
const set = (key, value) => ({ kind: "set", key, value });

/** A fifth of the keystrokes are backspaces, and the caret jumps after every 30 or so. */
function keystrokes(count) {
  let [length, caret] = [0, 0];
  return repeat(count, () => {
    if (place(29) === 0) caret = place(length);
    const isBackspace = caret > 0 && place(4) === 0;
    length += isBackspace ? -1 : 1;
    return [isBackspace ? splice(--caret, 1, "") : splice(caret++, 0, letter())];
  });
}

/** Each gets the share of its full size. */
export const WORKLOADS = {
  "text, 6,000 characters appended": (share) => repeat(6_000 * share, (at) => [splice(at, 0, letter())]),
  "text, 6,000 words anywhere": (share) => repeat(6_000 * share, (at) => [splice(place(3 * at), 0, word())]),
  "text, 100,000 keystrokes": (share) => keystrokes(100_000 * share),
  "array, 20,000 numbers appended": (share) => repeat(20_000 * share, (at) => [insert(at, place(999_999))]),
  "array, 6,000 numbers anywhere": (share) => repeat(6_000 * share, (at) => [insert(place(at), at)]),
  "object, 50,000 writes to 100 keys": (share) => repeat(50_000 * share, (at) => [set(`key${place(99)}`, at)]),
  "1 MB of records in an array": (share) => repeat(10_000 * share, (at) => [insert(at, task(at))]),
  "1 MB of records in an object": (share) => repeat(10_000 * share, (at) => [set(`task${at}`, task(at))]),
  "2,000 records in one edit": (share) => [repeat(2_000 * share, (at) => insert(at, task(at)))],
  "10,000 records, of which 100 stay": (share) =>
    repeat(10_000 * share, (at) => [insert(place(Math.min(at, 100)), task(at)), ...(at < 100 ? [] : [remove(place(100))])]),
  "8,000 replacements in one edit": (share) => [
    [splice(0, 0, "a red fox ".repeat(Math.ceil(8_000 * share)))],
    repeat(8_000 * share, (at) => splice(10 * at + 2, 3, "old")),
  ],
};
