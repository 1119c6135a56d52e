//! Why an order has brought no certificate.

use std::time::Duration;

use waystation_domain::causes::with_causes;
use waystation_store::StoreError;

/// Longest text of the authority that is kept, in bytes. A link with a token takes several hundred.
const MAX_TEXT_BYTES: usize = 2400;

/// The prefix of the types of ACME's errors (RFC 8555, section 6.7).
const ERROR_PREFIX: &str = "urn:ietf:params:acme:error:";

/// A failed step of an order.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(super) struct Failure {
    pub cause: Cause,
    pub text: String,
}

/// The causes that are followed by different steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The authority could not check the name. It allows few such failures.
    Validation,
    /// The authority asks for no call within this time.
    Limited(Duration),
    /// The authority does not know the account, as after a reset of its database.
    UnknownAccount,
    /// The authority knows the account and does not serve it, as when it was closed.
    RefusedAccount,
    /// The authority has issued a certificate that is of no use. It issues only a few.
    Unusable,
    /// The authority does not answer, or fails for a reason of its own.
    Unreachable,
    /// The authority has refused the request, its answer makes no sense, or the store fails.
    Other,
}

impl Failure {
    /// The text may come from the authority, and goes to logs and terminals. One that is too long loses its middle,
    /// because the advice and its link come last.
    pub(super) fn new(cause: Cause, text: impl AsRef<str>) -> Self {
        let mut text = text.as_ref().replace(char::is_control, " ");
        if text.len() > MAX_TEXT_BYTES {
            let [start, end] = [MAX_TEXT_BYTES / 3, text.len() - MAX_TEXT_BYTES * 2 / 3];
            text.replace_range(text.floor_char_boundary(start)..text.ceil_char_boundary(end), " … ");
        }
        Self { cause, text }
    }
}

impl From<instant_acme::Problem> for Failure {
    fn from(problem: instant_acme::Problem) -> Self {
        let kind = problem.r#type.as_deref().map_or("error", |kind| kind.trim_start_matches(ERROR_PREFIX));
        let cause = match kind {
            "accountDoesNotExist" => Cause::UnknownAccount,
            "unauthorized" | "externalAccountRequired" => Cause::RefusedAccount,
            "serverInternal" | "badNonce" => Cause::Unreachable,
            _ => Cause::Other,
        };
        // The detail may only refer to the subproblems (RFC 8555, section 6.7.1).
        let details = problem.subproblems.iter().filter_map(|subproblem| subproblem.detail.as_deref());
        let details: Vec<_> = problem.detail.as_deref().into_iter().chain(details).collect();
        Self::new(cause, format!("the authority says {kind}: {}", details.join(": ")))
    }
}

impl From<instant_acme::Error> for Failure {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => problem.into(),
            instant_acme::Error::Other(error) => match error.downcast::<Self>() {
                Ok(failure) => *failure,
                Err(error) => Self::new(Cause::Other, with_causes(&*error)),
            },
            instant_acme::Error::Json(error) => {
                Self::new(Cause::Other, format!("RELAY_ACME_DIRECTORY does not answer as an ACME server: {error}"))
            }
            error => Self::new(Cause::Other, with_causes(&error)),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::new(Cause::Other, format!("the store fails: {error}"))
    }
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::new(Cause::Other, format!("no key or request can be made: {error}"))
    }
}
