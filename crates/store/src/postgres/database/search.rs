//! Searches the servers of the URL that accept writes, and picks the one with the cluster's copy of the store.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::choice::Choice;
use super::copy::{ObservedStore, Ownership};
use super::failure::{Failure, Kind};
use super::status::Report;
use super::target::Target;
use crate::postgres::connect::Reached;

/// How long a node that applies for another cluster's store waits for an objection. The monitor of a running node
/// checks for applicants every second.
const OBJECTION_TIME: Duration = Duration::from_secs(5);

/// A server, and its store; `None` if the schema is absent or empty.
type Candidate = (Reached, Option<ObservedStore>);

/// How long a search waits for the other hosts once one has answered. The timeout doubles after each search, until one
/// succeeds. A frozen host thus delays a failover only briefly, and a slow host is still found eventually.
pub(super) struct SearchTimeout(pub Duration);

impl SearchTimeout {
    /// A starting node can wait longer because it has no clients yet, and should because it may not know which copy its
    /// cluster has chosen.
    pub const AT_START: Self = Self(Duration::from_secs(3));
    pub const AT_FAILOVER: Self = Self(Duration::from_secs(1));
    const MAX: Duration = Duration::from_secs(30);
}

/// Finds or creates the store of a starting node, and records the node's cluster in it.
pub(super) async fn find_or_create_store(
    target: &Target,
    choice: &mut Choice,
    search_timeout: &mut SearchTimeout,
) -> Result<(Reached, ObservedStore, Report), Failure> {
    let candidates = candidates(target, search_timeout).await?;
    for (server, found) in &candidates {
        let Some(found) = found.as_ref().filter(|found| !choice.may_take_over(found)) else { continue };
        if let Some(fingerprint) = choice.own_fingerprint_if_foreign(found) {
            let ownership = Ownership { refused: Some(fingerprint.clone()), ..found.ownership.clone() };
            target.write_ownership(&server.connection, &mut found.clone(), ownership).await.ok();
        }
    }
    let (server, found) = best(choice, candidates)?;
    let connection = &server.connection;
    let mut found = target.prepare(connection, found).await?;
    // Another node may have created the store at the same moment, so the store is checked again.
    choice.judge(&found, &server.endpoint)?;
    let report = target.report(connection).await?;
    if report.is_clock_wrong() {
        return Err(Failure::clock());
    }
    if choice.own_fingerprint_if_foreign(&found).is_some() {
        found = await_objection(target, choice, &server, found).await?;
    }
    choice.observe(&found);
    if let Some(ownership) = choice.record_for(&found) {
        match target.write_ownership(connection, &mut found, ownership).await {
            // A database whose disk is full can still be read. The monitor writes the record later.
            Err(failure) if failure.kind == Kind::Statement && choice.own_fingerprint_if_foreign(&found).is_none() => {}
            written => written?,
        }
    }
    choice.open(&found);
    Ok((server, found, report))
}

/// Applies to take over the store of another cluster. Fails if a running node of that cluster objects.
async fn await_objection(
    target: &Target,
    choice: &Choice,
    server: &Reached,
    mut found: ObservedStore,
) -> Result<ObservedStore, Failure> {
    let ownership =
        Ownership { applicant: choice.own_fingerprint_if_foreign(&found).cloned(), ..found.ownership.clone() };
    target.write_ownership(&server.connection, &mut found, ownership).await?;
    sleep(OBJECTION_TIME).await;
    let now = target.look(&server.connection, Some(&found.instance)).await?;
    if choice.own_fingerprint_if_foreign(&now).is_some() && now.ownership.applicant != found.ownership.applicant {
        let advice = "give each cluster its own database or RELAY_POSTGRES_SCHEMA. To change the id or the secret of a \
            cluster in one step, stop all its nodes first";
        let cause = format!("nodes with another cluster id or secret are using the schema {}", target.name);
        return Err(Failure::new(Kind::Refused, cause, advice));
    }
    tracing::warn!(
        schema = target.name,
        former = found.ownership.cluster,
        "taking the schema over from a cluster with another id or secret, of which no node uses it"
    );
    Ok(now)
}

/// Returns the servers that accept writes, each with its store. The list is never empty.
pub(super) async fn candidates(target: &Target, search_timeout: &mut SearchTimeout) -> Result<Vec<Candidate>, Failure> {
    let servers = target.connector.connect_all(search_timeout.0, &[]).await?;
    search_timeout.0 = SearchTimeout::MAX.min(2 * search_timeout.0);
    let stores = join_all(servers.iter().map(|server| target.find(&server.connection))).await;
    // A server that fails to answer may have the store, so the node must not create a new store on another server.
    if let Some(Err(failure)) = stores.iter().find(|store| store.is_err())
        && !stores.iter().any(|store| matches!(store, Ok(Some(_))))
    {
        return Err(failure.clone());
    }
    Ok(servers.into_iter().zip(stores).filter_map(|(server, store)| Some((server, store.ok()?))).collect())
}

/// Returns the best server that the node may use. Fails with the reason against the best server if the node may use
/// none, and also if two copies rank equally.
pub(super) fn best(choice: &Choice, mut candidates: Vec<Candidate>) -> Result<Candidate, Failure> {
    let judge = |(server, found): &Candidate| match found {
        Some(found) => choice.judge(found, &server.endpoint),
        None => choice.judge_empty(),
    };
    let rank = |candidate: &Candidate| candidate.1.as_ref().map(|found| (judge(candidate).is_ok(), choice.rank(found)));
    candidates.sort_by_key(|candidate| std::cmp::Reverse(rank(candidate)));
    let mut candidates = candidates.into_iter();
    let best = candidates.next().ok_or_else(|| Failure::malformed("table meta"))?;
    judge(&best)?;
    let is_rival = |other: &Candidate| {
        let are_copies =
            |(a, b): (&ObservedStore, &ObservedStore)| a.store_id == b.store_id && !a.instance.is(&b.instance);
        rank(other) == rank(&best) && best.1.as_ref().zip(other.1.as_ref()).is_some_and(are_copies)
    };
    if let Some((rival, _)) = candidates.find(is_rival) {
        let cause = format!(
            "the servers at {} and {} both accept writes to a copy of the store",
            best.0.endpoint, rival.endpoint
        );
        return Err(Failure::new(Kind::OtherCopy, cause, "stop the one that is not meant to be the primary"));
    }
    Ok(best)
}
