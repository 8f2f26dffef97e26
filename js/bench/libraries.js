// One document in each library: a text, an array and an object. Each makes an update for every edit, as an app that syncs would.

async function dotted() {
  const { Client, inMemory } = await import("dotted-client");
  const apply = (draft, step) => {
    if (step.kind === "splice") draft.splice(["text"], step.index, step.removed, step.inserted);
    else if (step.kind === "insert") draft.insert(["array"], step.index, step.value);
    else if (step.kind === "remove") draft.remove(["array", step.index]);
    else draft.set(["object", step.key], step.value);
  };
  return async (saved) => {
    const storage = inMemory();
    const log = await storage.open("bench");
    if (saved) await log.write(saved, true);
    const client = await Client.open({ nodes: ["ws://127.0.0.1:1"], storage, online: false });
    const document = await client.document("bench");
    return {
      edit: (steps) => document.edit((draft) => steps.forEach((step) => apply(draft, step))),
      read: () => document.value,
      save: () => client.close().then(async () => (await log.read(true)).bytes),
    };
  };
}

async function yjs() {
  const Y = await import("yjs");
  const shared = (value) => {
    if (Array.isArray(value)) return Y.Array.from(value);
    return typeof value === "object" ? new Y.Map(Object.entries(value).map(([key, member]) => [key, shared(member)])) : value;
  };
  return (saved) => {
    const [document, updates] = [new Y.Doc(), []];
    const [text, array, object] = [document.getText("text"), document.getArray("array"), document.getMap("object")];
    if (saved) Y.applyUpdate(document, saved);
    document.on("update", (update) => updates.push(update));
    const apply = (step) => {
      if (step.kind === "insert") return array.insert(step.index, [shared(step.value)]);
      if (step.kind === "remove") return array.delete(step.index);
      if (step.kind === "set") return object.set(step.key, shared(step.value));
      text.delete(step.index, step.removed);
      text.insert(step.index, step.inserted);
    };
    return {
      edit: (steps) => document.transact(() => steps.forEach(apply)),
      read: () => document.toJSON(),
      save: () => Y.encodeStateAsUpdate(document),
    };
  };
}

async function loro() {
  const { LoroDoc, LoroList, LoroMap } = await import("loro-crdt");
  const fill = (map, { tags, ...members }) => {
    Object.entries(members).forEach(([key, member]) => map.set(key, member));
    const list = map.setContainer("tags", new LoroList());
    tags.forEach((tag) => list.push(tag));
  };
  return (saved) => {
    const [document, updates] = [saved ? LoroDoc.fromSnapshot(saved) : new LoroDoc(), []];
    const [text, array, object] = [document.getText("text"), document.getMovableList("array"), document.getMap("object")];
    const apply = (step) => {
      const isRecord = typeof step.value === "object";
      if (step.kind === "splice") text.splice(step.index, step.removed, step.inserted);
      else if (step.kind === "remove") array.delete(step.index, 1);
      else if (step.kind === "insert" && isRecord) fill(array.insertContainer(step.index, new LoroMap()), step.value);
      else if (step.kind === "insert") array.insert(step.index, step.value);
      else if (isRecord) fill(object.setContainer(step.key, new LoroMap()), step.value);
      else object.set(step.key, step.value);
    };
    return {
      // The subscription ends if this is collected.
      unsubscribe: document.subscribeLocalUpdates((update) => updates.push(update)),
      edit: (steps) => (steps.forEach(apply), document.commit()),
      read: () => document.toJSON(),
      save: () => document.export({ mode: "snapshot" }),
    };
  };
}

/** Each loads its library, and returns the function that opens a new or a saved document. */
export const LIBRARIES = { dotted, yjs, loro };
