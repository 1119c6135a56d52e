/** The types of the public interface. */

import type { Reason, WaystationError } from "./errors.js";
import type { Identity } from "./identity.js";
import type { Socket } from "./relay/socket.js";

export interface Options {
  /** Nodes of one relay, which are tried in this order. Multiaddrs need `transport`. */
  urls: string | readonly string[];
  identity: Identity;
  /** Is needed where the relay admits only its own users. A function is called again before its token expires. */
  token?: TokenSource;
  /** Keeps the outbox, and the record of handled messages, across restarts. */
  store?: Store;
  cipher?: Cipher;
  /**
   * Handles messages, one at a time and in the relay's order. A message is acknowledged when the handler has resolved,
   * and is retried if it throws. Without this handler the client only sends, and acknowledges nothing.
   */
  onMessage?: (message: Message) => unknown;
  /** Handles the messages of `sendAttachment`, by the same rules. Without this handler they stay at the relay. */
  onAttachment?: (message: AttachmentMessage) => unknown;
  /**
   * Handles blobs that cannot be opened, by the same rules. By default they are reported and dropped, except for those
   * on which `cipher` has thrown.
   */
  onUnreadable?: (blob: Unreadable) => unknown;
  /** Asks recipients to confirm the messages that have no lifetime, and handles their receipts like messages. */
  onReceipt?: (receipt: Receipt) => unknown;
  /** Decides whether a sender who asks for it learns that its message was handled. By default nobody does. */
  allowsReceipt?: (message: Message) => boolean | Promise<boolean>;
  /**
   * Is asked at the turn of each message, partial file and blob of a later format. Before anything is deleted, it is
   * asked again once the whole backlog has been handled. If it throws, it is retried like a handler.
   */
  isBlocked?: (sender: string) => Verdict | Promise<Verdict>;
  /** A handler that runs for longer holds back only its own sender from then on. The default is 2 seconds. */
  stallTimeoutMs?: number;
  /** Gets each send that an earlier client left in the store. By default only failures are reported. */
  onRestored?: (send: PendingSend) => unknown;
  /**
   * Gets the outcome of each copy of each send, also of a restored one. The send stays in the store until the handler
   * has resolved, so an outcome that it could not save comes again.
   */
  onSettled?: (outcome: Settled) => unknown;
  /** Gets each new state. By default the causes of reconnects are reported as errors. */
  onState?: (state: State) => unknown;
  /** Gets the errors that belong to no call. The default is `console.warn`. */
  onError?: (error: WaystationError) => unknown;
  /** How long a node may take to answer. The default is 15 seconds, and slow links get more by themselves. */
  answerTimeoutMs?: number;
  /** The limit for messages that are not stored yet. The default is 256 MB. */
  maxOutboxBytes?: number;
  /** The limit for messages that are not handled yet. The default is 256 MB. */
  maxInboxBytes?: number;
  /** With `false`, the relay tells senders of any kind when this client fetches their messages. */
  suppressPresence?: boolean;
  /** Replaces the platform's WebSocket. The token then travels in the URL. */
  WebSocket?: SocketClass;
  /** Reaches the multiaddrs among `urls`. */
  transport?: Transport;
}

/** The result of `libp2pTransport`, from `waystation-client/libp2p`. */
export interface Transport {
  /** The mailbox of the peer's own key, which the connection proves. */
  readonly provenId: string | undefined;
  /** @internal Returns the address in its usual form, or throws. */
  parse(address: string): string;
  /** @internal */
  open(address: string, token?: string): Socket;
}

/**
 * With `true`, a sender's blobs are deleted and no longer wake the device. With `"refuse"`, the relay drops them as
 * they come, until `allowSender` is called.
 */
export type Verdict = boolean | "refuse";

/** An entry of the mailbox's list at the relay. */
export interface RefusedSender {
  /** The relay's name for the entry, which `allowSender` takes. */
  readonly id: string;
  /** The sender's id, unless it was refused for an unreadable blob. */
  readonly sender?: string;
  /** The time of the entry, in milliseconds since 1970. */
  readonly since: number;
  /** Whether the sender's blobs are stored all the same, and only cause no push. */
  readonly isMuted: boolean;
}

/** A class that behaves like the standard `WebSocket`. */
export type SocketClass = new (url: string) => object;

export interface State {
  readonly status: "connecting" | "connected" | "closed";
  /** The node that is in use, or is tried next. */
  readonly url?: string;
  /** The reason why the last connection or attempt has ended. `error` has the details. */
  readonly reason?: Reason;
  readonly error?: WaystationError;
}

