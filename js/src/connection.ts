/** The WebSocket to one node after the other, which carries the messages of all documents. */

import { concat } from "./engine.js";

const SUBPROTOCOL = "dotted.v1";
const CONNECT_MS = 5_000;
const TOKEN_MS = 15_000;
/** A node sends a heartbeat every ten seconds. The time doubles whenever it has passed: a large message may take longer. */
const SILENT_MS = 25_000;
const LONGEST_PAUSE_MS = 10_000;
/** The code with which a node closes the connection of a token that it does not accept. */
const UNAUTHORIZED = 4001;
/** The message on the handle 0 with which a node asks for the edits of all documents in their order. */
const UPLOAD_IN_ORDER = 1;

/** Returns the pause after so many failures. It is random, so that the devices of a lost node do not return at once. */
export function pauseMs(failures: number): number {
  return Math.min(100 * 2 ** failures, LONGEST_PAUSE_MS) * (0.5 + Math.random() / 2);
}

/** Returns the claims of a JWT that decide what it allows. A token that cannot be decoded stands for itself. */
function grantOf(token: string): string {
  try {
    const claims = JSON.parse(atob(token.split(".")[1]!.replaceAll("-", "+").replaceAll("_", "/"))) as object;
    return JSON.stringify(Object.entries(claims).filter(([name]) => !["exp", "iat", "nbf", "jti"].includes(name)));
  } catch {
    return token;
  }
}

/** The settings of a connection. */
export interface ConnectionOptions {
  /** The nodes, such as `ws://127.0.0.1:8001/sync`. They are tried in order. */
  nodes: readonly string[];
  /** A token, or a function that is asked for one before each connection, and again while a document is forbidden. */
  token?: string | (() => string | Promise<string>);
  /** The WebSocket class, if it is not the platform's. */
  WebSocket?: new (url: string, protocols: string[]) => WebSocket;
}

/** One subscription of one document. */
export interface Channel {
  send(message: Uint8Array): void;
  /** Sends a last message, and receives no more. */
  close(message: Uint8Array): void;
}

export class Connection {
  #socket?: WebSocket;
  #receivers = new Map<number, (message: Uint8Array) => void>();
  #handles = 0;
  #timer?: ReturnType<typeof setTimeout>;
  /** It grows with each try, so that the events of an earlier one are ignored. */
  #attempt = 0;
  #node = 0;
  #failures = 0;
  #patienceMs = SILENT_MS;
  #beganMs = 0;
  #isWanted = false;
  #token?: string;
  /** The earliest time at which a refused document may ask for a token again. */
  #renewalMs = 0;
  /** The URL of the node, while connected. */
  node?: string;
  /** Whether that node has asked for the edits in their order. */
  isOrdered = false;
  /** The reason for which a node has refused the token, until one answers. */
  refusal?: string;
  #triesSinceRefusal = 0;

  /** `onChange` is called when the connection opens, and when it fails or ends. `onAccepted` is called when a refusal ends. */
  constructor(
    private readonly options: ConnectionOptions,
    private readonly onChange: (error?: Error) => void,
    private readonly onAccepted: () => void,
  ) {
    const other = options.nodes.find((node) => !/^wss?:\/\/./.test(node));
    if (other !== undefined) throw new TypeError(`${JSON.stringify(other)} is not a URL such as ws://127.0.0.1:8001/sync`);
    if (options.nodes.length === 0) throw new TypeError("the options name no node");
  }

