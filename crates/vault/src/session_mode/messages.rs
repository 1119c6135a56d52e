//! Messages between the two endpoints of a session, and their encoding for the links between nodes.

use std::borrow::Cow;

use bytes::Bytes;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::frames;
use waystation_cluster::proto::{self, frame::Body, session_verdict};
use waystation_domain::ids::VaultId;
use waystation_wire::dcp::session::SessionId;

/// An endpoint of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Vault,
    Agent,
}

/// The outcome of a pair at the vault's node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Accepted,
    /// The vault refused, with or without a reason of its own.
    Refused(Option<String>),
    /// The vault is not registered at that node.
    NotHere,
    /// The vault has its maximum number of sessions or pending pairs.
    Full,
}

/// A message between the endpoints of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionMessage {
    /// To the vault's node: an agent asks to pair.
    Open {
        session: SessionId,
        vault: VaultId,
        /// The token by which the vault decides.
        token: String,
    },
    /// To the agent's endpoint: the outcome of its pair.
    Verdict { session: SessionId, outcome: Outcome },
    /// A message of a client.
    Data {
        session: SessionId,
        to: Side,
        /// The sequence number in this direction, from 1.
        seq: u64,
        frame: Utf8Bytes,
    },
    /// The session has ended.
    Close { session: SessionId, to: Side, reason: Cow<'static, str> },
    /// The link was renewed: the state of the sender's endpoint, for comparison.
    Sync {
        session: SessionId,
        to: Side,
        /// Number of messages that the sender's endpoint has sent.
        sent: u64,
        /// Whether the sender's endpoint knows that the vault has accepted.
        open: bool,
    },
}

impl Side {
    fn is_agent(self) -> bool {
        self == Self::Agent
    }

    fn agent_if(to_agent: bool) -> Self {
        if to_agent { Self::Agent } else { Self::Vault }
    }
}

impl From<SessionMessage> for Body {
    fn from(message: SessionMessage) -> Self {
        let id = |session: SessionId| Bytes::copy_from_slice(&session.0);
        match message {
            SessionMessage::Open { session, vault, token } => {
                Self::SessionOpen(proto::SessionOpen { session_id: id(session), vault_id: vault.to_string(), token })
            }
            SessionMessage::Verdict { session, outcome } => {
                let (outcome, reason) = outcome_to(outcome);
                let outcome = outcome.into();
                Self::SessionVerdict(proto::SessionVerdict { session_id: id(session), outcome, reason })
            }
            SessionMessage::Data { session, to, seq, frame } => Self::SessionData(proto::SessionData {
                session_id: id(session),
                frame: frame.into(),
                to_agent: to.is_agent(),
                seq,
            }),
            SessionMessage::Close { session, to, reason } => Self::SessionClose(proto::SessionClose {
                session_id: id(session),
                reason: reason.into_owned(),
                to_agent: to.is_agent(),
            }),
            SessionMessage::Sync { session, to, sent, open } => {
                Self::SessionSync(proto::SessionSync { session_id: id(session), to_agent: to.is_agent(), sent, open })
            }
        }
    }
}

impl SessionMessage {
    /// Decodes a frame from another node. Returns `None` if it is malformed or not of session mode.
    pub fn read(body: Body) -> Option<Self> {
        let id = |bytes: Bytes| Some(SessionId(bytes.as_ref().try_into().ok()?));
        Some(match body {
            Body::SessionOpen(open) => {
                Self::Open { session: id(open.session_id)?, vault: open.vault_id.as_str().into(), token: open.token }
            }
            Body::SessionVerdict(verdict) => {
                let outcome = outcome_from(verdict.outcome(), verdict.reason)?;
                Self::Verdict { session: id(verdict.session_id)?, outcome }
            }
            Body::SessionData(data) => Self::Data {
                session: id(data.session_id)?,
                to: Side::agent_if(data.to_agent),
                seq: data.seq,
                frame: frames::text(data.frame)?,
            },
            Body::SessionClose(close) => Self::Close {
                session: id(close.session_id)?,
                to: Side::agent_if(close.to_agent),
                reason: close.reason.into(),
            },
            Body::SessionSync(sync) => Self::Sync {
                session: id(sync.session_id)?,
                to: Side::agent_if(sync.to_agent),
                sent: sync.sent,
                open: sync.open,
            },
            _ => return None,
        })
    }
}

fn outcome_to(outcome: Outcome) -> (session_verdict::Outcome, String) {
    use session_verdict::Outcome as Wire;
    match outcome {
        Outcome::Accepted => (Wire::Accepted, String::new()),
        Outcome::Refused(reason) => (Wire::Refused, reason.unwrap_or_default()),
        Outcome::NotHere => (Wire::NotHere, String::new()),
        Outcome::Full => (Wire::Full, String::new()),
    }
}

fn outcome_from(outcome: session_verdict::Outcome, reason: String) -> Option<Outcome> {
    use session_verdict::Outcome as Wire;
    Some(match outcome {
        Wire::Accepted => Outcome::Accepted,
        Wire::Refused => Outcome::Refused((!reason.is_empty()).then_some(reason)),
        Wire::NotHere => Outcome::NotHere,
        Wire::Full => Outcome::Full,
        Wire::Unspecified => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_survives_the_wire() {
        let session = SessionId([7; 16]);
        let messages = [
            SessionMessage::Open { session, vault: "v".into(), token: "t".into() },
            SessionMessage::Verdict { session, outcome: Outcome::Accepted },
            SessionMessage::Verdict { session, outcome: Outcome::Refused(None) },
            SessionMessage::Verdict { session, outcome: Outcome::Refused(Some("no".into())) },
            SessionMessage::Verdict { session, outcome: Outcome::NotHere },
            SessionMessage::Verdict { session, outcome: Outcome::Full },
            SessionMessage::Data { session, to: Side::Agent, seq: 3, frame: "{}".into() },
            SessionMessage::Close { session, to: Side::Vault, reason: "over".into() },
            SessionMessage::Sync { session, to: Side::Agent, sent: 9, open: true },
        ];
        for message in messages {
            assert_eq!(SessionMessage::read(message.clone().into()), Some(message));
        }
    }

    #[test]
    fn a_malformed_frame_is_no_message() {
        let short = proto::SessionClose { session_id: vec![1; 15].into(), ..Default::default() };
        assert_eq!(SessionMessage::read(Body::SessionClose(short)), None);
        let mute = proto::SessionVerdict { session_id: vec![1; 16].into(), ..Default::default() };
        assert_eq!(SessionMessage::read(Body::SessionVerdict(mute)), None);
        assert_eq!(SessionMessage::read(Body::Notify(proto::Notify::default())), None);
    }
}