export interface Message {
  /** The id that `send` gave the sender. It is unique together with `from`. */
  readonly id: string;
  /** The sender's id, which the encryption has proven. */
  readonly from: string;
  /** Rises by one with each send to this recipient. A client begins at its clock's microseconds since 1970. */
  readonly sequence: number;
  /** The number of messages right before this one that have not arrived, such as those that expired at the relay. */
  readonly missing: number;
  readonly data: Uint8Array<ArrayBuffer>;
  /** Decodes `data` as UTF-8. */
  text(): string;
}

/** The `data` of this message is the caption that the sender gave with the file. */
export interface AttachmentMessage extends Message {
  readonly attachment: Attachment;
}

/** A file that waits at the relay until it is released. The sender has chosen its name and type, so trust neither. */
export interface Attachment {
  readonly id: string;
  readonly name: string;
  readonly type: string;
  readonly size: number;
  /** `client.attachment` turns this text into the attachment again. It contains the file's key. */
  readonly handle: string;
  /** Downloads the file as it is read. The stream outlasts broken connections, and fails if the file is lost. */
  stream(options?: DownloadOptions): ReadableStream<Uint8Array<ArrayBuffer>>;
  /** Says that the file is saved, or declines it. The client repeats this in the background until it is through. */
  release(): Promise<void>;
}

export interface DownloadOptions extends Pick<SendOptions, "signal" | "onWaiting"> {
  /** The number of bytes to skip, such as those that an earlier run has saved. */
  offset?: number;
  /** Is called for each chunk. `received` includes the offset. */
  onProgress?: (progress: { received: number; total: number }) => unknown;
}

export type AttachmentSource = Blob | ReadableStream<Uint8Array> | AsyncIterable<Uint8Array>;

export interface AttachmentOptions extends Omit<SendOptions, "onProgress" | "wake"> {
  /** A function decides for each recipient whether its message causes a push. */
  wake?: boolean | ((to: string) => boolean);
  /** At most 1,024 bytes. The default is the name of a `File`. */
  name?: string;
  /** The media type, in at most 255 bytes. The default is that of a `Blob`. */
  type?: string;
  /** A caption or other data of the application, in at most 8,192 bytes. */
  data?: Contents;
  /** The size of a stream, if it is known. A stream of another length then fails. */
  size?: number;
  /** The application's name for this upload. With a store, the same call goes on where an earlier client stopped. */
  resumeKey?: string;
  /** Is called with `sent: 0` at the start, and then after each chunk. A stream has a `total` only with `size`. */
  onProgress?: (progress: { sent: number; total?: number }) => unknown;
}

export interface SentAttachment<Copy = CopyResult> {
  /** The id that `withdrawAttachment` takes, and that all recipients see. */
  readonly id: string;
  readonly size: number;
  /** The result of each recipient's message. */
  readonly copies: Copy[];
}

export interface UnfinishedUpload {
  readonly id: string;
  readonly resumeKey: string;
}

export interface Receipt {
  /** The recipient whose `onMessage` has handled the message, as the encryption has proven. */
  readonly from: string;
  /** The id of the message, or of this recipient's copy. */
  readonly id: string;
}

export interface Unreadable {
  /** The name that came with the blob. Anybody can claim any name. */
  readonly claimedSender: string;
  readonly data: Uint8Array;
  readonly cause: unknown;
  /** Has the relay drop all blobs of whoever has sent this one. Await it in the handler, while the blob still waits. */
  refuse(): Promise<void>;
}

/** The contents of a message. Strings are sent as UTF-8. */
export type Contents = string | Uint8Array | ArrayBuffer;

export interface SendOptions {
  signal?: AbortSignal;
  /** By default a send waits for as long as it can still succeed. */
  timeoutMs?: number;
  /** The message is dropped if it is not delivered within this time, which must not exceed the relay's limit. */
  lifetimeMs?: number;
  /** With `false`, the message causes no push. */
  wake?: boolean;
  /** Is called with `sent: 0` once the message is in the client's store, and then after each chunk. */
  onProgress?: (progress: { sent: number; total: number }) => unknown;
  /** Is called when the relay refuses the message for now. By default a lack of room is reported as an error. */
  onWaiting?: (reason: Reason) => unknown;
}

export interface Sent {
  readonly id: string;
  /** The node that stored the message, or its last chunk. */
  readonly url: string;
}

/** The outcome of a message for one recipient. */
export interface Settled {
  readonly id: string;
  readonly to: string;
  /** The reason why the copy has failed. Without one, the relay has stored it. */
  readonly error?: WaystationError;
}

/** The result of `seal`: the parts of an HTTP post. */
export interface Sealed {
  /** The message's id, which is also the post's `Idempotency-Key`. */
  id: string;
  /** Follows the relay's URL. Its query keeps the blob for the recipient's key, and names the sender. */
  path: string;
  body: Uint8Array<ArrayBuffer>;
}

