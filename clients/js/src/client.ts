/** Wires the connection, the outbox, the inbox, attachments and push together, and keeps the visible state. */

import { Tokens } from "./admission/tokens.js";
import { Turn } from "./admission/turn.js";
import { invalid, isMultiaddr, parseAddress, parsePositive } from "./arguments.js";
import { Attachments } from "./attachments/attachments.js";
import { Channel } from "./attachments/channel.js";
import { attachmentIdOf } from "./attachments/format.js";
import { Releases } from "./attachments/releases.js";
import { asError, notify, type Report, WaystationError } from "./errors.js";
import { parseIdentity } from "./identity.js";
import { Inbox, type Replies } from "./inbox/inbox.js";
import { Adoption, handedOver, handOver } from "./outbox/adoption.js";
import { Outbox } from "./outbox/outbox.js";
import { Scheduler } from "./outbox/scheduler.js";
import { Push } from "./push/push.js";
import { RefusedSenders } from "./refused-senders.js";
import { RelayClock } from "./relay/clock.js";
import type { Connection } from "./relay/connection.js";
import { Dialer, type DialerEvents } from "./relay/dialer.js";
import type { Limits } from "./relay/protocol.js";
import { loadSockets } from "./relay/socket.js";
import { Records } from "./stores/records.js";
import { DAY_MS, deferred, within } from "./time.js";
import type {
  Attachment,
  AttachmentOptions,
  AttachmentSource,
  CaughtUp,
  Contents,
  CopyOutcome,
  Options,
  PendingSend,
  PushRegistration,
  PushSubscriptionData,
  Recipients,
  RefusedSender,
  SendOptions,
  Sent,
  SentAttachment,
  State,
  TurnCredentials,
  UnfinishedUpload,
} from "./types.js";

const ANSWER_TIMEOUT_MS = 15_000;
const STALL_TIMEOUT_MS = 2000;
const MAX_BYTES = 256_000_000;
/** `close` waits this long for handlers and the store, and as long again for the node. */
const CLOSE_STEP_MS = 3000;

/** Returns a client at once, which connects in the background. Throws `invalid_argument` if an option is wrong. */
export function connect(options: Options): Client {
  return new Client({ ...options });
}

export class Client {
  readonly #options: Options;
  readonly #dialer: Dialer;
  readonly #scheduler: Scheduler;
  readonly #outbox: Outbox;
  readonly #adoption: Adoption;
  readonly #inbox?: Inbox;
  readonly #attachments: Attachments;
  readonly #releases: Releases;
  readonly #push: Push;
  readonly #refused: RefusedSenders;
  readonly #turn: Turn;
  readonly #closed = new AbortController();
  /** The calls of `caughtUp` that have no result yet. */
  readonly #waiters = new Set<PromiseWithResolvers<CaughtUp>>();
  /** The last failure of each node since the client was connected, so that only news is reported. */
  readonly #failures = new Map<string | undefined, string>();
  #backlog?: CaughtUp;
  #connection?: Connection;
  #state: State = { status: "connecting" };
  #closing?: Promise<void>;

