//! The reasons that a relay gives for a refusal. `docs/mailbox-protocol.md` and `docs/errors.md` list them.

use std::fmt;

macro_rules! reasons {
    ($($variant:ident $name:literal $meaning:literal,)*) => {
        /// Why the relay refuses. It prints as its meaning, followed by its name, for which the manual can be searched.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason {
            $(#[doc = concat!("`", $name, "`: ", $meaning, ".")] $variant,)*
            /// Any other fault of the token, with its name, which begins with `token_`.
            Token(String),
            /// A reason that this version does not know, with its name.
            Other(String),
        }

        impl Reason {
            pub(super) fn named(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)*
                    _ if name.starts_with("token_") => Self::Token(name.to_owned()),
                    _ => Self::Other(name.to_owned()),
                }
            }

            /// Returns the name that the reason has in the protocol and in the manual.
            #[must_use]
            pub fn name(&self) -> &str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Token(name) | Self::Other(name) => name,
                }
            }

            pub(super) fn meaning(&self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)*
                    Self::Token(_) => "the relay refuses the token; `waystation token check` says why",
                    Self::Other(_) => "the relay refuses",
                }
            }
        }
    };
}

reasons! {
    TokenMissing "token_missing" "the relay needs a token",
    TokenExpired "token_expired" "the token has expired",
    KeysUnavailable "keys_unavailable" "the node cannot fetch the keys with which it checks tokens",
    SubjectRate "subject_rate" "the token's user has reached a limit of the relay",
    SubjectConnections "subject_connections" "the token's user has reached a limit of the relay",
    SubjectQuota "subject_quota" "your storage quota at the relay is full until recipients fetch what you have sent",
    Blocked "blocked" "the relay's operator has blocked this key, user or address",
    RecipientGone "recipient_gone" "the relay's operator has blocked the recipient's key for good, so stop writing \
        to it",
    RateLimited "rate_limited" "the relay's rate limit is reached, or it is overloaded",
    MailboxFull "mailbox_full" "the mailbox is full until the recipient fetches messages",
    SenderShare "sender_share" "your share of the mailbox is full until the recipient fetches messages",
    NodeFull "node_full" "the node has no room left",
    Unavailable "unavailable" "a node or a store of the relay is not responding",
    TooLarge "too_large" "a blob exceeds the size limit of this connection",
    Unsupported "unsupported" "the relay does not support this request",
    NotFound "not_found" "no refused sender has this id",
    TooManyRefused "too_many_refused" "the list of refused senders is full",
    NotOwner "not_owner" "the mailbox belongs to another key",
    NotAKey "not_a_key" "another client uses the recipient's id as its routing token, and would get the message: check \
        the id, or have the recipient connect once",
    Anonymous "anonymous" "the sender has no key, token or sender_id, so the relay cannot tell it from others at its \
        address",
    ClockSkew "clock_skew" "this machine's clock is over a minute off the relay's",
    NoiseRequired "noise_required" "the relay requires Noise: append # and the key from its /pubkey to the URL",
    OutdatedNode "outdated_node" "the node is too old for this client: ask its operator to upgrade it to 0.6.0 or \
        later",
}

impl Reason {
    /// Whether there is no room, which somebody may make by fetching.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::MailboxFull | Self::SenderShare | Self::SubjectQuota | Self::NodeFull)
    }

    /// Returns the meaning for a request about an attachment.
    pub(super) fn meaning_for_attachment(&self) -> &'static str {
        match self {
            Self::NotFound => "the attachment was withdrawn, or has expired",
            Self::SenderShare => "your quota at the relay is full",
            Self::TooLarge => {
                "the attachment exceeds a limit of the relay, or its chunks that of a connection with Noise"
            }
            Self::Unsupported => "the relay's operator has turned attachments off",
            other => other.meaning(),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.meaning(), self.name())
    }
}

/// Whether a node that refuses a connection for this reason will refuse the same key and token again.
pub(super) fn is_final(reason: &str) -> bool {
    match reason {
        // The first passes with time, and the second when the node has fetched new keys.
        "token_not_yet_valid" | "token_unknown_key" => false,
        "blocked" | "not_owner" | "clock_skew" | "noise_required" | "invalid_proof" | "malformed" => true,
        other => other.starts_with("token_") || other == Reason::OutdatedNode.name(),
    }
}
