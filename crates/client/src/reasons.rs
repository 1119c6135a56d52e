//! Explains the reasons that a relay gives for a refusal. `docs/mailbox-protocol.md` and `docs/errors.md` list them.

/// The client's own reason for a node that lacks a feature on which the client relies.
pub(super) const OUTDATED_NODE: &str = "outdated_node";

/// Returns the meaning of a reason, followed by the reason itself, for which the manual can be searched.
#[must_use]
pub fn explain(reason: &str) -> String {
    let meaning = match reason {
        "token_missing" => "the relay needs a token: pass --token-file, or set WAYSTATION_TOKEN",
        "token_expired" => "the token has expired",
        token if token.starts_with("token_") => "the relay refuses the token; `waystation token check` says why",
        "keys_unavailable" => "the node cannot fetch the keys with which it checks tokens",
        "subject_rate" | "subject_connections" => "the token's user has reached a limit of the relay",
        "blocked" => "the relay's operator has blocked this key, user or address",
        "rate_limited" => "the relay's rate limit is reached, or it is overloaded",
        "mailbox_full" => "the mailbox is full until the recipient fetches messages",
        "sender_share" => "your share of the mailbox is full until the recipient fetches messages",
        "node_full" => "the node has no room left",
        "unavailable" => "a node or a store of the relay is not responding",
        "too_large" => "a blob exceeds the size limit of this connection",
        "not_found" => "no refused sender has this id",
        "too_many_refused" => "the list of refused senders is full",
        "not_owner" => "the mailbox belongs to another key",
        "not_a_key" => {
            "another client uses the recipient's id as its routing token, and would get the message: check the id, or \
             have the recipient connect once"
        }
        "anonymous" => {
            "the sender has no key, token or sender_id, so the relay cannot tell it from others at its address"
        }
        "clock_skew" => "this machine's clock is over a minute off the relay's",
        "noise_required" => "the relay requires Noise: append # and the key from its /pubkey to the URL",
        OUTDATED_NODE => "the node is too old for this client: ask its operator to upgrade it to 0.5.0 or later",
        _ => "the relay refuses",
    };
    format!("{meaning} ({reason})")
}

/// Whether a refusal means that there is no room, which somebody may make by fetching.
pub(super) fn is_full(reason: &str) -> bool {
    matches!(reason, "mailbox_full" | "sender_share" | "node_full")
}

/// Like [`explain`], for a request about an attachment.
pub(super) fn explain_for_attachment(reason: &str) -> String {
    let meaning = match reason {
        "not_found" => "the attachment was withdrawn, or has expired",
        "sender_share" => "your quota at the relay is full",
        "too_large" => "the attachment exceeds a limit of the relay, or its chunks that of a connection with Noise",
        "unsupported" => "the relay's operator has turned attachments off",
        _ => return explain(reason),
    };
    format!("{meaning} ({reason})")
}

/// Whether a node that refuses a connection for this reason will refuse the same key and token again.
pub(super) fn is_final(reason: &str) -> bool {
    match reason {
        // The first passes with time, and the second when the node has fetched new keys.
        "token_not_yet_valid" | "token_unknown_key" => false,
        "blocked" | "not_owner" | "clock_skew" | "noise_required" | "invalid_proof" | "malformed" | OUTDATED_NODE => {
            true
        }
        other => other.starts_with("token_"),
    }
}
