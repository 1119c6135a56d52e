//! Keeps a node without a key for tokens away from regions that require them. Its strangers could otherwise read and
//! delete the mail of those regions, and write to their users.
//!
//! Such a node refuses the link. An operator turns admission on region by region, so a region that was open when this
//! node first met it keeps its link.

use tokio::sync::watch;

use super::auth::{Rejected, Side};
use super::cluster::FederatedCluster;
use super::identity::Names;
use super::proto::{Hello, Report};
use super::{Federation, Inner};
use waystation_domain::clock::Millis;

/// The end of the names of the agreements that say whether the clients of a service need a token.
pub const ADMISSION: &str = "-admission";

/// Whether a node's clients need tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tokens {
    /// They do, since this time.
    Since(Millis),
    /// The operator has said that they do not.
    Waived,
    /// The node has no key, and nobody has said that this is meant.
    Unsaid,
}

impl Tokens {
    /// The time since which they are required, if they are.
    #[must_use]
    pub fn since(self) -> Option<Millis> {
        match self {
            Self::Since(time) => Some(time),
            Self::Waived | Self::Unsaid => None,
        }
    }
}

/// A listed region that requires tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClosedRegion {
    /// Its name.
    pub region: String,
    /// Since when it has required them.
    pub since: Millis,
}

impl Federation {
    /// Watches for the listed region that has required tokens for longest. Only a node with [`Tokens::Unsaid`] looks.
    #[must_use]
    pub fn closed_region(&self) -> watch::Receiver<Option<ClosedRegion>> {
        self.inner.closed_region.subscribe()
    }
}

impl Inner {
    /// Checks that this node would not open the region of an authenticated hello to strangers.
    pub(super) fn check_tokens(&self, side: Side, hello: &Hello) -> Result<(), Rejected> {
        let Some(since) = hello.tokens_since_ms.map(Millis) else { return Ok(()) };
        if self.settings.tokens != Tokens::Unsaid || self.is_own(hello) {
            return Ok(());
        }
        // A caller need not be listed, and must not be able to stop this node.
        if matches!(side, Side::Calling) {
            self.note_closed(hello, since);
        }
        let names = Names::of(hello);
        if self.called().iter().any(|cluster| cluster.names().is_some_and(|known| known.is_like(&names))) {
            return Ok(());
        }
        let detail = format!(
            "the region {} requires tokens, and {} has no key for them: give it the same RELAY_AUTH_ settings, or \
             RELAY_AUTH_SERVICES=none",
            hello.region, self.settings.region
        );
        Err(Rejected::new("no_key", detail))
    }

    /// Notices a region of release 0.6.0 that requires tokens, which only its report says, and without a time.
    pub(super) fn check_tokens_in_report(&self, cluster: &FederatedCluster, report: &Report) {
        let is_closed = report.agreements.iter().any(|(name, value)| name.ends_with(ADMISSION) && value == "true");
        if is_closed
            && self.settings.tokens == Tokens::Unsaid
            && let Some(hello) = cluster.hello().filter(|hello| hello.tokens_since_ms.is_none())
        {
            self.note_closed(&hello, Millis(0));
        }
    }

    fn note_closed(&self, hello: &Hello, since: Millis) {
        self.closed_region.send_if_modified(|known| {
            let is_earlier = known.as_ref().is_none_or(|known| since < known.since);
            if is_earlier {
                *known = Some(ClosedRegion { region: hello.region.clone(), since });
            }
            is_earlier
        });
    }
}
