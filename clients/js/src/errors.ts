const EXPLANATIONS = {
  invalid_argument: "An argument is invalid",
  platform: "This platform lacks something that the library needs",
  too_large: "The message is too large",
  outbox_full: "The outbox is full; wait for earlier sends, or raise maxOutboxBytes",
  timeout: "The relay has not confirmed the request in time",
  expired: "The lifetime of the message has ended before the relay confirmed it",
  aborted: "The send was aborted",
  closed: "The client is closed",
  store_failed: "The client's store has failed",
  cipher_failed: "The application's cipher has failed",
  handler_failed: "A handler of the application has thrown",
  unreadable: "A blob could not be opened and is dropped; set onUnreadable to receive such blobs",
  later_format: "Blobs in a later format stay at the relay; upgrade this library to read them",
  not_found: "The attachment is no longer at the relay",
  damaged: "The attachment is not what its sender has announced",
  source_failed: "The file could not be read",
  source_changed: "The file differs from the one whose upload was interrupted; send it again",
  incomplete: "The rest of a file has not arrived, so its chunks are dropped",
  files_stalled: "Partial files fill the mailbox; give this client a persistent store, so that it can make room",
  replies_stalled: "Messages fill the mailbox while a send waits; use a persistent store, or do not await replies",
  inbox_full: "The inbox is full, so messages wait at the relay; handle them faster, or raise maxInboxBytes",
  disconnected: "There is no connection to the relay",
  unresponsive: "The node does not answer",
  draining: "The node is leaving service",
  outdated_node: "The node is too old for this library; upgrade it to 0.6.0 or later",
  protocol_error: "The server does not speak the mailbox protocol",
  refused: "The relay has refused the request",
  rate_limited: "The relay's rate limit is reached, or it is overloaded",
  unavailable: "The node cannot reach a store, or is overloaded",
  node_full: "The node's store is full",
  mailbox_full: "The recipient's mailbox is full",
  sender_share: "This sender's share of the recipient's mailbox is full",
  subject_quota: "This user's storage quota at the relay is full, until recipients fetch what the user has sent",
  recipient_gone: "The relay's operator has blocked the recipient's key for good; stop writing to it",
  too_many_refused: "The mailbox's list of refused senders is full; allow some of them again",
  anonymous: "Nobody is refused, because the blob was posted without a token and without a sender_id",
  not_a_key: "Another client uses the recipient's id as its routing token, until the recipient has connected once",
  blocked: "The relay's operator has blocked this client",
  clock_skew: "This device's clock differs from the relay's; set the clock",
  invalid_proof: "The relay does not accept the proof of the key",
  not_owner: "Another key owns this mailbox",
  noise_required: "The relay requires Noise, which this library does not speak",
  unsupported: "The relay does not offer this",
  token_failed: "The application's token function has failed",
  token_missing: "The relay admits only clients with a token; set the option token",
  token_too_large: "The token is longer than 16 KiB",
  token_malformed: "The token is not a JWT with the claims exp and sub",
  token_algorithm: "The relay has no key for the token's algorithm",
  token_unknown_key: "The relay does not know the key that has signed the token",
  token_signature: "The token's signature is wrong",
  token_expired: "The token has expired",
  token_expiry_in_milliseconds: "The token's exp is in milliseconds, but must be in seconds",
  token_not_yet_valid: "The token is not valid yet",
  token_audience: "The token is for another audience",
  token_issuer: "The token is from another issuer",
  token_service: "The token is not for this service",
  token_limits: "The token's claim waystation_limits is invalid",
  token_subject: "The new token is for another user than the connection",
  keys_unavailable: "The node cannot fetch the keys with which it checks tokens",
  admission_unavailable: "The node cannot find out whether this libp2p peer is admitted",
  subject_rate: "This user has reached the relay's rate limit",
  subject_connections: "This user has too many connections to the node",
  endpoint_refused: "The relay pushes only to https:// URLs at public addresses",
  push_denied: "The user has not allowed notifications",
  push_failed: "The browser could not change its push subscription",
  push_key_changed: "The relay has another push key now; subscribe again",
} as const;

/**
 * The cause of an error, or of a wait. The README says where each one occurs.
 *
 * @useDeclaredType
 */
export type Reason = keyof typeof EXPLANATIONS;

/** The only kind of error that the library throws or reports. Programs read `reason`, people read `message`. */
export class WaystationError extends Error {
  override readonly name = "WaystationError";

  constructor(readonly reason: Reason, detail?: string, cause?: unknown) {
    detail ??= cause instanceof Error ? cause.message : undefined;
    super(EXPLANATIONS[reason] + (detail ? ` (${detail}).` : "."), cause === undefined ? {} : { cause });
  }
}

/** A check has found data to be wrong. Only this error may cause a deletion: any other says nothing about the data. */
export class InvalidData extends Error {}

export type Report = (error: WaystationError) => void;

/** Converts a reason that the relay gave. Newer relays may have reasons that this library does not know. */
export function relayError(reason: string): WaystationError {
  const isKnown = Object.hasOwn(EXPLANATIONS, reason);
  return isKnown ? new WaystationError(reason as Reason) : new WaystationError("refused", reason);
}

/** Keeps a `WaystationError`, and wraps anything else in one. */
export function asError(cause: unknown, reason: Reason): WaystationError {
  return cause instanceof WaystationError ? cause : new WaystationError(reason, undefined, cause);
}

/** Calls a listener of the application outside the library's own call stack, so that it may throw or call back. */
export function notify<T>(listener: ((value: T) => unknown) | undefined, value: T, report: Report): void {
  if (!listener) return;
  Promise.resolve(value)
    .then(listener)
    .catch((cause: unknown) => report(new WaystationError("handler_failed", undefined, cause)));
}
