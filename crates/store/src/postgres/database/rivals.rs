//! Detects a split brain: a second server of the URL that accepts writes to another copy of the store.

use super::Shared;
use super::copy::Instance;
use super::search::SearchTimeout;
use crate::postgres::connect::Endpoint;

/// The most addresses of the copy in use that are remembered. Those of a load balancer change over time.
const MAX_ALIASES: usize = 64;

/// The search for such a server, with the addresses that earlier searches have ruled out.
#[derive(Default)]
pub(super) struct Rivals {
    /// The copy that was in use during the last search.
    own: Option<Instance>,
    /// Further addresses of the copy in use, such as the second address of `localhost`. Searches skip them, because
    /// each check takes one of the server's connections.
    aliases: Vec<Endpoint>,
}

impl Rivals {
    /// Returns the address of a server that accepts writes to another copy, if there is one.
    pub async fn find(&mut self, Shared { target, store_id, copy, .. }: &Shared) -> Option<Endpoint> {
        let (own, in_use) = copy.lock().clone();
        if self.own.replace(own.clone()).is_some_and(|before| !before.is(&own)) || self.aliases.len() >= MAX_ALIASES {
            self.aliases.clear();
        }
        let known = [&self.aliases[..], &[in_use]].concat();
        let mut rival = None;
        for server in target.connector.connect_all(SearchTimeout::AT_START.0, &known).await.ok()? {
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