  /** @internal */
  constructor(options: Options, { restoresOutbox } = { restoresOutbox: true }) {
    const identity = parseIdentity(options.identity);
    const urls = [options.urls ?? []].flat().map((url) => parseAddress(url, options.transport));
    if (urls.length === 0) throw invalid("urls must list at least one node");
    for (const name of ["onReceipt", "onAttachment"] as const) {
      if (options[name] && !options.onMessage) throw invalid(`${name} needs onMessage, or nothing is fetched`);
    }
    const timeoutMs = Math.min(DAY_MS, parsePositive(options.answerTimeoutMs ?? ANSWER_TIMEOUT_MS, "answerTimeoutMs"));
    const maxOutboxBytes = parsePositive(options.maxOutboxBytes ?? MAX_BYTES, "maxOutboxBytes");
    const maxInboxBytes = parsePositive(options.maxInboxBytes ?? MAX_BYTES, "maxInboxBytes");
    const stallMs = Math.min(DAY_MS, parsePositive(options.stallTimeoutMs ?? STALL_TIMEOUT_MS, "stallTimeoutMs"));
    const records = new Records(options.store, identity, this.#report);
    const clock = new RelayClock();
    const tokens = new Tokens(options.token, clock, timeoutMs, this.#closed.signal);
    const [sockets, nodes] = [loadSockets(urls, options, timeoutMs), new Set(urls).size];
    const dialAgain = (events: DialerEvents): Dialer => {
      const dialer = new Dialer(this.#urlsFromCurrent(), identity, tokens, clock, timeoutMs, events);
      // Without sockets the whole client gives up.
      sockets.then((loaded) => dialer.start(loaded), () => {});
      return dialer;
    };
    const channel = new Channel(nodes, dialAgain, this.#report);

    this.#options = options;
    this.#releases = new Releases(channel, records, this.#report);
    this.#scheduler = new Scheduler(identity, nodes, Boolean(options.cipher));
    this.#outbox = new Outbox({ ...options, maxOutboxBytes }, this.#scheduler, records, this.#report, (pointer, to) => {
      this.#releases.release(identity.id, attachmentIdOf(pointer), to).catch(this.#report);
    });
    this.#attachments = new Attachments(channel, this.#releases, this.#outbox, records, this.#report);
    this.#adoption = new Adoption(this.#outbox, records, this.#report);
    const replies: Replies = {
      areBlocked: () => this.#scheduler.isBlocked,
      sendReceipt: (to, data) => this.#outbox.sendReceipt(to, data),
    };
    this.#refused = new RefusedSenders(this.#closed.signal, this.#report);
    const limited = { ...options, maxInboxBytes, stallTimeoutMs: stallMs, answerTimeoutMs: timeoutMs };
    if (options.onMessage) {
      this.#inbox = new Inbox(limited, records, replies, this.#refused, this.#attachments, this.#report);
    }
    this.#push = new Push(records, this.#closed.signal, this.#report);
    this.#turn = new Turn(tokens, timeoutMs, this.#closed.signal);
    this.#dialer = new Dialer(urls, identity, tokens, clock, timeoutMs, {
      prepare: () => within(timeoutMs, Promise.resolve(this.#inbox?.refresh()), this.#closed.signal),
      preferences: () => ({
        suppress_presence: options.suppressPresence !== false,
        send_only: !this.#inbox,
        held: this.#inbox?.listHeld(),
      }),
      connected: (connection, limits) => this.#connected(connection, limits),
      delivered: (delivery) => this.#inbox?.receive(delivery),
      caughtUp: (backlog) => void this.#backlogEnded(backlog),
      disconnected: (error, nextUrl) => this.#disconnected(error, nextUrl),
      renewalFailed: this.#report,
      gaveUp: (error) => this.#giveUp(error),
    });
    this.#setState({ status: "connecting", url: this.#dialer.url });
    Promise.all([sockets, restoresOutbox && this.#restoreSends(), this.#inbox?.restore()])
      .then(([loaded]) => this.#dialer.start(loaded))
      .catch((cause: unknown) => this.#giveUp(asError(cause, "platform")));
  }

  /** Keeps Vue from wrapping the client in a proxy, through which private fields cannot be reached. */
  get [Symbol.toStringTag](): string {
    return "Client";
  }

  get state(): State {
    return this.#state;
  }

  /** The messages that the relay has not stored yet, each with the reason why it waits. */
  get outbox(): PendingSend[] {
    return this.#outbox.pending;
  }

  /** Resolves when the whole message is durable at the relay, or rejects with a `WaystationError`. */
  async send(to: string, contents: Contents, options: SendOptions = {}): Promise<Sent> {
    this.#checkOpen();
    return this.#outbox.send(to, contents, options);
  }

  /**
   * Encrypts and uploads the contents once for all recipients. Resolves with a result for each, in their order, when
   * every copy is stored, has failed, or waits for room in its mailbox.
   */
  async sendToMany(recipients: Recipients, contents: Contents, options: SendOptions = {}): Promise<CopyOutcome[]> {
    this.#checkOpen();
    return this.#outbox.sendToMany(recipients, contents, options);
  }

  /**
   * Encrypts and uploads a file once, and then sends each recipient a small message with its key. It resolves as
   * `sendToMany` does for those messages, and rejects if the upload fails for good.
   */
  async sendAttachment(
    recipients: Recipients,
    file: AttachmentSource,
    options: AttachmentOptions = {},
  ): Promise<SentAttachment<CopyOutcome>> {
    this.#checkOpen();
    return this.#attachments.send(recipients, file, { ...options });
  }

  /** Resolves with the uploads in the store whose recipients have not been told yet, running ones included. */
  async unfinishedUploads(): Promise<UnfinishedUpload[]> {
    this.#checkOpen();
    return this.#attachments.unfinished();
  }

  /** Resolves when the relay has deleted a file that this identity has uploaded, wholly or in part. */
  async withdrawAttachment(id: string): Promise<void> {
    this.#checkOpen();
    return this.#attachments.withdraw(id);
  }

  /** Returns the attachment whose `handle` the application has kept. */
  attachment(handle: string): Attachment {
    return this.#attachments.reopen(handle);
  }

  /** Resolves when the client is connected, and `onMessage` has had the messages that waited in the mailbox. */
  async caughtUp(): Promise<CaughtUp> {
    this.#checkOpen();
    const waiter = deferred<CaughtUp>();
    this.#waiters.add(waiter);
    if (this.#backlog) void this.#answer(waiter, this.#backlog);
    return waiter.promise;
  }

  /** Resolves with the senders that the relay refuses or mutes for this mailbox, oldest first. */
  async refusedSenders(): Promise<RefusedSender[]> {
    this.#checkOpen();
    return this.#refused.list();
  }

  /** Ends a refusal or a mute, by the id of its sender or of its entry. Resolves with whether there was one. */
  async allowSender(id: string): Promise<boolean> {
    this.#checkOpen();
    return this.#refused.allow(id);
  }

  /**
   * Has the relay wake this device when a message waits. It takes the registration of an active service worker, or a
   * subscription from elsewhere, such as UnifiedPush, with the `pushKey` for which that was made.
   */
  async subscribeToPush(target: PushRegistration | PushSubscriptionData, pushKey?: string): Promise<void> {
    this.#checkOpen();
    return this.#push.subscribe(target, pushKey);
  }

  /** Resolves when the relay has no subscription for this mailbox any more. */
  async unsubscribeFromPush(): Promise<void> {
    this.#checkOpen();
    return this.#push.unsubscribe();
  }

  /** Resolves with the relay's public VAPID key, in Base64 for URLs. */
  async pushKey(): Promise<string> {
    this.#checkOpen();
    return this.#push.key();
  }

  /** Resolves with a configuration for `RTCPeerConnection`. It expires, so ask again for each call. */
  async turnCredentials(): Promise<TurnCredentials> {
    this.#checkOpen();
    const urls = this.#urlsFromCurrent().filter((url) => !isMultiaddr(url));
    if (urls.length === 0) throw invalid("TURN credentials are fetched by HTTP, so add a node's URL to urls");
    return this.#turn.credentials(urls);
  }

  /**
   * Lets running handlers finish, flushes their acknowledgments, and disconnects. Pending sends reject with `closed`,
   * and stay in the store. A handler may call this, but should not await it.
   */
  close(): Promise<void> {
    this.#closing ??= this.#shutDown(new WaystationError("closed"));
    return this.#closing;
  }

  readonly #report: Report = (error) => notify(this.#options.onError ?? warn, error, warn);

  #checkOpen(): void {
    if (this.#closing) throw this.#state.error ?? new WaystationError("closed");
  }

  #urlsFromCurrent(): string[] {
    return [...new Set([this.#dialer.url, ...this.#dialer.urls])];
  }

  async #restoreSends(): Promise<void> {
    await handedOver(this.#options.identity.id);
    await Promise.all([this.#outbox.restore(), this.#releases.restore()]);
    this.#adoption.start();
  }

  #giveUp(error: WaystationError): void {
    this.#report(error);
    this.#closing ??= this.#shutDown(error);
  }

  #setState(state: State): void {
    if (this.#state.status === "closed") return;
    this.#state = state;
    notify(this.#options.onState, state, this.#report);
  }

  #connected(connection: Connection, limits: Limits): void {
    this.#connection = connection;
    this.#failures.clear();
    this.#setState({ status: "connected", url: connection.url });
    this.#refused.resume(connection);
    this.#inbox?.resume(connection, limits);
    if (this.#closing) return;
    this.#scheduler.resume(connection, limits);
    this.#push.resume(connection);
  }

  #disconnected(error: WaystationError, nextUrl: string): void {
    this.#connection = this.#backlog = undefined;
    this.#inbox?.pause();
    this.#scheduler.pause();
    this.#push.pause(error);
    this.#refused.pause(error);
    const isNews = ![this.#failures.get(this.#state.url), this.#state.error?.message].includes(error.message);
    this.#failures.set(this.#state.url, error.message);
    if (isNews && !this.#options.onState && !this.#closing) this.#report(error);
    this.#setState({ status: "connecting", url: nextUrl, reason: error.reason, error });
  }

  async #backlogEnded(backlog: CaughtUp): Promise<void> {
    const connection = this.#connection;
    if (backlog.reason && this.#inbox) this.#report(new WaystationError(backlog.reason, "the backlog is incomplete"));
    await this.#inbox?.backlogEnded(backlog);
    if (connection !== this.#connection) return;
    this.#backlog = backlog;
    for (const waiter of this.#waiters) void this.#answer(waiter, backlog);
  }

  async #answer(waiter: PromiseWithResolvers<CaughtUp>, backlog: CaughtUp): Promise<void> {
    const reason = await this.#inbox?.drained();
    this.#waiters.delete(waiter);
    waiter.resolve(reason ? { complete: false, reason } : backlog);
  }

  async #shutDown(error: WaystationError): Promise<void> {
    this.#setState({ status: "closed", reason: error.reason, error });
    this.#closed.abort(error);
    this.#attachments.stopUploads(error);
    handOver(this.#options.identity.id, within(CLOSE_STEP_MS, this.#outbox.saved()));
    // The last handlers may add receipts to the outbox.
    const saved = Promise.resolve(this.#inbox?.stop()).then(() => this.#outbox.saved());
    await within(CLOSE_STEP_MS, Promise.all([saved, this.#adoption.stop(), this.#push.settled()]));
    this.#scheduler.pause();
    this.#push.pause(error);
    // The ping leaves the stopped uploads time to ask for their withdrawal.
    const flushed = () => Promise.all([this.#releases.flushed(), this.#outbox.saved()]);
    await within(CLOSE_STEP_MS, Promise.resolve(this.#connection?.ping()).then(flushed));
    this.#dialer.stop(error);
    this.#outbox.close(error);
    this.#attachments.close(error);
    for (const waiter of this.#waiters) waiter.reject(error);
  }
}

function warn(error: WaystationError): void {
  const trace = error.reason === "handler_failed" ? [error.cause] : [];
  console.warn("waystation-client:", error.message, ...trace);
}
