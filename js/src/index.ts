export { Client, type ClientEvents, type Options } from "./client.js";
export type { Change, Document, DocumentEvents, Initial, Peer, Problem, Status } from "./document.js";
export type { Draft, Path } from "./draft.js";
export { DvvSet } from "./dvv-set.js";
export { type Json, type JsonInput, init } from "./engine.js";
export { inIndexedDb } from "./indexed-db.js";
export { type Log, type Storage, type Unread, inMemory } from "./storage.js";
