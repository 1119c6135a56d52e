//! Looks at all servers of the URL that accept writes, and takes the one with the cluster's copy of the store.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::choice::Choice;
use super::copy::{Found, Owner};
use super::failure::{Failure, Kind};
use super::status::Report;
use super::target::Target;
use crate::store::postgres::connect::Reached;

/// The time in which a running node of the owner notices an applicant. Its monitor looks every second.
const OBJECTION_TIME: Duration = Duration::from_secs(5);

/// A server, and its store; `None` if the schema is absent or empty.
type Candidate = (Reached, Option<Found>);

/// How long a search waits for the other hosts once one has answered. It doubles with each search in vain, so that a
/// frozen host delays a failover little, and a slow one is found in the end.
pub(super) struct Patience(pub Duration);

impl Patience {
    /// No client waits for a node that starts, and it may know nothing of its cluster's choice.
    pub const AT_START: Self = Self(Duration::from_secs(3));
    pub const AT_FAILOVER: Self = Self(Duration::from_secs(1));
    const MOST: Duration = Duration::from_secs(30);
}

/// Finds or makes the store of a node that starts, and records the node's cluster in it.
pub(super) async fn first_contact(
    target: &Target,
    choice: &mut Choice,
    patience: &mut Patience,
) -> Result<(Reached, Found, Report), Failure> {
    let candidates = candidates(target, patience).await?;
    for (server, found) in &candidates {
        let Some(found) = found.as_ref().filter(|found| !choice.may_take_over(found)) else { continue };
        if let Some(stranger) = choice.as_stranger(found) {
            let owner = Owner { refused: Some(stranger.clone()), ..found.owner.clone() };
            target.write_owner(&server.connection, &mut found.clone(), owner).await.ok();
        }
    }
    let (server, found) = best(choice, candidates)?;
    let connection = &server.connection;
    let mut found = target.prepare(connection, found).await?;
    // Another node may have made the store at the same moment.
    choice.judge(&found, &server.endpoint)?;
    let report = target.report(connection).await?;
    if report.is_clock_wrong {
        return Err(Failure::clock());
    }
    if choice.as_stranger(&found).is_some() {
        found = await_objection(target, choice, &server, found).await?;
    }
    choice.see(&found);
    if let Some(owner) = choice.record_for(&found) {
        match target.write_owner(connection, &mut found, owner).await {
            // A database whose disk is full can still be read. The monitor writes the record later.
            Err(failure) if failure.kind == Kind::Statement && choice.as_stranger(&found).is_none() => {}
            written => written?,
        }
    }
    choice.open(&found);
    Ok((server, found, report))
}

/// Applies for the store of another cluster. Fails if a node of that cluster runs.
async fn await_objection(
    target: &Target,
    choice: &Choice,
    server: &Reached,
    mut found: Found,
) -> Result<Found, Failure> {
    let owner = Owner { applicant: choice.as_stranger(&found).cloned(), ..found.owner.clone() };
    target.write_owner(&server.connection, &mut found, owner).await?;
    sleep(OBJECTION_TIME).await;
    let now = target.look(&server.connection, Some(&found.instance)).await?;
    if choice.as_stranger(&now).is_some() && now.owner.applicant != found.owner.applicant {
        let advice = "give each cluster its own database or RELAY_POSTGRES_SCHEMA. To change the id or the secret of a \
            cluster in one step, stop all its nodes first";
        let cause = format!("nodes with another cluster id or secret are using the schema {}", target.name);
        return Err(Failure::new(Kind::Refused, cause, advice));
    }
    tracing::warn!(
        schema = target.name,
        former = found.owner.cluster,
        "taking the schema over from a cluster with another id or secret, of which no node uses it"
    );
    Ok(now)
}

/// Returns the servers that accept writes: at least one.
pub(super) async fn candidates(target: &Target, patience: &mut Patience) -> Result<Vec<Candidate>, Failure> {
    let servers = target.connector.connect_all(patience.0, &[]).await?;
    patience.0 = Patience::MOST.min(2 * patience.0);
    let stores = join_all(servers.iter().map(|server| target.find(&server.connection))).await;
    // No answer does not mean that a server has no store, so it forbids making one elsewhere.
    if let Some(Err(failure)) = stores.iter().find(|store| store.is_err())
        && !stores.iter().any(|store| matches!(store, Ok(Some(_))))
    {
        return Err(failure.clone());
    }
    Ok(servers.into_iter().zip(stores).filter_map(|(server, store)| Some((server, store.ok()?))).collect())
}

/// Returns the best server that the node may use, or else the refusal of the best one.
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
        let are_copies = |(a, b): (&Found, &Found)| a.store_id == b.store_id && !a.instance.is(&b.instance);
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
