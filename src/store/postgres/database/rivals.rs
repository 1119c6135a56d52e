//! Finds a server of the URL that accepts writes to another copy of the store than the one in use.

use super::Shared;
use super::copy::Instance;
use super::search::Patience;
use crate::store::postgres::connect::Endpoint;

/// The most addresses of the copy in use that are remembered. Those of a load balancer change over time.
const MAX_ALIASES: usize = 64;

/// What one search leaves to the next.
#[derive(Default)]
pub(super) struct Rivals {
    own: Option<Instance>,
    /// Further addresses of that copy, such as the second one of `localhost`. They are not asked again, because each
    /// question takes one of the server's connections.
    aliases: Vec<Endpoint>,
}

impl Rivals {
    pub async fn find(&mut self, Shared { target, store_id, copy, .. }: &Shared) -> Option<Endpoint> {
        let (own, in_use) = copy.lock().clone();
        if self.own.replace(own.clone()).is_some_and(|before| !before.is(&own)) || self.aliases.len() >= MAX_ALIASES {
            self.aliases.clear();
        }
        let known = [&self.aliases[..], &[in_use]].concat();
        let mut rival = None;
        for server in target.connector.connect_all(Patience::AT_START.0, &known).await.ok()? {
            let Ok(found) = target.look(&server.connection, Some(&own)).await else { continue };
            // The monitor may have followed a failover meanwhile.
            if found.instance.is(&copy.lock().0) {
                self.aliases.push(server.endpoint);
            } else if found.store_id == *store_id {
                rival.get_or_insert(server.endpoint);
            }
        }
        rival
    }
}
