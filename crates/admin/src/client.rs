//! Parses the text by which an operator identifies a client in admin commands: a network, a public key, a sender's hash
//! or a token's subject. The kind is guessed from the text, unless a prefix such as `key:` states it.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ipnet::IpNet;
use multiaddr::PeerId;
use tonic::Status;

use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::SenderKey;
use waystation_domain::spelling::unquoted;
use waystation_security::address_digests::AddressDigests;
use waystation_security::blocklist::Target;
use waystation_security::limiter::DigestKey;
use waystation_security::subject::MAX_SUBJECT_BYTES;

/// The kinds of client, in the order in which they are tried when the text has no prefix.
const KINDS: [&str; 4] = ["network", "key", "sender", "subject"];

/// A client that an operator has named.
#[derive(Debug)]
pub(super) struct Client {
    pub target: Target,
    pub kind: &'static str,
    pub name: String,
}

impl Client {
    pub fn parse(text: &str) -> Result<Self, Status> {
        let text = unquoted(text);
        let prefixed = text.split_once(':').and_then(|(prefix, name)| {
            Some((KINDS.into_iter().find(|kind| kind.eq_ignore_ascii_case(prefix))?, unquoted(name)))
        });
        // Text that looks like a network is parsed only as one, so that a typo is not accepted as a subject.
        let host = text.split('/').next().unwrap_or_default();
        let is_network = host.parse::<IpAddr>().is_ok()
            || (host.contains('.') && host.chars().all(|letter| "0123456789.:*".contains(letter)));
        if prefixed.is_none() {
            check_whole(text)?;
        }
        let found = match prefixed.or(is_network.then_some(("network", text))) {
            Some((kind, name)) => Self::of(kind, name),
            None => KINDS.into_iter().find_map(|kind| Self::of(kind, text)),
        };
        found.ok_or_else(|| {
            Status::invalid_argument(
                "name a network such as 192.0.2.0/24, a key in hex or base64, a peer id, a subject of 1 to 256 bytes, \
                 or the hash of a sender",
            )
        })
    }

    /// Parses `name` as a client of this kind.
    fn of(kind: &'static str, name: &str) -> Option<Self> {
        let digest = match kind {
            "network" => {
                return network(name).map(|network| Self {
                    target: Target::Network(network),
                    kind,
                    name: network.to_string(),
                });
            }
            // A libp2p peer id is hashed like a subject, because it is also the peer's user name for TURN.
            "key" if name.parse::<PeerId>().is_ok() && name.len() > 44 => DigestKey::of_subject(name),
            "key" => DigestKey::of_key(&public_key(name)?),
            "sender" => DigestKey::from_hex(name)?,
            _ => is_subject(name).then(|| DigestKey::of_subject(name))?,
        };
        Some(Self { target: Target::Digest(digest), kind, name: name.to_owned() })
    }

    /// The targets under which this client can be blocked. A key has two, because a peer id is a spelling of it.
    pub fn targets(&self) -> Vec<Target> {
        let Some(key) = self.key() else { return vec![self.target] };
        [DigestKey::of_key(&key), DigestKey::of_subject(&ClientId(key).peer_id())].map(Target::Digest).into()
    }

    fn key(&self) -> Option<[u8; 32]> {
        key_in(&self.name).filter(|_| self.kind == "key")
    }

    /// The key under which the store accounts for this client's blobs. For an address it is the plain hash, from which
    /// each node gets to all spellings. Fails for a network of several addresses.
    pub fn sender(&self) -> Result<SenderKey, Status> {
        let several = || {
            Status::invalid_argument(
                "blobs are not stored by network: name one address, or a sender that `senders` lists",
            )
        };
        let digest = self.key().map(|key| DigestKey::of_key(&key)).or(digest_of(self.target));
        digest.map(|digest| SenderKey(digest.0)).ok_or_else(several)
    }
}

/// Refuses what is evidently a part of a hash or a key. Any text can be a subject, so it would be accepted as one, and
/// match nobody. Decimal numbers pass, and so do the lengths of MongoDB's ids and of SHA-1, which are common subjects.
pub(super) fn check_whole(text: &str) -> Result<(), Status> {
    let digits = text.replace("...", "").replace('…', "");
    let has_odd_length = (8..64).contains(&digits.len()) && ![24, 32, 40].contains(&digits.len());
    let is_shortened = digits.len() < text.len() || (has_odd_length && digits.contains(char::is_alphabetic));
    if is_shortened && digits.chars().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(Status::invalid_argument(
            "this looks like a shortened hash: give all 32 digits of a sender's hash, or all 64 of a key. If it is a \
             subject, write subject: before it",
        ));
    }
    Ok(())
}

/// Returns the hash by which lists and logs show a target. For a single client, this is its sender hash.
pub(super) fn hash_of(target: Target, addresses: &AddressDigests) -> String {
    match target {
        Target::Digest(digest) => hex::encode(digest.0),
        Target::Network(_) => hex::encode(concealed(target, addresses).0),
    }
}

/// Returns a keyed digest of a target, which is the same for all spellings of an address.
pub(super) fn concealed(target: Target, addresses: &AddressDigests) -> DigestKey {
    addresses.conceal(digest_of(target).unwrap_or_else(|| DigestKey::of(&[b"network", target.to_string().as_bytes()])))
}

/// Returns the hash by which the audit trail shows a user. It never changes, and is that of a block of this key or
/// subject. An id that looks like a hash or has a prefix is hashed as it is, because it is also erased as it is.
#[must_use]
pub fn user_hash(id: &str) -> String {
    hex::encode(
        public_key(unquoted(id)).map_or_else(|| DigestKey::of_subject(unquoted(id)), |key| DigestKey::of_key(&key)).0,
    )
}

