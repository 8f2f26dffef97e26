import type { Json } from "./engine.js";
import type { Path } from "./paths.js";

/** Edits that were made on this device, and that will never sync. They stay stored until the app dismisses them. */
export interface RejectedEdit {
  /** The key of the document. */
  key: string;
  /** The name by which it is dismissed, among those of its document. */
  id: string;
  /** The backend has refused it, or the app has called `rejectUnsent`. Or the document was deleted before it was uploaded. */
  cause: "refused" | "deleted";
  /** The reason, for people. */
  reason: string;
  changes: RejectedChange[];
}

/** One place of a rejected edit. */
export interface RejectedChange {
  /** The place, as it was on this device. `[]` stands for the whole document. */
  path: Path;
  /** The value that the cluster had there, if that is known and there was one. */
  old?: Json;
  /** The value that this device had there. A removal has none. */
  new?: Json;
}
