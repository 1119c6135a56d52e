/**
 * A second connection, which carries only attachments, so that no message queues behind a chunk. It is opened on demand
 * and closed when idle. Every request on it is safe to repeat at any node.
 */

import { relayError, type Report, WaystationError } from "../errors.js";
import { Pacer } from "../outbox/pacer.js";
import type { Connection } from "../relay/connection.js";
import type { Dialer, DialerEvents } from "../relay/dialer.js";
import { type Answer, isTemporary, type Limits, type Offer, QUOTA_OVERHEAD, retryTime } from "../relay/protocol.js";
import { lacksRoom, Moves, pauseAfterWaste, roomQuery } from "../relay/room.js";
import { backoff, deferred, type Timer } from "../time.js";
import type { Task } from "./task.js";
import { Window } from "./window.js";

const IDLE_MS = 10_000;
const LONGEST_BACKOFF_MS = 15_000;
/** The node closes a connection at twice as many. */
const FRAMES_PER_MINUTE = 30_000;
/** These refusals depend on a node's settings, so another node may serve the request. */
const OF_ONE_NODE = ["too_large", "unsupported"];

export interface Request {
  payload: { type: string; attachment_id?: string; [field: string]: unknown };
  data?: Uint8Array;
  /** The size of the chunk that is expected in return. */
  answerBytes?: number;
}

interface Session {
  connection: Connection;
  limits: Limits;
  pacer: Pacer;
  up: Window;
  down: Window;
}

export interface Attempt {
  session: Session;
  /** Is missing if the connection has ended first. */
  answer?: Answer;
}

export class Channel {
  readonly #moves: Record<string, Moves>;
  #dialer?: Dialer;
  #session?: Session;
  /** Resolves with the obstacle, if any, after each attempt to connect, and rejects if no further one is made. */
  #dialed = deferred<WaystationError | undefined>();
  #users = 0;
  #pausedUntil = 0;
  #idle?: Timer;

  constructor(
    private readonly nodes: number,
    private readonly dial: (events: DialerEvents) => Dialer,
    private readonly report: Report,
  ) {
    this.#moves = { node_full: new Moves(nodes), unavailable: new Moves(nodes, LONGEST_BACKOFF_MS) };
  }

  /** Describes the node in use. */
  node(task: Task): Promise<{ limits: Limits; offer: Offer }> {
    return this.#use(task, ({ limits, connection }) => ({ limits, offer: connection.offer }));
  }

  /** Sends the request once. A caller that sends ahead need not await the result. */
  attempt({ payload, data, answerBytes }: Request, task: Task): Promise<Attempt> {
    return task.race(this.#use(task, async (session) => {
      const { connection, pacer } = session;
      while (pacer.readyAt > performance.now()) await task.pause(pacer.readyAt - performance.now());
      pacer.sent(performance.now());
      const bytes = data?.length ?? answerBytes;
      const exchange = () => this.#exchange(task, () => connection.ask(payload, data, bytes));
      const answer = await (bytes ? session[data ? "up" : "down"].carry(bytes, exchange) : exchange());
      if (answer?.type === "refusal") pacer.refused(performance.now());
      return { session, answer };
    }));
  }

  /** Repeats the request until it succeeds or is refused for good, and resolves with the contents of the answer. */
  async complete(request: Request, task: Task, first = this.attempt(request, task)): Promise<Uint8Array> {
    const count = { refusals: 0, wasted: 0, nodes: 0 };
    for (let next = first, sent = request; ; next = this.attempt(sent, task)) {
      const { session: { connection, limits }, answer } = await next;
      if (!answer) continue;
      if (sent !== request && (answer.type === "success" || !isTemporary(answer))) {
        sent = request;
        continue;
      }
      if (answer.type === "success") {
        task.waitsFor(undefined);
        return answer.data ?? new Uint8Array();
      }
      const error = relayError(answer.reason);
      if (!isTemporary(answer)) {
        if (!OF_ONE_NODE.includes(error.reason) || ++count.nodes >= this.nodes) throw error;
        connection.end(error);
        continue;
      }
      task.waitsFor(error);
      let pauseMs = Math.max(answer.retryAfterMs ?? 0, backoff(count.refusals++, LONGEST_BACKOFF_MS));
      if (sent.data && lacksRoom(error)) {
        pauseMs = Math.max(pauseMs, pauseAfterWaste(count.wasted++));
        // No mail goes to the attachment's id, so only the node's store and the sender's quota decide the answer.
        const bytes = Math.min(sent.data.length, limits.shareBytes - QUOTA_OVERHEAD);
        sent = { payload: roomQuery(request.payload.attachment_id!, bytes) };
      }
      this.avoid(connection, error);
      await task.pause(pauseMs);
    }
  }

  /** Leaves a node that is in trouble, unless the others have been no better lately. */
  avoid(connection: Connection, error: WaystationError): void {
    if (connection === this.#session?.connection && this.#moves[error.reason]?.take()) connection.end(error);
  }

  /** The next request connects again. */
  disconnect(error = new WaystationError("closed")): void {
    clearTimeout(this.#idle);
    this.#dialer?.stop(error);
    this.#dialer = this.#session = undefined;
    this.#dialed.reject(error);
    this.#dialed = deferred();
  }

  /** The wait after `rate_limited` holds for all requests, also for those that have queued meanwhile. */
  async #exchange(task: Task, ask: () => Promise<Answer | undefined>): Promise<Answer | undefined> {
    while (!task.error && this.#pausedUntil > performance.now()) {
      await task.pause(this.#pausedUntil - performance.now()).catch(() => {});
    }
    const answer = task.error ? undefined : await ask();
    this.#pausedUntil = Math.max(this.#pausedUntil, retryTime(answer));
    return answer;
  }

  async #use<T>(task: Task, work: (session: Session) => T | Promise<T>): Promise<T> {
    if (task.error) throw task.error;
    this.#users++;
    clearTimeout(this.#idle);
    try {
      this.#dialer ??= this.#connect();
      while (!this.#session) {
        const obstacle = await task.race(this.#dialed.promise);
        if (obstacle) task.waitsFor(obstacle);
      }
      return await work(this.#session);
    } finally {
      if (--this.#users === 0 && this.#dialer) this.#idle = setTimeout(() => this.disconnect(), IDLE_MS);
    }
  }

  #connect(): Dialer {
    return this.dial({
      prepare: () => Promise.resolve(),
      preferences: () => ({ suppress_presence: true, send_only: true }),
      connected: (connection, limits) => void this.#connected(connection, limits),
      delivered() {},
      caughtUp() {},
      disconnected: (error) => this.#changed(undefined, error),
      renewalFailed: this.report,
      gaveUp: (error) => this.disconnect(error),
    });
  }

  async #connected(connection: Connection, limits: Limits): Promise<void> {
    connection.isForChunks = true;
    const sentAt = performance.now();
    if (!(await connection.ping()) || connection.hasEnded) return;
    const roundTripMs = performance.now() - sentAt;
    const [up, down] = [new Window(roundTripMs), new Window(roundTripMs)];
    this.#changed({ connection, limits, up, down, pacer: new Pacer(FRAMES_PER_MINUTE) });
  }

  #changed(session?: Session, obstacle?: WaystationError): void {
    this.#session = session;
    this.#dialed.resolve(obstacle);
    this.#dialed = deferred();
  }
}
