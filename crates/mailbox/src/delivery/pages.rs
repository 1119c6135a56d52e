//! Reads the pages of a mailbox from its holders, without missing blobs that have moved or are moving.
//!
//! A moved blob is durable at its new holder, the *target*, before the old holder deletes it. A blob that is missing
//! from a page of the old holder is therefore at the target already. So no blob is skipped as long as the target is
//! read again after each page of the old holder. A holder that cannot be read delays no other.
//!
//! The target's page is then the later of the two, and a small blob moves even if a large one before it finds no room.
//! The page may thus have a blob whose predecessor reached the old holder just after that holder's page. So while blobs
//! are moving, a holder that has announced new ones is read on before the blobs of others pass the end of its page.

use std::sync::Arc;

use futures::future::join_all;

use super::merge::Merge;
use super::read_ahead::{Fetched, ReadAhead, Source};
use super::{Delivery, PAGE, Recipient, Stop};
use crate::local_store::MAX_MOVES;
use crate::session::{Holder, Holders, Location, MailboxKind, Pulled};
use waystation_cluster::proto::MailMove;
use waystation_domain::ids::StoreId;

/// Maximum number of rounds of rereading targets for one batch. Several may be needed, because blobs can move on from
/// their target, or back to the old holder.
const MAX_REREADS: usize = 3;

impl Delivery {
    /// Reads the pages that `merge` needs for the next batch, and then rereads any holders to which blobs have moved.
    pub(super) async fn read_pages(
        self: &Arc<Self>,
        to: Recipient<'_>,
        merge: &mut Merge,
        ahead: &mut ReadAhead<'_>,
    ) -> Result<(), Stop> {
        // A holder that has come back joins at once. Its blobs would otherwise wait for all later ones of the others.
        let returned = to.session.delivery.lock().take_holders_except(to.kind, |holder| merge.contains(holder));
        for holder in returned {
            merge.read_again(holder);
            ahead.forget(holder);
        }
        let mut targets = self.read_missing(to, merge, ahead).await?;
        // A federated cluster does not say where it moves blobs, so that target is known from its own announcement.
        targets.extend(to.session.delivery.lock().take_targets(to.kind));
        for round in 0.. {
            targets.retain(|target| !merge.contains(*target) || round < MAX_REREADS);
            if targets.is_empty() {
                break;
            }
            for target in targets {
                merge.follow_move(target);
                ahead.blobs_moved_to(target);
            }
            targets = self.read_missing(to, merge, ahead).await?;
        }
        expect_announced_blobs(to, merge);
        Ok(())
    }

    /// Reads the next page of every holder whose page in `merge` is used up. Returns the targets to which these holders
    /// have moved blobs.
    async fn read_missing(
        self: &Arc<Self>,
        to: Recipient<'_>,
        merge: &mut Merge,
        ahead: &mut ReadAhead<'_>,
    ) -> Result<Vec<Holder>, Stop> {
        let missing: Holders = merge.missing().collect();
        let pages =
            join_all(missing.iter().map(|holder| self.read_page(to, *holder, ahead.source(merge, *holder)))).await;
        let mut all_targets = Vec::new();
        for (holder, page) in missing.into_iter().zip(pages) {
            let Some((Pulled { page, moved_to, .. }, room)) = page? else {
                merge.leave_out(holder);
                continue;
            };
            merge.add(holder, page);
            ahead.hold(holder, room);
            let targets = moved_to.iter().take(MAX_MOVES).filter_map(|moved| self.target(to, holder, moved));
            all_targets.extend(targets.filter(|target| *target != holder));
        }
        Ok(all_targets)
    }

    /// Registers the store to which `source` has moved blobs as a holder of the session, and returns it.
    fn target(&self, to: Recipient<'_>, source: Holder, moved: &MailMove) -> Option<Holder> {
        let store: StoreId = moved.store.parse().ok()?;
        let source = to.session.delivery.lock().location(source);
        let location = match source {
            Some(Location::Federated(cluster, _)) => Some(Location::Federated(cluster, store)),
            _ if store == self.context.cluster.store => None,
            _ => Some(Location::Store(store)),
        };
        Some(to.session.delivery.lock().add_target(location.as_ref(), to.kind))
    }

    /// Reads a holder's next page after the session's cursor. Returns `None` if the holder does not answer or is in
    /// backoff.
    async fn read_page(
        self: &Arc<Self>,
        to: Recipient<'_>,
        holder: Holder,
        source: Source,
    ) -> Result<Option<Fetched>, Stop> {
        let Recipient { session, kind, mailbox, memory } = to;
        let after = session.delivery.lock().cursor(kind, holder);
        if session.delivery.lock().is_backing_off(holder) {
            // The holder failed since the last page, and waits for its retry.
            session.delivery.lock().interrupted(kind, holder);
            return Ok(None);
        }
        if holder == Holder::Here {
            let read = async {
                Ok::<_, Stop>((self.store.page(mailbox, after, PAGE).await?, self.nodes.moves_of(mailbox).await?))
            };
            if let Ok(read) = self.context.cluster.unless_stalled(read).await {
                let (mut page, moved_to) = read?;
                session.delivery.lock().answered(holder);
                memory.admit(session, &mut page)?;
                return Ok(Some((Pulled { page, moved_to, ..Pulled::default() }, None)));
            }
        } else if self.nodes.has_consent_of(session, kind, holder).await
            && self.flush_marks(session, holder).await
            && let Ok((mut pulled, room)) = source.fetch(&self.nodes, session, mailbox, holder, after).await
        {
            session.delivery.lock().answered(holder);
            if room.is_none() {
                memory.admit(session, &mut pulled.page)?;
            }
            return Ok(Some((pulled, room)));
        }
        self.leave_out(session, kind, holder);
        Ok(None)
    }
}

/// Keeps moved blobs from overtaking those that a holder has announced since its last page. Without moves, such blobs
/// are left to the next pass, so that a pass ends even if several holders are always busy.
fn expect_announced_blobs(to: Recipient<'_>, merge: &mut Merge) {
    let mut state = to.session.delivery.lock();
    if to.kind == MailboxKind::Blobs && (merge.has_followed_move() || state.has_arrivals(to.kind)) {
        for holder in state.take_announced(|holder| merge.could_pass(holder)) {
            merge.expect_more(holder);
        }
    }
}
