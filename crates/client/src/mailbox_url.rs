//! The URL of a relay for mailbox clients: `ws://host:port#key`.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::url::{NotAUrl, RelayUrl};
use waystation_crypto::noise::KEY_BYTES;

/// Why a text is not such a URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAMailboxUrl {
    /// The part before `#` is not a relay's URL.
    #[error(transparent)]
    Url(#[from] NotAUrl),
    /// The part after `#` is not a Noise key.
    #[error("what follows # must be the relay's Noise key: 43 characters, as its /pubkey gives them")]
    Key,
}

/// The URL of a relay, with its Noise key if clients use Noise: `ws://host:port#key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MailboxUrl {
    /// The address of the relay.
    pub relay: RelayUrl,
    /// The relay's Noise key, if the URL has one.
    pub key: Option<[u8; KEY_BYTES]>,
}

impl FromStr for MailboxUrl {
    type Err = NotAMailboxUrl;

    fn from_str(text: &str) -> Result<Self, NotAMailboxUrl> {
        let (relay, key) = match text.trim().split_once('#') {
            Some((relay, key)) => (relay, Some(read(key).ok_or(NotAMailboxUrl::Key)?)),
            None => (text, None),
        };
        Ok(Self { relay: relay.parse()?, key })
    }
}

fn read(text: &str) -> Option<[u8; KEY_BYTES]> {
    URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_crypto::noise::StaticKey;

    #[test]
    fn the_key_follows_the_address() {
        let key = StaticKey::from_private([7; KEY_BYTES]).unwrap();
        let url: MailboxUrl = format!("http://h:1/#{}", key.public_text()).parse().unwrap();
        assert_eq!((url.relay.mailbox(), url.key), ("ws://h:1/".into(), Some(*key.public())));
        assert_eq!("ws://h:1".parse::<MailboxUrl>().unwrap().key, None);
    }

    #[test]
    fn any_other_fragment_is_refused() {
        for bad in ["ws://h:1#", "ws://h:1#y", &format!("ws://h:1#{}", "A".repeat(44))] {
            assert_eq!(bad.parse::<MailboxUrl>(), Err(NotAMailboxUrl::Key), "{bad}");
        }
        assert_eq!("ftp://h".parse::<MailboxUrl>(), Err(NotAMailboxUrl::Url(NotAUrl::Scheme)));
    }
}
