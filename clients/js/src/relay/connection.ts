/** One WebSocket or libp2p stream to one node: its handshake, the answers to its requests, and its heartbeat. */

import { redact } from "../admission/jwt.js";
import { relayError, WaystationError } from "../errors.js";
import { type Timer } from "../time.js";
import type { CaughtUp } from "../types.js";
import { Heartbeat } from "./heartbeat.js";
import { Intake } from "./intake.js";
import type { Parts } from "./parts.js";
import { encodeRequest, parseIncoming } from "./protocol.js";
import type { Answer, Delivery, Incoming, Limits, Offer } from "./protocol.js";
import { destroySocket, type Socket } from "./socket.js";
import type { Watchdog } from "./watchdog.js";

const SERVICE_RESTART = 1012;
const UNAUTHORIZED = 4401;
/** These refusals of admission share their close codes with other causes. */
const NOT_ADMITTED_NOW = ["keys_unavailable", "admission_unavailable", "subject_rate", "subject_connections"];
/** Uploads stay far below this. A node that delivers and never reads would let acknowledgments pile up. */
const MAX_UNSENT_BYTES = 16 * 1024 * 1024;
/** So many bytes cross even a slow link well within the timeout. */
export const NEGLIGIBLE_BYTES = 16 * 1024;

export interface ConnectionEvents {
  connected(connection: Connection, limits: Limits): void;
  /** The later events wait for the promise. */
  delivered(delivery: Delivery): Promise<void> | void;
  caughtUp(result: CaughtUp): void;
  /** Is called once. */
  ended(error: WaystationError): void;
}

interface Request {
  id: string;
  bytes: number;
  followsLarger: boolean;
  /** The id of each answer that is due. A multicast gets one for each copy, unless it is refused as a whole. */
  expected: string[];
  answers: Answer[];
  resolve(answers: Answer[]): void;
}

export class Connection {
  /** Is empty until the handshake is done. */
  offer: Offer = {};
  /** Names the store that takes this connection's blobs. It is the same at all nodes that write to one store. */
  store = "";
  /** Whether a part of a file has passed, in either direction. */
  hasProgressed = false;
  /** Whether the connection carries attachments, so that a quick answer says nothing about the next request. */
  isForChunks = false;
  readonly #socket: Socket;
  readonly #requests: Request[] = [];
  #phase: "handshake" | "backlog" | "live" | "ended" = "handshake";
  #timer: Timer;
  #heartbeat?: Heartbeat;
  #nextId = 0;
  #hasResponded = false;
  #hasCarriedChunk = false;
  #largestBytes = NEGLIGIBLE_BYTES;
  #bytesRead = 0;
  #caughtUp?: PromiseWithResolvers<CaughtUp>;
  #lastCatchUp = Promise.resolve<CaughtUp>({ complete: false });

