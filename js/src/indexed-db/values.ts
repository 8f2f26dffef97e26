/** Reads the values of summaries ahead, because an app that asks for one usually asks for all. */

import { inTurn } from "../storage.js";
import type { Database, StoredSummary } from "./database.js";

const FIRST_PAGE = 4;
const LARGEST_PAGE = 1_024;
/** The time for which values are kept after the last page was read. */
const KEEP_MS = 1_000;

export class Values {
  readonly #order = inTurn();
  #known = new Map<string, string | undefined>();
  #pageSize = FIRST_PAGE;
  #timer?: ReturnType<typeof setTimeout>;

  constructor(private readonly database: Database) {}

  get(key: string): Promise<string | undefined> {
    return this.#order(async () => (this.#known.has(key) ? this.#known : await this.#readFrom(key)).get(key));
  }

  forget(): void {
    if (this.#known.size > 0 || this.#pageSize > FIRST_PAGE) [this.#known, this.#pageSize] = [new Map(), FIRST_PAGE];
  }

  async #readFrom(key: string): Promise<Map<string, string | undefined>> {
    const [known, size] = [this.#known, this.#pageSize];
    this.#pageSize = Math.min(4 * size, LARGEST_PAGE);
    const page = await this.database.read(({ summaries }) => {
      const request = summaries.getAll(IDBKeyRange.lowerBound([key]), size);
      return () => request.result as StoredSummary[];
    });
    // The next page may have a later summary of the last key.
    const cut = page.length === size ? page.at(-1)!.key : undefined;
    page.forEach((summary) => summary.key !== cut && known.set(summary.key, summary.json));
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.forget(), KEEP_MS);
    return known;
  }
}
