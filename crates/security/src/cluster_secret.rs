//! The shared secret of a cluster's nodes, and the keys derived from it.
//!
//! Keys are derived with HKDF-SHA256 (RFC 5869) from a label for each purpose and the cluster id, so two clusters with
//! one secret share no key that authenticates. HKDF does not slow down guessing: the secret must be random
//! (`openssl rand -hex 32`), not a password.
//!
//! Secrets are replaced while the cluster runs, node by node. So a node may accept a *secondary* secret besides its
//! own: other nodes authenticate with either. A node itself authenticates with the first secret only, because nodes
//! that know one secret, and those of releases without a secondary one, must be able to verify it.

use std::fmt;

use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};

use waystation_domain::ids::ClusterId;

/// Shortest secret, in bytes.
pub const MIN_SECRET_BYTES: usize = 16;

const SALT: &[u8] = b"waystation cluster secret v1";
const GOSSIP: &[u8] = b"gossip aead";
const AUTHORITY: &[u8] = b"node certificate authority";
const NOISE: &[u8] = b"noise static key";
const TURN: &[u8] = b"turn credentials";
const TURN_NONCE: &[u8] = b"turn nonces";
const TURN_LINK: &[u8] = b"turn link";
const SEAL: &[u8] = b"sealed records";
const ADDRESSES: &[u8] = b"address digests";
const FINGERPRINT: &[u8] = b"fingerprint";

/// Why no keys can be derived from the operator's secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// Fewer than [`MIN_SECRET_BYTES`].
    #[error("the cluster secret has {0} bytes, but needs at least 16: generate one with `openssl rand -hex 32`")]
    Short(usize),
    /// The cryptographic library refused. It does so only for invalid lengths, and these are fixed here.
    #[error("keys could not be derived from the cluster secret: report this as a bug")]
    Derivation,
}

/// The secret from which the cluster's keys are derived. Never printed, and zeroized when dropped.
#[derive(Clone)]
pub struct ClusterSecret {
    root: Prk,
    protects: bool,
    secondary: Option<Box<Self>>,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSecret").field("protects", &self.protects).finish_non_exhaustive()
    }
}

impl ClusterSecret {
    /// Returns the operator's secret: any bytes, but at least [`MIN_SECRET_BYTES`].
    ///
    /// # Errors
    /// [`SecretError::Short`].
    pub fn from_text(text: &[u8]) -> Result<Self, SecretError> {
        if text.len() < MIN_SECRET_BYTES {
            return Err(SecretError::Short(text.len()));
        }
        Ok(Self { root: Salt::new(HKDF_SHA256, SALT).extract(text), protects: true, secondary: None })
    }

    /// Returns the same secret with `text` as the secondary secret.
    ///
    /// # Errors
    /// [`SecretError::Short`].
    pub fn with_secondary(self, text: &[u8]) -> Result<Self, SecretError> {
        Ok(Self { secondary: Some(Box::new(Self::from_text(text)?)), ..self })
    }

    /// Returns the secondary secret, if there is one.
    #[must_use]
    pub fn secondary(&self) -> Option<&Self> {
        self.secondary.as_deref()
    }

    /// Returns a secret for nodes that talk over loopback only: everybody who knows the cluster id knows its keys. It
    /// keeps two clusters on one machine apart and protects nothing.
    #[must_use]
    pub fn unprotected() -> Self {
        Self { root: Salt::new(HKDF_SHA256, SALT).extract(b""), protects: false, secondary: None }
    }

    /// Returns a secret that no other process knows.
    #[must_use]
    pub fn random() -> Self {
        let root = Salt::new(HKDF_SHA256, SALT).extract(&rand::random::<[u8; 32]>());
        Self { root, protects: true, secondary: None }
    }

    /// Returns whether the keys are secret. If not, ports between nodes may be bound to loopback only.
    #[must_use]
    pub fn protects(&self) -> bool {
        self.protects
    }