  setOnline(isWanted: boolean): void {
    if (isWanted === this.#isWanted) return;
    [this.#isWanted, this.#failures, this.refusal] = [isWanted, 0, undefined];
    globalThis[isWanted ? "addEventListener" : "removeEventListener"]?.("online", this.#onNetwork);
    if (isWanted) void this.#connect();
    else this.#end();
  }

  /** A connection from before a change of the network may be dead, which only its silence would show. */
  readonly #onNetwork = (): void => {
    this.#failures = 0;
    this.#reconnect();
  };

  #reconnect(token?: string): void {
    this.#end();
    // A listener may have gone offline.
    if (this.#isWanted) void this.#connect(token);
  }

  /** Opens a channel, if connected. */
  open(receive: (message: Uint8Array) => void): Channel | undefined {
    if (this.#handles === 0xffff) this.#fail("the connection has used all its handles");
    const [socket, receivers] = [this.#socket, this.#receivers];
    if (!socket || this.node === undefined) return undefined;
    const handle = ++this.#handles;
    const send = (message: Uint8Array): void => {
      if (socket === this.#socket) socket.send(concat([Uint8Array.of(handle & 0xff, handle >> 8), message]));
    };
    receivers.set(handle, receive);
    return { send, close: (message) => void (receivers.delete(handle) && send(message)) };
  }

  /** Goes on to the next node, and returns whether there is one. */
  failOver(why: string): boolean {
    if (this.options.nodes.length > 1 && this.node !== undefined) this.#fail(why);
    return this.options.nodes.length > 1;
  }

  /** Like `renewToken`, after a refusal. Documents share one request. */
  async renewTokenSoon(): Promise<void> {
    if (this.node === undefined || Date.now() < this.#renewalMs) return;
    const askedMs = Date.now();
    this.#renewalMs = askedMs + TOKEN_MS;
    // After a failure the current token still serves the other documents.
    await this.renewToken().catch(() => {});
    this.#renewalMs = askedMs + Math.min(askedMs - this.#beganMs, LONGEST_PAUSE_MS / 2);
  }

  /** Asks for a new token, and connects with it if it allows something else. */
  async renewToken(): Promise<void> {
    if (typeof this.options.token !== "function" || !this.#isWanted) return;
    if (this.node === undefined) return this.#reconnect();
    const attempt = this.#attempt;
    const token = await this.options.token();
    if (attempt === this.#attempt && grantOf(token) !== grantOf(this.#token ?? "")) this.#reconnect(token);
  }

  #after(ms: number, then: () => void): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(then, ms);
  }

  async #connect(renewed?: string): Promise<void> {
    const [attempt, url] = [++this.#attempt, this.options.nodes[this.#node]!];
    const ifCurrent = <Event>(handle: (event: Event) => void) => (event: Event) => void (attempt === this.#attempt && handle(event));
    this.#beganMs = Date.now();
    this.#after(TOKEN_MS, () => this.#fail("no token: the function has not returned"));
    try {
      const token = renewed ?? (typeof this.options.token === "function" ? await this.options.token() : this.options.token);
      if (attempt !== this.#attempt) return;
      this.#token = token;
      this.#socket = new (this.options.WebSocket ?? WebSocket)(url, token ? [SUBPROTOCOL, `bearer.${token.trim()}`] : [SUBPROTOCOL]);
    } catch (error) {
      return ifCurrent(() => this.#fail(String(error)))(null);
    }
    this.#after(CONNECT_MS, () => this.#fail("the node does not answer"));
    this.#socket.binaryType = "arraybuffer";
    this.#socket.onerror = ifCurrent((event) => this.#fail((event as Partial<ErrorEvent>).message ?? "the connection has failed"));
    let hasHeard = false;
    // A token that expires later is followed by a new one, if there is one.
    this.#socket.onclose = ifCurrent(({ code, reason }) => this.#fail(reason || "the connection was closed", code === UNAUTHORIZED && !hasHeard));
    this.#socket.onopen = ifCurrent(() => {
      this.node = url;
      this.#heard();
      this.onChange();
    });
    this.#socket.onmessage = ifCurrent((event) => {
      const bytes = new Uint8Array(event.data as ArrayBuffer);
      const handle = bytes[0]! | (bytes[1]! << 8);
      this.#heard();
      hasHeard = true;
      if (this.refusal !== undefined) {
        this.refusal = undefined;
        this.onAccepted();
      }
      this.isOrdered ||= handle === 0 && bytes[2] === UPLOAD_IN_ORDER;
      if (bytes.length > 2) this.#receivers.get(handle)?.(bytes.subarray(2));
    });
  }

  #heard(): void {
    this.#after(this.#patienceMs, () => {
      this.#patienceMs = Math.min(2 * this.#patienceMs, 8 * SILENT_MS);
      this.#fail("the node is silent");
    });
  }

  #end(error?: Error): void {
    this.#attempt += 1;
    clearTimeout(this.#timer);
    this.#socket?.close();
    [this.#socket, this.node, this.#receivers, this.#handles] = [undefined, undefined, new Map(), 0];
    this.isOrdered = false;
    if (error) this.#after(pauseMs(Math.floor(this.#failures / this.options.nodes.length)), () => void this.#connect());
    this.onChange(error);
  }

  #fail(why: string, isRefusal = false): void {
    // Another node that is down does not make the token any better, so only a whole round without a refusal ends one.
    this.#triesSinceRefusal = isRefusal ? 0 : this.#triesSinceRefusal + 1;
    if (isRefusal) this.refusal = why;
    else if (this.#triesSinceRefusal >= this.options.nodes.length) this.refusal = undefined;
    const error = new Error(`${this.options.nodes[this.#node]}: ${why}`);
    this.#node = (this.#node + 1) % this.options.nodes.length;
    this.#failures = Date.now() - this.#beganMs > LONGEST_PAUSE_MS ? 0 : this.#failures + 1;
    this.#end(error);
  }
}
