//! The limits that a token sets for its subject, in place of the node's settings.
//!
//! Nodes keep no list of them. They travel with whatever the token has admitted: a connection, the pass of a libp2p
//! peer, or the user name of TURN credentials.

use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::str::FromStr;

use serde_json::Value;

use super::limiter::DigestKey;
use waystation_domain::spelling;
use waystation_domain::text::excerpt;

/// The name of each limit, and its highest value, which is that of the setting that it replaces. Passes are stored in
/// this order.
const LIMITS: [(&str, u64); 6] = [
    ("requests_per_minute", 100_000_000),
    ("messages_per_minute", 100_000_000),
    ("connections", 10_000_000),
    ("storage_bytes", 1 << 50),
    ("turn_allocations", 100_000),
    ("turn_bytes_per_second", u32::MAX as u64),
];

/// The value of each limit, or zero where the node's setting applies. As text, it is a list such as
/// `connections=5,storage_bytes=1GB`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SubjectLimits(pub [u64; LIMITS.len()]);

impl SubjectLimits {
    /// Reads a token's claim. That is an object, or a list as text, because some providers allow only strings.
    ///
    /// # Errors
    /// What is wrong with the claim.
    pub fn from_claim(claim: &Value) -> Result<Self, String> {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match claim {
            Value::Null => Ok(Self::default()),
            Value::String(list) => list.parse(),
            Value::Object(members) => (members.iter().filter(|(_, value)| !value.is_null()))
                .try_fold(Self::default(), |limits, (name, value)| limits.with(name, &text(value))),
            other => Err(format!("{} is not an object", excerpt(&other.to_string()))),
        }
    }

    /// Sets one limit. A misspelt name must not pass, or the user would silently get the default. Nor must zero, which
    /// means "no limit" in the settings, and "nothing" to a server that computes what is left of a plan.
    fn with(mut self, name: &str, value: &str) -> Result<Self, String> {
        let Some(at) = LIMITS.iter().position(|(known, _)| *known == name) else {
            let known = LIMITS.map(|(name, _)| name).join(", ");
            return Err(format!("there is no limit \"{}\", only {known}", excerpt(name)));
        };
        let (_, most) = LIMITS[at];
        let number = if name.contains("bytes") { spelling::bytes(value) } else { spelling::count(value) };
        self.0[at] = number
            .filter(|number| (1..=most).contains(number))
            .ok_or_else(|| format!("{name} is {}, but must be a whole number from 1 to {most}", excerpt(value)))?;
        Ok(self)
    }

    /// Returns the name and the value of each limit that is set.
    pub fn members(self) -> impl Iterator<Item = (&'static str, u64)> {
        LIMITS.into_iter().map(|(name, _)| name).zip(self.0).filter(|(_, value)| *value > 0)
    }

    /// Whether no limit is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// HTTP requests, new connections and renewals in a minute.
    #[must_use]
    pub fn request_rate(&self) -> Option<NonZeroU32> {
        self.narrow(0)
    }

    /// Mailbox messages and vault requests in a minute.
    #[must_use]
    pub fn message_rate(&self) -> Option<NonZeroU32> {
        self.narrow(1)
    }

    /// Open connections at one node.
    #[must_use]
    pub fn connections(&self) -> Option<usize> {
        self.narrow(2).map(|most| most.get() as usize)
    }

    /// The bytes that the subject has sent and that still wait in one store.
    #[must_use]
    pub fn storage_bytes(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.0[3])
    }

    /// TURN allocations in the cluster.
    #[must_use]
    pub fn turn_allocations(&self) -> Option<usize> {
        self.narrow(4).map(|most| most.get() as usize)
    }

    /// The bytes that TURN relays in a second, in each direction.
    #[must_use]
    pub fn turn_rate(&self) -> Option<NonZeroU32> {
        self.narrow(5)
    }

    fn narrow(&self, at: usize) -> Option<NonZeroU32> {
        NonZeroU32::new(self.0[at].try_into().unwrap_or(u32::MAX))
    }

    /// Returns the name of a subject in TURN credentials. It crosses the network unencrypted, so it is a digest. TURN's
    /// own limits follow after a semicolon, where the password covers them.
    #[must_use]
    pub fn turn_user(&self, subject: DigestKey) -> String {
        let ([.., allocations, rate], user) = (self.0, hex::encode(subject.0));
        let limits = Self([0, 0, 0, 0, allocations, rate]);
        if limits.is_empty() { user } else { format!("{user};{limits}") }
    }

    /// Splits what [`Self::turn_user`] has joined. Any other name is returned whole, without limits.
    #[must_use]
    pub fn of_turn_user(name: &str) -> (&str, Self) {
        let parts = name.split_once(';').filter(|(user, _)| DigestKey::from_hex(user).is_some());
        parts.and_then(|(user, limits)| Some((user, limits.parse().ok()?))).unwrap_or((name, Self::default()))
    }
}

impl FromStr for SubjectLimits {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        list.split(',').try_fold(Self::default(), |limits, member| {
            let (name, value) =
                member.split_once('=').ok_or_else(|| format!("\"{}\" is not NAME=VALUE", excerpt(member)))?;
            limits.with(name.trim(), value.trim())
        })
    }
}

impl fmt::Display for SubjectLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.members().map(|(name, value)| format!("{name}={value}"))).join(","))
    }
}