/** The result of `sendToMany` for one recipient. */
export interface CopyResult {
  readonly to: string;
  /** The id under which the recipient gets the message. It is missing if no copy was queued. */
  readonly id?: string;
  /** A copy that is `waiting` stays in the outbox until its mailbox and the node have room. */
  readonly status: "stored" | "waiting" | "failed";
  /** The reason why the copy waits, or has failed. */
  readonly error?: WaystationError;
  /** Settles like `send`, and need not be awaited. */
  readonly result: Promise<Sent>;
}

/** A `CopyResult` whose `status` tells the compiler whether it has an `error`. */
export type CopyOutcome = CopyResult &
  ({ readonly status: "stored" } | { readonly status: "waiting" | "failed"; readonly error: WaystationError });

/** A list of ids. A single id is iterable too, but is not an object. */
export type Recipients = Iterable<string> & object;

/** A snapshot of a message in the outbox. */
export interface PendingSend {
  readonly id: string;
  readonly to: string;
  readonly sent: number;
  readonly total: number;
  /** The obstacle to this message, or to an earlier one for the same recipient. */
  readonly waitingFor?: Reason;
  readonly result: Promise<Sent>;
  abort(): void;
}

export interface CaughtUp {
  /** Whether the whole backlog was delivered and handled. */
  readonly complete: boolean;
  readonly reason?: Reason;
}

/** The application's own encryption of whole messages, inside the library's. It may have state, such as a ratchet. */
export interface Cipher {
  /** Is called once for each message, in the order of the sends to that recipient. */
  encrypt(to: string, plaintext: Uint8Array): Uint8Array | Promise<Uint8Array>;
  /**
   * Is not called for duplicates, nor when `onMessage` is retried. If it throws, the message goes to `onUnreadable`.
   * Without that handler, it stays at the relay and is tried again.
   */
  decrypt(from: string, ciphertext: Uint8Array): Uint8Array | Promise<Uint8Array>;
}

/**
 * Durable storage. Keys have at most 240 of the characters `a-z0-9.-`. Writes take effect in the order of calls. The
 * client makes many calls at once, which may share a commit.
 */
export interface Store {
  /** Marks a store that ends with the process. The client never trusts it with the only copy of a chunk. */
  readonly isVolatile?: boolean;
  /** Returns the entries whose keys begin with `prefix`, in any order. */
  list(prefix: string): Promise<[key: string, value: Uint8Array][]>;
  /** Like `list`, without the values. It makes the regular search of a shared store for stranded sends cheap. */
  listKeys?(prefix: string): Promise<string[]>;
  /** Replaces the value atomically, and resolves when it is durable. */
  put(key: string, value: Uint8Array): Promise<void>;
  delete(key: string): Promise<void>;
  /** Runs `task` while nobody else holds the lock `name`. Only a store that running clients share needs it. */
  lock?(name: string, task: () => Promise<void>): Promise<void>;
}

/** A JWT, or a function that returns a current one. An empty string or `undefined` stands for no token. */
export type TokenSource = string | (() => string | undefined | Promise<string | undefined>);

/** `RTCPeerConnection` takes this as its configuration. */
export interface TurnCredentials {
  iceServers: { urls: string[]; username: string; credential: string }[];
  /** The seconds for which the credentials are valid. */
  ttl: number;
}

/** A `PushSubscriptionJSON`. All members are needed; they are optional only because those of the DOM's type are. */
export interface PushSubscriptionData {
  endpoint?: string;
  keys?: { p256dh?: string; auth?: string };
}

/** The part of a `ServiceWorkerRegistration` that is used. It is spelled out, so that Node needs no DOM types. */
export interface PushRegistration {
  readonly pushManager: {
    getSubscription(): Promise<BrowserSubscription | null>;
    subscribe(options: {
      userVisibleOnly: boolean;
      applicationServerKey: Uint8Array<ArrayBuffer>;
    }): Promise<BrowserSubscription>;
  };
}

/** @inline */
interface BrowserSubscription {
  readonly options: { readonly applicationServerKey: ArrayBuffer | null };
  toJSON(): PushSubscriptionData;
  unsubscribe(): Promise<boolean>;
}

export interface FetchOptions extends Omit<Options, "onRestored" | "maxOutboxBytes"> {
  onMessage: (message: Message) => unknown;
  /** The time to connect and to handle the messages. The default is 20 seconds. Closing takes six more at most. */
  timeoutMs?: number;
}

export interface Fetched extends CaughtUp {
  /** The number of messages that this call has handled, without those that a page with the same store took first. */
  readonly received: number;
}