  constructor(
    readonly url: string,
    socket: Socket,
    private readonly handshake: (challenge?: string) => object,
    private readonly watchdog: Watchdog,
    private readonly parts: Parts,
    private readonly events: ConnectionEvents,
  ) {
    const intake = new Intake(socket, () => this.end(new WaystationError("inbox_full")));
    this.#socket = socket;
    this.#socket.binaryType = "arraybuffer";
    this.#socket.onopen = () => this.#greet();
    this.#socket.onmessage = ({ data }) => intake.add(() => this.#receive(data), sizeOf(data));
    this.#socket.onerror = (event) => {
      // Browsers keep the cause from the page.
      const cause = redact(event.message) || "the connection failed";
      intake.add(() => this.end(new WaystationError("disconnected", `${url}: ${cause}`)));
    };
    this.#socket.onclose = ({ code, reason }) => intake.add(() => this.#closed(code, reason));
    this.#timer = setTimeout(() => this.end(new WaystationError("unresponsive", url)), watchdog.baseMs);
  }

  get hasEnded(): boolean {
    return this.#phase === "ended";
  }

  /** Stores blobs with these ids. Resolves with their answers, of which the last are missing if the connection ends. */
  put(ids: string[], payload: object, data: Uint8Array): Promise<Answer[]> {
    return this.#request(ids.length === 1 ? ids[0]! : this.#newId(), ids, payload, data);
  }

  /** The answer also confirms that all earlier acknowledgments are done. */
  ping(): Promise<Answer | undefined> {
    return this.ask({ type: "Ping" });
  }

  /** Checks soon that the node still answers. */
  doubt(): void {
    this.#heartbeat?.doubt();
  }

  /** Resolves when the node has delivered all that the relay has stored so far. Calls run one at a time. */
  catchUp(): Promise<CaughtUp> {
    return (this.#lastCatchUp = this.#lastCatchUp.then(async () => {
      const { promise } = (this.#caughtUp = Promise.withResolvers());
      const answer = await this.ask({ type: "CatchUp" });
      if (answer?.type === "success") return promise.finally(() => (this.#caughtUp = undefined));
      this.#caughtUp = undefined;
      return { complete: false, reason: answer ? relayError(answer.reason).reason : "disconnected" };
    }));
  }

  /** Resolves with `undefined` if the connection ends first. `bytes` is the size of the contents that go or come. */
  async ask(payload: object, data?: Uint8Array, bytes?: number): Promise<Answer | undefined> {
    const id = this.#newId();
    return (await this.#request(id, [id], payload, data, bytes))[0];
  }

  /** The node does not answer. If it refuses the token, it closes the connection. */
  renew(token: string): void {
    if (this.#socket.readyState === this.#socket.OPEN) this.#socket.send(`Bearer ${token}`);
  }

  acknowledge(blobId: string): void {
    this.#send(this.#newId(), { type: "Acknowledgment", message_id: blobId, status: "ReceivedByRecipient" });
  }

  /** Hands all frames to the system now, and not at the end of this turn of the event loop. */
  flush(): void {
    this.#socket.flush?.();
  }

  end(error: WaystationError): void {
    if (this.#phase === "ended") return;
    this.#phase = "ended";
    clearTimeout(this.#timer);
    destroySocket(this.#socket, error.reason);
    for (const request of this.#requests.splice(0)) request.resolve(request.answers);
    this.#caughtUp?.resolve({ complete: false, reason: error.reason });
    this.events.ended(error);
  }

  #closed(code: number, reason: string): void {
    if (code === UNAUTHORIZED || NOT_ADMITTED_NOW.includes(reason)) return this.end(relayError(reason));
    const detail = `${this.url} closed with ${code} ${redact(reason)}`.trim();
    this.end(new WaystationError(code === SERVICE_RESTART ? "draining" : "disconnected", detail));
  }

  /** Each step of the handshake has its own timeout, because an overloaded node delays each. */
  #greet(challenge?: string): void {
    if (this.hasEnded) return;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.end(new WaystationError("unresponsive", this.url)), this.watchdog.baseMs);
    this.#send(this.#newId(), this.handshake(challenge));
  }

  #newId(): string {
    return String(this.#nextId++);
  }

  #send(id: string, payload: object, data?: Uint8Array): void {
    if (this.#socket.readyState !== this.#socket.OPEN) return;
    if ((this.#socket.bufferedAmount ?? 0) > MAX_UNSENT_BYTES) {
      return queueMicrotask(() => this.end(new WaystationError("unresponsive", `${this.url} does not read`)));
    }
    try {
      this.#socket.gather?.();
      this.#socket.send(encodeRequest(id, payload, data));
    } catch (cause) {
      const error = new WaystationError("platform", `the WebSocket cannot send: ${redact(cause)}`);
      queueMicrotask(() => this.end(error));
    }
  }

  #request(id: string, expected: string[], payload: object, data?: Uint8Array, size?: number): Promise<Answer[]> {
    if (this.#phase === "ended") return Promise.resolve([]);
    this.#send(id, payload, data);
    const bytes = size ?? data?.length ?? 0;
    this.#hasCarriedChunk ||= bytes > NEGLIGIBLE_BYTES;
    this.#largestBytes = Math.max(this.#largestBytes, bytes);
    const followsLarger = this.#hasLarger(bytes);
    return new Promise((resolve) => this.#requests.push({ id, bytes, followsLarger, expected, answers: [], resolve }));
  }

  #receive(data: unknown): Promise<void> | void {
    if (this.#phase === "ended") return;
    let frame: Incoming;
    try {
      if (typeof data === "string") throw new Error("the server sent text");
      const bytes = new Uint8Array(data as ArrayBuffer);
      frame = parseIncoming(bytes);
      this.hasProgressed ||= frame.type === "part";
      // More may be due, and only an answer confirms the acknowledgment.
      if (frame.type === "part" || frame.type === "delivery") this.doubt();
      if (frame.type === "part") frame = this.parts.add(frame) ?? frame;
      this.#hasCarriedChunk ||= bytes.length > NEGLIGIBLE_BYTES;
      this.watchdog.received(bytes.length);
    } catch (cause) {
      return this.end(new WaystationError("protocol_error", this.url, cause));
    }
    if (frame.type === "close") {
      this.#closed(frame.code, frame.reason);
    } else if (this.#phase === "handshake") {
      this.#finishHandshake(frame);
    } else if (frame.type === "delivery") {
      return this.events.delivered(frame);
    } else if (frame.type === "success" || frame.type === "refusal") {
      this.#answer(frame);
    } else if (frame.type === "caughtUp") {
      const { complete } = frame;
      const result = complete ? { complete } : { complete, reason: relayError(frame.reason).reason };
      if (this.#phase === "live") return this.#caughtUp?.resolve(result);
      this.#phase = "live";
      // A quick answer takes back the time that the watchdog has added because of an earlier connection.
      void this.ping();
      this.events.caughtUp(result);
    }
  }

  #finishHandshake(frame: Incoming): void {
    if (frame.type === "refusal") return this.end(relayError(frame.reason));
    if (frame.type === "challenge" && !this.#hasResponded) {
      this.#hasResponded = true;
      this.#greet(frame.challenge);
    }
    if (frame.type !== "handshake") return;
    if (frame.isOutdated) return this.end(new WaystationError("outdated_node", this.url));
    this.#phase = "backlog";
    this.offer = frame.offer;
    this.store = frame.storeId;
    clearTimeout(this.#timer);
    this.watchdog.answered();
    // A WebSocket ping is small, and is enough where silence would show that its answer is missing.
    const usesWebSocketPings = "ping" in this.#socket && this.#socket.countBytesRead !== undefined;
    this.#heartbeat = new Heartbeat(this.watchdog.baseMs, frame.limits.idleTimeoutMs, usesWebSocketPings);
    this.#watch(this.#heartbeat);
    this.events.connected(this, frame.limits);
  }

  #answer(answer: Answer): void {
    // A refusal has no id if the node could not read the request. Answers are in order, so it is for the oldest.
    const isWhole = ({ id }: Request): boolean => id === answer.id || answer.id === "";
    const request = this.#requests.find((each) => isWhole(each) || each.expected[each.answers.length] === answer.id);
    if (!request) return;
    this.#heartbeat?.answered();
    this.watchdog.answered();
    request.answers = isWhole(request) ? request.expected.map(() => answer) : [...request.answers, answer];
    if (request.answers.length < request.expected.length) return;
    this.#requests.splice(this.#requests.indexOf(request), 1);
    request.resolve(request.answers);
    this.hasProgressed ||= answer.type === "success" && request.bytes > NEGLIGIBLE_BYTES;
    if (this.isForChunks && (answer.type !== "success" || request.bytes < this.#largestBytes)) return;
    // This wait says nothing about the time that the backlog, or a much larger request, will take.
    if (this.#phase === "live" && !request.followsLarger && !this.#hasLarger(request.bytes)) this.watchdog.adapt();
  }

  #hasLarger(bytes: number): boolean {
    return this.#requests.some((request) => request.bytes > bytes + NEGLIGIBLE_BYTES);
  }

  #keepAlive({ usesWebSocketPings }: Heartbeat): void {
    if (usesWebSocketPings) this.#socket.ping?.();
    else void this.ping();
  }

  #watch(heartbeat: Heartbeat): void {
    const since = performance.now();
    const sinceByWall = Date.now();
    this.#timer = setTimeout(() => {
      const elapsedMs = performance.now() - since;
      this.#watch(heartbeat);
      const bytesRead = this.#socket.countBytesRead?.();
      // Only the wall clock runs while the device sleeps.
      heartbeat.passed(Math.max(elapsedMs, Date.now() - sinceByWall), bytesRead === this.#bytesRead);
      this.watchdog.received((bytesRead ?? 0) - this.#bytesRead);
      this.#bytesRead = bytesRead ?? 0;
      if (this.#requests.length === 0) {
        if (heartbeat.isProbeDue(this.#phase === "backlog" || this.#caughtUp !== undefined)) void this.ping();
        else if (heartbeat.takeKeepAlive()) this.#keepAlive(heartbeat);
      } else if (this.watchdog.expiresAfter(elapsedMs, this.#phase === "backlog" || this.#hasCarriedChunk)) {
        this.end(new WaystationError("unresponsive", this.url));
      }
    }, heartbeat.tickMs);
  }
}

function sizeOf(data: unknown): number {
  return typeof data === "string" ? data.length : ((data as ArrayBuffer | undefined)?.byteLength ?? 0);
}
