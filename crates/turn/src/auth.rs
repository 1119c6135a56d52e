//! Credentials. Time-limited ones ("A REST API For Access To TURN Services") need no list of users: the user name is
//! `expiry:user`, or the expiry alone, and the password is an HMAC over it. Fixed users come from a file.

use multiaddr::PeerId;
use stun_types::message::Message;

use waystation_config::{Secret, TurnPassword, TurnServerConfig};
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_security::limiter::DigestKey;
use waystation_security::subject_limits::SubjectLimits;
use waystation_security::turn_password::turn_password;

use super::integrity::Key;
use super::quota::UserDigest;
use super::refusal::TurnRefusal;
use super::shared::Shared;

/// Longest user name, in bytes (RFC 8489, section 14.3).
const MAX_USERNAME_BYTES: usize = 508;

/// Credentials with which a client has signed a request.
pub struct Credentials {
    pub username: String,
    pub password: TurnPassword,
    pub key: Key,
    /// Whether they are those of a fixed user, and so do not expire.
    pub is_fixed: bool,
    /// The time at which the nonce of the request was made; zero if another port of the client got it.
    pub nonce: Millis,
}

impl Credentials {
    /// Finds the password with which a request of `username` is signed. If the client has an allocation of that user,
    /// only its password, `known`, is tried.
    pub fn verify(
        shared: &Shared,
        message: &Message<'_>,
        username: &str,
        known: Option<&TurnPassword>,
        nonce: Millis,
    ) -> Result<Self, TurnRefusal> {
        let settings = &shared.settings;
        let signed_with = |password: TurnPassword, is_fixed| {
            let key = Key::new(username, &password, &settings.config.realm);
            key.has_signed(message).then(|| Self { username: username.to_owned(), password, key, is_fixed, nonce })
        };
        let made_with = |secret: &Secret| {
            // A secret is empty once it is withdrawn, and anybody could sign with that.
            let secret = Some(secret.current()).filter(|secret| !secret.expose().is_empty())?;
            signed_with(TurnPassword::Text(turn_password(secret.expose(), username)), false)
        };
        let by_secondary =
            |secret: Option<&Secret>, name| made_with(secret?).inspect(|_| shared.metrics.used_secondary(name));
        let fixed = settings.config.users.as_ref().and_then(|users| users.current().password(username).cloned());
        let credentials = match (known, &fixed) {
            (Some(password), _) => signed_with(password.clone(), fixed.is_some()),
            (None, Some(password)) => signed_with(password.clone(), true),
            (None, None) => made_with(&settings.secret)
                .or_else(|| by_secondary(settings.config.secondary_secret.as_ref(), "turn"))
                .or_else(|| by_secondary(shared.secondary_secret.get(), "cluster")),
        };
        credentials.ok_or_else(|| match fixed {
            Some(TurnPassword::Key(_)) => TurnRefusal::UserKey,
            Some(TurnPassword::Text(_)) => TurnRefusal::User,
            None if settings.config.users.is_some() && Username::parse(username).is_none() => TurnRefusal::User,
            None if settings.secret.file().is_some() => TurnRefusal::SecretOfFile,
            None => TurnRefusal::Secret,
        })
    }

    /// The limits of the token for which the credentials were issued.
    pub fn limits(&self) -> SubjectLimits {
        Username::parse(&self.username).filter(|_| !self.is_fixed).map(|name| name.limits).unwrap_or_default()
    }

    /// The user's quota by the settings. Its default is only for the names that the relay issues, peer ids and digests
    /// of subjects, because a media server may give everybody the same name.
    pub fn max_allocations(&self, config: &TurnServerConfig) -> usize {
        let user = Username::parse(&self.username).map_or("", |name| name.user);
        let is_digest = user.len() == 2 * size_of::<DigestKey>() && user.bytes().all(|byte| byte.is_ascii_hexdigit());
        // A program that embeds the relay may have changed only this field.
        let is_chosen = !config.has_default_user_allocations();
        let applies = !self.is_fixed && (is_chosen || is_digest || user.parse::<PeerId>().is_ok());
        if applies { config.user_allocations } else { config.fixed_user_allocations }
    }

    /// The digest by which all nodes count the user; `None`: the credentials have expired.
    pub fn user(&self, client: AddressKey, now: Millis) -> Option<UserDigest> {
        if self.is_fixed {
            return Some(UserDigest::of(&self.username));
        }
        Username::parse(&self.username).filter(|name| !name.has_expired(now)).map(|name| name.digest(client))
    }
}

/// Whether this is still the user's password, in the list of fixed users or by one of the secrets.
pub fn is_current(shared: &Shared, username: &str, password: &TurnPassword) -> bool {
    let settings = &shared.settings;
    let secrets = [Some(&settings.secret), settings.config.secondary_secret.as_ref(), shared.secondary_secret.get()];
    let makes_it = |secret: Secret| {
        !secret.expose().is_empty() && *password == TurnPassword::Text(turn_password(secret.expose(), username))
    };
    settings.config.users.as_ref().is_some_and(|users| users.current().password(username) == Some(password))
        || secrets.into_iter().flatten().map(Secret::current).any(makes_it)
}

/// A parsed user name of time-limited credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Username<'a> {
    /// The end of the time in which allocations can be made, in seconds since 1970.
    expires: u64,
    /// The user; empty if none is named.
    pub user: &'a str,
    limits: SubjectLimits,
}

impl<'a> Username<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let (expires, user) = text.split_once(':').unwrap_or((text, ""));
        let (user, limits) = SubjectLimits::of_turn_user(user);
        (text.len() <= MAX_USERNAME_BYTES).then_some(Self { expires: expires.parse().ok()?, user, limits })
    }

    /// The digest by which all nodes count the user. It leaves out the expiry, which changes with each new credential.
    /// If no user is named, all clients that got credentials in the same second have the same ones, so the digest
    /// includes the client's address.
    pub fn digest(&self, client: AddressKey) -> UserDigest {
        match self.user {
            "" => UserDigest::of(&format!("{}@{client}", self.expires)),
            user => UserDigest::of(user),
        }
    }

    pub fn has_expired(&self, now: Millis) -> bool {
        self.expires <= now.0 / 1000
    }
}

/// The user name that operators see: without the expiry, or whole if it names no user.
pub fn user_of(username: &str) -> &str {
    Username::parse(username).map(|name| name.user).filter(|user| !user.is_empty()).unwrap_or(username)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_username_has_its_expiry_and_its_user() {
        let name = Username::parse("1800000000:peer:with:colons").unwrap();
        assert_eq!(name.user, "peer:with:colons");
        assert!(!name.has_expired(Millis(1_799_999_999_999)) && name.has_expired(Millis(1_800_000_000_000)));
        for nameless in ["1800000000", "1800000000:"] {
            assert_eq!(Username::parse(nameless), Some(Username { user: "", ..name }));
        }
        // A name that somebody has chosen at another server with the same secret sets no limits.
        assert!(Username::parse("1:ann;turn_allocations=9").unwrap().limits.is_empty());
        for bad in ["", "peer", "soon:peer", "-1:peer", &format!("1:{}", "x".repeat(508))] {
            assert_eq!(Username::parse(bad), None, "{bad}");
        }
    }
}
