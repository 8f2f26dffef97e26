export { type Change, applyChanges } from "./changes.js";
export { Client, type ClientEvents, type DocumentOptions, type Options } from "./client.js";
export type { Document, DocumentEvents, EditOptions, Initial, Peer, Problem, Status } from "./document.js";
export type { Draft } from "./draft.js";
export { DvvSet } from "./dvv-set.js";
export { type Json, type JsonInput, init } from "./engine.js";
export { inIndexedDb } from "./indexed-db.js";
export type { At, Path, PathOf } from "./paths.js";
export { type Log, type Storage, type Unread, inMemory } from "./storage.js";
