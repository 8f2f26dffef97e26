/** Typed events. A listener that throws does not keep the others from running, and all get the events in their order. */
export class Emitter<Events> {
  #listeners: { [Name in keyof Events]?: Set<(event: Events[Name]) => void> } = {};
  /** The calls of listeners that are under way. A listener that causes an event adds to them. */
  #calls: (() => void)[] = [];

  /** Adds a listener, and returns the function that removes it. */
  on<Name extends keyof Events>(name: Name, listener: (event: Events[Name]) => void): () => void {
    const all = (this.#listeners[name] ??= new Set());
    all.add(listener);
    return () => void all.delete(listener);
  }

  /** Adds a listener for the next event only, and returns the function that removes it. */
  once<Name extends keyof Events>(name: Name, listener: (event: Events[Name]) => void): () => void {
    const stop = this.on(name, (event) => {
      stop();
      listener(event);
    });
    return stop;
  }

  off<Name extends keyof Events>(name: Name, listener: (event: Events[Name]) => void): void {
    this.#listeners[name]?.delete(listener);
  }

  /** @internal Vue wraps only objects with a built-in tag in a proxy, through which private fields could not be read. */
  get [Symbol.toStringTag](): string {
    return "Dotted";
  }

  protected hasListeners(name: keyof Events): boolean {
    return Boolean(this.#listeners[name]?.size);
  }

  protected emit<Name extends keyof Events>(name: Name, event: Events[Name]): void {
    const all = this.#listeners[name];
    if (!all?.size) return;
    const isNested = this.#calls.length > 0;
    all.forEach((listener) => this.#calls.push(() => all.has(listener) && listener(event)));
    if (isNested) return;
    for (const call of this.#calls) {
      try {
        call();
      } catch (error) {
        queueMicrotask(() => {
          throw error;
        });
      }
    }
    this.#calls = [];
  }
}
