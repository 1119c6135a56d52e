//! Encrypts secrets that are kept in the store, because data directories, databases and backups are plain.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};

use super::cluster_secret::{ClusterSecret, SecretError};
use waystation_domain::ids::ClusterId;

/// The keys of a cluster's secrets in the store.
pub struct Seal {
    first: RandomizedNonceKey,
    secondary: Option<RandomizedNonceKey>,
}

/// A value that was sealed.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened {
    /// The value.
    pub plain: Vec<u8>,
    /// Whether only the secondary secret opens it, so that it is lost with that secret unless it is sealed again.
    pub is_stale: bool,
}

impl Seal {
    /// Derives the keys.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub fn new(secret: &ClusterSecret, cluster: &ClusterId) -> Result<Self, SecretError> {
        let key = |secret: &ClusterSecret| {
            RandomizedNonceKey::new(&AES_256_GCM, &secret.seal_key(cluster)?).map_err(|_| SecretError::Derivation)
        };
        Ok(Self { first: key(secret)?, secondary: secret.secondary().map(key).transpose()? })
    }

    /// Returns the ciphertext, followed by its nonce. It opens under this `name` only.
    #[must_use]
    pub fn seal(&self, name: &str, mut value: Vec<u8>) -> Option<Vec<u8>> {
        let nonce = self.first.seal_in_place_append_tag(Aad::from(name), &mut value).ok()?;
        value.extend_from_slice(nonce.as_ref());
        Some(value)
    }

    /// Returns `None` if the value was sealed with another secret or under another name, or has been changed.
    #[must_use]
    pub fn open(&self, name: &str, sealed: &[u8]) -> Option<Opened> {
        let (ciphertext, nonce) = sealed.split_last_chunk::<NONCE_LEN>()?;
        let open = |key: &RandomizedNonceKey, is_stale| {
            let mut buffer = ciphertext.to_vec();
            let plain = key.open_in_place(Nonce::from(nonce), Aad::from(name), &mut buffer).ok()?;
            Some(Opened { plain: plain.to_vec(), is_stale })
        };
        open(&self.first, false).or_else(|| open(self.secondary.as_ref()?, true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &[u8] = b"the old cluster secret";
    const NEW: &[u8] = b"the new cluster secret";

    fn seal(secret: &ClusterSecret) -> Seal {
        Seal::new(secret, &"cluster".parse().unwrap()).unwrap()
    }

    #[test]
    fn a_value_opens_with_either_secret_and_its_name_only() {
        let old = seal(&ClusterSecret::from_text(OLD).unwrap());
        let new = ClusterSecret::from_text(NEW).unwrap();
        let sealed = old.seal("name", b"value".to_vec()).unwrap();
        let opened = |is_stale| Some(Opened { plain: b"value".to_vec(), is_stale });
        assert_eq!(old.open("name", &sealed), opened(false));
        assert_eq!(old.open("other", &sealed), None);
        assert_eq!(old.open("name", &sealed[1..]), None);
        assert_eq!(old.open("name", b""), None);
        assert_eq!(seal(&new).open("name", &sealed), None);
        assert_eq!(seal(&new.with_secondary(OLD).unwrap()).open("name", &sealed), opened(true));
    }
}
