//! Has the authority validate the name of an order (RFC 8555, section 7.5.1).
//!
//! Authorities report a failure in different places. Let's Encrypt marks the challenge, the authorization and the order
//! as invalid. step-ca returns the error in its response to the challenge, and leaves the authorization and the order
//! pending. Others keep the challenge in the state "processing". This module therefore polls the challenge and not the
//! order.

use std::time::Duration;

use instant_acme::{AuthorizationHandle, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Order};
use tokio::time::Instant;

use super::challenge::Challenges;
use super::failure::{Cause, Failure};
use super::records::Answer;
use waystation_config::AcmeChallenge;

/// The first and the longest interval between two polls.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(3));

/// The timeout for a validation about which the authority reports nothing.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for a validation that the authority retries after an error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a validation that the authority has postponed for a long time.
const POSTPONED_TIMEOUT: Duration = Duration::from_secs(8);

/// Answers the order's challenge of this kind, and waits for the outcome. Fails with [`Cause::Validation`] if the
/// challenge does not prove control of the name. An authority that has recently validated the name poses no challenge.
pub(super) async fn validate(
    order: &mut Order,
    name: &str,
    kind: AcmeChallenge,
    challenges: &Challenges,
) -> Result<(), Failure> {
    let wanted = match kind {
        AcmeChallenge::TlsAlpn => ChallengeType::TlsAlpn01,
        AcmeChallenge::Http => ChallengeType::Http01,
    };
    let mut refusal = None;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let not_offered = || Failure::new(Cause::Validation, "the authority does not offer this challenge");
        let mut challenge = authorization.challenge(wanted.clone()).ok_or_else(not_offered)?;
        let key_authorization = challenge.key_authorization().as_str().to_owned();
        challenges.publish(kind, &challenge.token, &Answer { name: name.to_owned(), key_authorization }).await?;
        if challenge.status == ChallengeStatus::Pending {
            // The library reports the error of the challenge like a refusal of the request.
            refusal = match challenge.set_ready().await {
                Err(Error::Api(problem)) => Some(Failure::from(problem)),
                sent => sent.map(|()| None)?,
            };
        }
    }
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        await_outcome(authorization?, &wanted, refusal.take()).await?;
    }
    Ok(())
}

/// Waits until the challenge has succeeded or failed. `refusal` is the error in the authority's answer to it.
async fn await_outcome(
    mut authorization: AuthorizationHandle<'_>,
    wanted: &ChallengeType,
    refusal: Option<Failure>,
) -> Result<(), Failure> {
    let (started, mut interval) = (Instant::now(), POLL_INTERVALS.0);
    while authorization.status != AuthorizationStatus::Valid {
        tokio::time::sleep(interval).await;
        interval = (interval * 3 / 2).min(POLL_INTERVALS.1);
        let (timeout, why) = match authorization.refresh().await.map_err(Failure::from) {
            Ok(state) => {
                let challenge = state.challenges.iter().find(|challenge| challenge.r#type == *wanted);
                let error = challenge.and_then(|challenge| challenge.error.clone()).map(Failure::from);
                let timeout = match (state.status, challenge.map(|challenge| challenge.status), &error, &refusal) {
                    (AuthorizationStatus::Valid, ..) | (_, Some(ChallengeStatus::Valid), ..) => return Ok(()),
                    // The authority has failed before it could check the name.
                    (AuthorizationStatus::Pending, Some(ChallengeStatus::Pending), None, Some(refusal))
                        if refusal.cause == Cause::Unreachable =>
                    {
                        return Err(refusal.clone());
                    }
                    (AuthorizationStatus::Pending, Some(ChallengeStatus::Pending), None, None)
                    | (AuthorizationStatus::Pending, Some(ChallengeStatus::Processing), None, _) => TIMEOUT,
                    (AuthorizationStatus::Pending, Some(ChallengeStatus::Processing), ..) => RETRY_TIMEOUT,
                    _ => Duration::ZERO,
                };
                (timeout, error.or_else(|| refusal.clone()))
            }
            Err(failure) if failure.cause == Cause::Validation => (POSTPONED_TIMEOUT, Some(failure)),
            Err(failure) => return Err(failure),
        };
        if started.elapsed() >= timeout {
            // The authority might reuse a pending authorization in the next order, so this one is deactivated.
            let _ = authorization.deactivate().await;
            let unexplained = || "the authority has not validated the name, and gives no reason".to_owned();
            return Err(Failure::new(Cause::Validation, why.map_or_else(unexplained, |why| why.text)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
