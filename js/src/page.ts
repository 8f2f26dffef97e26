/** The life cycle of the page. Node and workers have none. */

const page = typeof document === "undefined" ? undefined : document;

/** The functions that are called when the page may never run again. They cannot wait for anything. */
export const onLeave = new Set<() => void>();

let hasLeft = false;

/** Returns whether the page is being closed, replaced or frozen. */
export function isLeaving(): boolean {
  return hasLeft;
}

export function isHidden(): boolean {
  return page?.hidden ?? false;
}

function leave(): void {
  hasLeft = true;
  onLeave.forEach((save) => save());
}

function comeBack(): void {
  hasLeft = false;
}

if (page) {
  // Capturing listeners run before those of the app.
  addEventListener("pagehide", leave, { capture: true });
  addEventListener("pageshow", comeBack, { capture: true });
  page.addEventListener("freeze", leave, { capture: true });
  page.addEventListener("resume", comeBack, { capture: true });
}

/** Like `setInterval`, but it does not keep a Node process alive. Returns the function that stops it. */
export function every(ms: number, work: () => void): () => void {
  const timer = setInterval(work, ms);
  (timer as { unref?(): void }).unref?.();
  return () => clearInterval(timer);
}
