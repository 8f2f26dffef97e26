/** Reads the words in Yjs updates. The list of rejected edits needs them, also in an app that has not loaded Yjs. */

const [GC, DELETED, JSON_VALUES, BINARY, STRING, EMBED, FORMAT, TYPE, ANY, DOC, SKIP] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10];
/** The flags of an item. */
const [HAS_LEFT, HAS_RIGHT, HAS_KEY, KIND] = [0x80, 0x40, 0x20, 0x1f];
/** The types that have a name. */
const [XML_ELEMENT, XML_HOOK] = [3, 5];
/** The tags of plain values, and the sizes of the numbers among them. */
const [BYTES, ARRAY, OBJECT, TEXT, INTEGER] = [116, 117, 118, 119, 125];
const NUMBER_BYTES: Record<number, number> = { 122: 8, 123: 8, 124: 4 };

/** Reads version 1 of the format of updates. */
class Reader {
  #at = 0;

  constructor(private readonly bytes: string) {}

  take(count: number): string {
    if (this.#at + count > this.bytes.length) throw new RangeError("the update is cut short");
    return this.bytes.slice(this.#at, (this.#at += count));
  }

  number(): number {
    let number = 0;
    for (let factor = 1; ; factor *= 128) {
      const byte = this.take(1).charCodeAt(0);
      number += (byte % 128) * factor;
      if (byte < 128) return number;
    }
  }

  text(): string {
    return new TextDecoder().decode(Uint8Array.from(this.take(this.number()), (byte) => byte.charCodeAt(0)));
  }

  /** Reads a count, and so many parts. Returns the count. */
  each(part: () => unknown): number {
    const count = this.number();
    for (let done = 0; done < count; done += 1) part();
    return count;
  }

  skipValue(): void {
    const tag = this.number();
    if (tag === BYTES || tag === TEXT) this.text();
    else if (tag === ARRAY) this.each(() => this.skipValue());
    else if (tag === OBJECT) this.each(() => (this.text(), this.skipValue()));
    else if (tag === INTEGER) this.number();
    else this.take(NUMBER_BYTES[tag] ?? 0);
  }

  /** Returns the characters of an item, or its length if it has none. An element begins a line. */
  item(): string | number {
    const info = this.take(1).charCodeAt(0);
    const kind = info & KIND;
    if (kind === GC || kind === SKIP) return this.number();
    for (const flag of [HAS_LEFT, HAS_RIGHT]) if (info & flag) this.#skipId();
    if (!(info & (HAS_LEFT | HAS_RIGHT))) {
      if (this.number() === 1) this.text();
      else this.#skipId();
      if (info & HAS_KEY) this.text();
    }
    if (kind === STRING) return this.text();
    if (kind === DELETED) return this.number();
    if (kind === JSON_VALUES) return this.each(() => this.text());
    if (kind === ANY) return this.each(() => this.skipValue());
    if (kind === TYPE) return [XML_ELEMENT, XML_HOOK].includes(this.number()) ? (this.text(), "\n") : 1;
    if (![BINARY, EMBED, FORMAT, DOC].includes(kind)) throw new RangeError("the update has an unknown item");
    this.text();
    if (kind === FORMAT) this.text();
    if (kind === DOC) this.skipValue();
    return 1;
  }

  #skipId(): void {
    this.number();
    this.number();
  }
}

interface Contents {
  /** For each client: its characters, at the indexes of their clocks. */
  characters: Map<number, string[]>;
  deleted: [client: number, clock: number, length: number][];
}

function contentsOf(updates: string[]): Contents {
  const { characters, deleted }: Contents = { characters: new Map(), deleted: [] };
  for (const from of updates.map((update) => new Reader(atob(update)))) {
    from.each(() => {
      const [count, client] = [from.number(), from.number()];
      const own = characters.get(client) ?? [];
      characters.set(client, own);
      for (let done = 0, clock = from.number(); done < count; done += 1) {
        const item = from.item();
        if (typeof item === "number") clock += item;
        else for (const character of item.split("")) own[clock++] = character;
      }
    });
    from.each(() => {
      const client = from.number();
      from.each(() => deleted.push([client, from.number(), from.number()]));
    });
  }
  return { characters, deleted };
}

/** Returns what updates in Base64 insert and `earlier` ones do not, in the order of typing. Returns `undefined` if one is no update. */
export function wordsOf(updates: string[], earlier: string[]): string | undefined {
  try {
    const [{ characters, deleted }, known] = [contentsOf(updates), contentsOf(earlier).characters];
    for (const [client, clock, length] of deleted) characters.get(client)?.fill("", clock, clock + length);
    const isNew = (client: number) => (_: string, clock: number) => known.get(client)?.[clock] === undefined;
    return [...characters].map(([client, own]) => own.filter(isNew(client)).join("")).join("").replace(/\n+/g, "\n").trim();
  } catch {
    return undefined;
  }
}