/// Describes a user for the audit trail. A peer id comes with the hash of its key, which finds the user in either
/// spelling.
pub(super) fn describe_user(id: &str) -> String {
    let of_key = ClientId::from_peer_id(unquoted(id)).map(|key| format!(" with key {}", user_hash(&key.to_string())));
    user_hash(id) + &of_key.unwrap_or_default()
}

/// Describes the user whom an operator inspects, and the sender who is asked about, if there is one.
pub(super) fn describe_inspected(id: &str, from: &str) -> String {
    let user = |id| describe_user(without_prefix(id).0);
    if from.is_empty() { user(id) } else { format!("{} from {}", user(id), user(from)) }
}

/// Returns an id without `subject:`, and whether it had that.
pub(super) fn without_prefix(id: &str) -> (&str, bool) {
    let id = unquoted(id);
    let prefixed = id.split_once(':').filter(|(prefix, _)| prefix.eq_ignore_ascii_case("subject"));
    prefixed.map_or((id, false), |(_, name)| (unquoted(name), true))
}

/// The digest of a target that stands for one client, or `None` for a larger network.
fn digest_of(target: Target) -> Option<DigestKey> {
    match target {
        Target::Digest(digest) => Some(digest),
        Target::Network(network) => (network.prefix_len() == single_client_prefix(network.addr()))
            .then(|| DigestKey::of_address(network.addr().into())),
    }
}

/// Parses a public key in any spelling, which includes the libp2p peer id of an Ed25519 key.
pub(super) fn key_in(text: &str) -> Option<[u8; 32]> {
    public_key(text).or_else(|| ClientId::from_peer_id(text).map(|key| key.0))
}

/// Returns the id of the mailbox that an operator means. That of a peer is its key in hex.
pub(super) fn mailbox_id(text: &str) -> String {
    ClientId::from_peer_id(unquoted(text)).map_or_else(|| text.to_owned(), |key| key.to_string())
}

/// Parses a public key in hex, as mailbox clients write it, or in base64, as vaults do.
fn public_key(text: &str) -> Option<[u8; 32]> {
    hex::decode(text).ok().or_else(|| STANDARD_NO_PAD.decode(text.strip_suffix('=')?).ok())?.try_into().ok()
}

/// Parses a CIDR network, or a single address as the network of that one client.
fn network(text: &str) -> Option<IpNet> {
    let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() else {
        return text.parse().ok().as_ref().map(IpNet::trunc);
    };
    let address = address.to_canonical();
    IpNet::new(address, single_client_prefix(address)).ok().as_ref().map(IpNet::trunc)
}

/// The prefix length that stands for one client. An IPv6 subscriber owns a whole /64.
fn single_client_prefix(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 64 }
}

/// Whether this can be a user's name, which is `SUB` or `ISSUER#SUB`.
fn is_subject(name: &str) -> bool {
    let fits = |part: &str| (1..=MAX_SUBJECT_BYTES).contains(&part.len());
    fits(name) || name.split_once('#').is_some_and(|(issuer, sub)| fits(issuer) && fits(sub))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_spellings_name_the_same_client() {
        let key = [0xab; 32];
        let (lower, upper, base64) = (hex::encode(key), hex::encode_upper(key), STANDARD_NO_PAD.encode(key) + "=");
        for (kind, spellings) in [
            ("key", [&*lower, &upper, &base64]),
            ("network", ["192.0.2.1", "::ffff:192.0.2.1", "Network: 192.0.2.1/32"]),
            ("network", ["2001:db8::1", "[2001:DB8::2]", "2001:db8::3/64"]),
            ("subject", ["auth0|1:a", "\u{feff}\"auth0|1:a\"\r\n", "subject:auth0|1:a"]),
        ] {
            let clients = spellings.map(|text| Client::parse(text).unwrap());
            assert!(
                clients.iter().all(|client| (client.kind, client.target) == (kind, clients[0].target)),
                "{clients:?}"
            );
        }
        for id in [&*lower, &upper, &base64, " 'alice'\r\n"] {
            assert_eq!(user_hash(id), hash_of(Client::parse(id).unwrap().target, &AddressDigests::default()));
        }
        assert_ne!(user_hash(&lower[..32]), lower[..32]);
        for text in ["", "192.0.2.0/33", "192.0.2.*", "192.0.2.1:80", "key:alice", &"x".repeat(257)] {
            assert!(Client::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_shortened_hash_is_no_subject_unless_its_prefix_says_so() {
        let key = "5f3a".repeat(16);
        let dotted = [format!("{}…", &key[..4]), format!("{}...{}", &key[..20], &key[..4])];
        for text in [8, 12, 16, 31, 33, 63].map(|digits| key[..digits].to_owned()).iter().chain(&dotted) {
            assert!(Client::parse(text).unwrap_err().message().contains("shortened"), "{text}");
            assert_eq!(Client::parse(&format!("subject:{text}")).unwrap().kind, "subject");
        }
        for subject in ["ada", "108204268033311374519", &key[..24], &key[..40], "5f3a5f3a-5f3a"] {
            assert_eq!(Client::parse(subject).unwrap().kind, "subject");
        }
    }

    proptest! {
        #[test]
        fn any_target_survives_being_stored(text in "(key:|network:)?[0-9a-f:./]{0,66}|\\PC*") {
            if let Ok(Client { target, .. }) = Client::parse(&text) {
                prop_assert_eq!(Target::parse(&target.to_string()), Some(target));
            }
        }
    }
}
