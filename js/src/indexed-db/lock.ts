/** The turns that the tabs of one database take. */

/** A tab that has held the lock for this long may be stalled, and loses it. Its late write then fails. */
const PATIENCE_MS = 1_000;

/** Resolves to the function that releases the lock. */
function acquire(name: string, options: LockOptions): Promise<() => void> {
  return new Promise((resolve, reject) => {
    const hold = (): Promise<void> => new Promise((release) => resolve(release));
    navigator.locks.request(name, options, hold).catch(reject);
  });
}

/** One Web Lock for all documents. The turns that wait run together, so that they share their transactions. */
export class GroupLock {
  #waiting: { key: string; run(): Promise<void>; reject(error: unknown): void }[] = [];
  #isRunning = false;

  constructor(private readonly name: string) {}

  run<T>(key: string, work: () => Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ key, run: () => Promise.resolve().then(work).then(resolve, reject), reject });
      if (!this.#isRunning) void this.#runGroups();
    });
  }

  async #runGroups(): Promise<void> {
    this.#isRunning = true;
    while (this.#waiting.length > 0) {
      try {
        const release = await acquire(this.name, { signal: AbortSignal.timeout(PATIENCE_MS) }).catch(() => acquire(this.name, { steal: true }));
        const running = new Map<string, Promise<void>>();
        for (const turn of this.#waiting.splice(0)) {
          if (running.has(turn.key)) this.#waiting.push(turn);
          else running.set(turn.key, turn.run());
        }
        await Promise.all(running.values());
        release();
      } catch (error) {
        this.#waiting.splice(0).forEach((turn) => turn.reject(error));
      }
    }
    this.#isRunning = false;
  }
}
