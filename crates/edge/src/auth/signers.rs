//! Keeps track of the keys that sign tokens, so that sessions end with the key that admitted them.

use std::sync::Arc;

use tokio::sync::watch;

use super::key_server::KeyServer;
use super::policy::Policy;
use waystation_config::{Issuer, JwksSource, Secret};
use waystation_domain::clock::Millis;
use waystation_p2p::admission::Gate;
use waystation_security::reload::{Reloaded, settled};
use waystation_security::signer::Signer;

/// All keys of a node's tokens.
pub struct Signers {
    secrets: Vec<Secret>,
    issuers: Vec<(Issuer, Option<Arc<KeyServer>>)>,
    /// The keys as they were when the last change had settled. It spares each message the work of finding them, and
    /// covers the moment in which a secret moves from one file to the other.
    settled: watch::Sender<Vec<Signer>>,
}

impl Signers {
    /// `key_servers` are in the order of the policy's issuers.
    pub fn new(policy: &Policy, key_servers: &[Option<Arc<KeyServer>>]) -> Arc<Self> {
        let issuers = policy.issuers.iter().cloned().zip(key_servers.iter().cloned()).collect();
        let this = Self { secrets: policy.secrets.clone(), issuers, settled: watch::Sender::default() };
        this.settled.send_replace(this.current());
        Arc::new(this)
    }

    /// Whether a key that some node has accepted at the time `accepted` has been withdrawn since. A key that is missing
    /// from an older JWK Set may just be new.
    pub fn is_withdrawn(&self, signer: Signer, accepted: Millis) -> bool {
        if signer == Signer::UNKNOWN || self.settled.borrow().contains(&signer) {
            return false;
        }
        let server = signer.issuer().and_then(|issuer| self.issuers.get(issuer)?.1.as_ref());
        server.is_none_or(|server| server.is_newer_than(accepted)) && !self.current().contains(&signer)
    }

    /// Returns a receiver that is notified when a key may have been withdrawn.
    pub fn changes(&self) -> watch::Receiver<Vec<Signer>> {
        self.settled.subscribe()
    }

    /// Returns a task that follows the files and key servers from now on, and has `peers` check their passes.
    pub fn follow(self: Arc<Self>, peers: Option<Arc<Gate>>) -> impl Future<Output = ()> {
        let mut changes = Vec::from_iter(self.secrets.iter().filter_map(Secret::file).map(Reloaded::changes));
        changes.extend(self.issuers.iter().filter_map(|(issuer, server)| match &issuer.public_keys {
            Some(JwksSource::File(file)) => Some(file.changes()),
            _ => server.as_deref().map(KeyServer::changes),
        }));
        async move {
            loop {
                settled(&mut changes).await;
                self.settled.send_replace(self.current());
                peers.iter().for_each(|gate| gate.review_keys());
            }
        }
    }

    fn current(&self) -> Vec<Signer> {
        let mut all = Vec::from_iter(self.secrets.iter().map(|secret| Signer::of_secret(secret.current().expose())));
        for (index, (issuer, server)) in self.issuers.iter().enumerate() {
            let keys = server.as_deref().map(KeyServer::keys).or_else(|| issuer.keys_in_file());
            all.extend(keys.iter().flat_map(|keys| keys.with_id(None)).map(|key| key.signer(index)));
        }
        all
    }
}