    /// Derives the key that encrypts gossip.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub fn gossip_key(&self, cluster: &ClusterId) -> Result<[u8; 32], SecretError> {
        self.derive(GOSSIP, cluster)
    }

    /// Derives the Ed25519 seed of the certificate authority that signs the nodes' certificates.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub(super) fn authority_seed(&self, cluster: &ClusterId) -> Result<[u8; 32], SecretError> {
        self.derive(AUTHORITY, cluster)
    }

    /// Derives the private half of the [`StaticKey`](waystation_crypto::noise::StaticKey) that all nodes of the cluster share.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub fn noise_key(&self, cluster: &ClusterId) -> Result<[u8; 32], SecretError> {
        self.derive(NOISE, cluster)
    }

    /// The secret that TURN credentials are signed with, unless the operator sets one, and the key of TURN nonces.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub fn turn_keys(&self, cluster: &ClusterId) -> Result<[[u8; 32]; 2], SecretError> {
        Ok([self.derive(TURN, cluster)?, self.derive(TURN_NONCE, cluster)?])
    }

    /// Derives the secret from which the nodes' TURN servers make the keys of the datagrams between them.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub fn turn_link_secret(&self, cluster: &ClusterId) -> Result<[u8; 32], SecretError> {
        self.derive(TURN_LINK, cluster)
    }

    /// Derives a value by which a database tells this cluster from others. It is no key, and may be stored.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub fn fingerprint(&self, cluster: &ClusterId) -> Result<String, SecretError> {
        Ok(hex::encode(&self.derive(FINGERPRINT, cluster)?[..8]))
    }

    /// Derives the key of the [digests of addresses](crate::address_digests). Blocks depend on it, so it stays the same
    /// if the cluster is renamed.
    ///
    /// # Errors
    /// [`SecretError::Derivation`].
    pub fn address_key(&self) -> Result<[u8; 32], SecretError> {
        self.expand(&[ADDRESSES])
    }

    /// Derives the key of secrets in the store.
    pub(super) fn seal_key(&self, cluster: &ClusterId) -> Result<[u8; 32], SecretError> {
        self.derive(SEAL, cluster)
    }

    fn derive(&self, label: &[u8], cluster: &ClusterId) -> Result<[u8; 32], SecretError> {
        self.expand(&[label, b"\0", cluster.as_str().as_bytes()])
    }

    fn expand(&self, info: &[&[u8]]) -> Result<[u8; 32], SecretError> {
        let mut key = [0; 32];
        let okm = self.root.expand(info, HKDF_SHA256).map_err(|_| SecretError::Derivation)?;
        okm.fill(&mut key).map_err(|_| SecretError::Derivation)?;
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(name: &str) -> ClusterId {
        name.parse().unwrap()
    }

    #[test]
    fn a_short_secret_is_refused_with_advice() {
        let error = ClusterSecret::from_text(b"fifteen bytes..").unwrap_err();
        assert_eq!(error, SecretError::Short(15));
        assert!(error.to_string().contains("openssl rand"));
        assert!(ClusterSecret::from_text(b"sixteen bytes...").is_ok());
    }

    #[test]
    fn each_purpose_cluster_and_secret_has_its_own_key() {
        let one = ClusterSecret::from_text(b"correct horse battery staple").unwrap();
        let two = ClusterSecret::from_text(b"correct horse battery stable").unwrap();
        let keys = [
            one.gossip_key(&cluster("a")).unwrap(),
            one.gossip_key(&cluster("b")).unwrap(),
            one.authority_seed(&cluster("a")).unwrap(),
            one.noise_key(&cluster("a")).unwrap(),
            one.turn_link_secret(&cluster("a")).unwrap(),
            two.gossip_key(&cluster("a")).unwrap(),
            ClusterSecret::unprotected().gossip_key(&cluster("a")).unwrap(),
        ];
        for (i, key) in keys.iter().enumerate() {
            assert!(keys.iter().skip(i + 1).all(|other| other != key), "key {i} comes twice");
        }
    }

    #[test]
    fn a_secondary_secret_changes_no_key_of_the_first() {
        let (first, second) = (b"correct horse battery staple", b"another secret entirely");
        let alone = ClusterSecret::from_text(first).unwrap();
        let both = alone.clone().with_secondary(second).unwrap();
        assert_eq!(both.gossip_key(&cluster("a")), alone.gossip_key(&cluster("a")));
        let secondary = both.secondary().unwrap();
        let second_alone = ClusterSecret::from_text(second).unwrap();
        assert_eq!(secondary.gossip_key(&cluster("a")), second_alone.gossip_key(&cluster("a")));
        assert!(alone.secondary().is_none());
        assert_eq!(alone.with_secondary(b"short").unwrap_err(), SecretError::Short(5));
    }

    #[test]
    fn every_node_derives_the_same() {
        let key = || ClusterSecret::from_text(b"correct horse battery staple").unwrap().gossip_key(&cluster("a"));
        assert_eq!(key(), key());
    }

    #[test]
    fn debug_shows_no_secret() {
        let secret = ClusterSecret::from_text(b"correct horse battery staple").unwrap();
        assert_eq!(format!("{secret:?}"), "ClusterSecret { protects: true, .. }");
    }
}
