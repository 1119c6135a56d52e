//! Decides whether the operator's settings admit a token. Nodes and `waystation token check` both use these rules.

use std::ops::Range;

use super::refusal::{AuthRefusal, Fault};
use super::token::Token;
use waystation_config::{AuthConfig, Issuer, Secret, Service, ServiceSet};
use waystation_domain::clock::Millis;
use waystation_security::jwk_set::JwkSet;
use waystation_security::signer::Signer;
use waystation_security::subject::MAX_SUBJECT_BYTES;
use waystation_security::subject_limits::SubjectLimits;

/// The claim that lists the services for which a token is good. Providers use `scope` for their own purposes.
pub const SERVICES_CLAIM: &str = "waystation_services";

/// The claim that replaces the settings for the limits of the token's subject.
pub const LIMITS_CLAIM: &str = "waystation_limits";

/// How far the clock of the signer may be ahead, for the claim `nbf`.
const LEEWAY_SECS: f64 = 60.0;

/// Values of `exp` that are taken for milliseconds by mistake: the years 2001 to 2200 in that unit. Values that people
/// use for "never", such as the year 9999 in seconds or the largest integer, lie outside this range.
const MILLISECONDS: Range<f64> = 1e12..7.26e12;

/// The claims in which providers name the client if a token has no audience.
const CLIENT_CLAIMS: [&str; 2] = ["client_id", "azp"];

/// The settings that a token is compared with.
pub struct Policy {
    config: AuthConfig,
    pub(super) issuers: Vec<Issuer>,
    audiences: Vec<String>,
    pub(super) secrets: Vec<Secret>,
}

/// The contents of a valid token.
pub struct Verified {
    /// The user's name at this relay.
    pub subject: String,
    /// The services that the token lists; `None` if it is good for all.
    pub services: Option<ServiceSet>,
    /// The limits that the token sets.
    pub limits: SubjectLimits,
    /// The claim `exp`.
    pub expires: Millis,
    /// Whether the token was signed with the secondary secret.
    pub by_secondary: bool,
    /// The key that has signed the token.
    pub signer: Signer,
}

/// Why a token is not valid.
pub struct Rejected {
    /// All faults of the token. There is at least one, and the client is told only the first.
    pub faults: Vec<Fault>,
    /// Whether the signature is valid, in which case the claims really come from the issuer.
    pub is_signed: bool,
}

impl Policy {
    /// Prepares the settings for many tokens.
    #[must_use]
    pub fn new(config: &AuthConfig) -> Self {
        let secrets = config.secret.iter().chain(&config.secondary_secret).cloned().collect();
        Self { config: config.clone(), issuers: config.issuers(), audiences: config.audiences(), secrets }
    }

    /// Returns the index of the issuer whose keys must verify the token. If `iss` matches no issuer, that is the first.
    pub(super) fn signer(&self, token: &Token<'_>) -> usize {
        self.issuer(token).unwrap_or_default()
    }

    /// Verifies a token. `keys` are the public keys of the issuer that the token names, if that issuer has any.
    ///
    /// # Errors
    /// Every fault that the token has.
    pub fn verify(&self, token: &Token<'_>, keys: Option<&JwkSet>, now: Millis) -> Result<Verified, Rejected> {
        let issuer = self.issuer(token);
        let signer = *issuer.as_ref().unwrap_or(&0);
        // A token of an unknown issuer is refused anyway. The secret then only decides whether the refusal is logged.
        let takes_secret = issuer.is_err() || self.takes_secret(token, signer);
        let signature = token.verify(signer, if takes_secret { &self.secrets } else { &[] }, keys);
        match (signature, self.subject(token, signer), issuer, self.audience(token), expiry(token, now), limits(token))
        {
            (Ok((signer, by_secondary)), Ok(subject), Ok(_), Ok(()), Ok(expires), Ok(limits)) => {
                Ok(Verified { subject, services: services(token), limits, expires, by_secondary, signer })
            }
            (signature, subject, issuer, audience, expiry, limits) => {
                let is_signed = signature.is_ok();
                // If `iss` matches none of several issuers, a wrong signature means nothing, so it is not reported.
                let signature = signature.err().filter(|_| issuer.is_ok() || self.issuers.len() == 1);
                let faults = [signature, subject.err(), issuer.err(), audience.err(), expiry.err(), limits.err()];
                Err(Rejected { faults: faults.into_iter().flatten().collect(), is_signed })
            }
        }
    }

    /// Returns the index of the issuer that the claim `iss` names. Any token passes if no issuer is configured.
    fn issuer(&self, token: &Token<'_>) -> Result<usize, Fault> {
        let Some(setting) = &self.config.issuer else { return Ok(0) };
        let is_named = |issuer: &Issuer| token.strings("iss").any(|name| issuer.name.as_deref() == Some(name));
        self.issuers.iter().position(is_named).or_else(|| self.names_whole_list(token).then_some(0)).ok_or_else(|| {
            AuthRefusal::Issuer.because(format!("{}, but RELAY_AUTH_ISSUER is {setting:?}", token.describe("iss")))
        })
    }

    /// Whether `iss` equals the whole setting, which is then not a list but a single name with commas, such as
    /// `CN=id,O=Example`.
    fn names_whole_list(&self, token: &Token<'_>) -> bool {
        self.config.issuer.as_deref().is_some_and(|whole| token.claim("iss") == whole)
    }

    /// Whether the shared secret may verify this token. It may if it belongs to the issuer. It also may if the setting
    /// is a single name with commas, unless that begins with a provider's URL, whose users the secret must not sign
    /// for.
    fn takes_secret(&self, token: &Token<'_>, signer: usize) -> bool {
        let Issuer { name, takes_secret, .. } = &self.issuers[signer];
        *takes_secret || (self.names_whole_list(token) && name.as_ref().is_some_and(|name| !name.contains("://")))
    }

    /// Checks `aud` against the setting. If the token has no `aud`, the configured substitute claims are checked.
    fn audience(&self, token: &Token<'_>) -> Result<(), Fault> {
        let Some(setting) = &self.config.audience else { return Ok(()) };
        // The whole setting counts too, because it may be one audience with commas.
        let is_listed = |value: &str| value == setting || self.audiences.iter().any(|audience| audience == value);
        // Substitutes apply only without `aud`: a token that states an audience is meant for nobody else.
        let has_none = token.claim("aud").as_array().map_or(token.claim("aud").is_null(), Vec::is_empty);
        let substitutes = self.config.audience_claims.iter().map(String::as_str).filter(|_| has_none);
        let compared = std::iter::once("aud").chain(substitutes);
        if compared.clone().flat_map(|claim| token.strings(claim)).any(is_listed) {
            return Ok(());
        }
        let found = Vec::from_iter(compared.clone().map(|claim| token.describe(claim))).join(" and ");
        let is_candidate =
            |claim: &&str| has_none && token.claim(claim).is_string() && !compared.clone().any(|name| name == *claim);
        let advice = CLIENT_CLAIMS.into_iter().find(is_candidate).map(|claim| {
            format!(". Its {}, which RELAY_AUTH_AUDIENCE_CLAIM={claim} would compare instead", token.describe(claim))
        });
        let advice = advice.unwrap_or_default();
        Err(AuthRefusal::Audience.because(format!("{found}, but RELAY_AUTH_AUDIENCE is {setting:?}{advice}")))
    }

    /// Returns the user's name at this relay. Two issuers may give the same `sub` to different people, so the users of
    /// all issuers but the first are called `ISSUER#SUB`. A user of the first issuer gets that form too if its `sub`
    /// could be mistaken for such a name.
    fn subject(&self, token: &Token<'_>, signer: usize) -> Result<String, Fault> {
        let sub = token.claim("sub").as_str().filter(|sub| (1..=MAX_SUBJECT_BYTES).contains(&sub.len()));
        let sub = sub.ok_or_else(|| {
            AuthRefusal::Malformed.because(format!("sub must be a string of 1 to {MAX_SUBJECT_BYTES} bytes"))
        })?;
        let mut rests = self.issuers.iter().filter_map(|issuer| sub.strip_prefix(issuer.name.as_ref()?));
        let is_qualified = signer > 0 || (self.issuers.len() > 1 && rests.any(|rest| rest.starts_with('#')));
        let issuer = self.issuers[signer].name.as_ref().filter(|_| is_qualified);
        Ok(issuer.map_or_else(|| sub.to_owned(), |issuer| format!("{issuer}#{sub}")))
    }
}

/// Reads [`SERVICES_CLAIM`], which is an array or a text with spaces or commas. Anything that is not the name of a
/// service allows nothing, so a later release can add names.
fn services(token: &Token<'_>) -> Option<ServiceSet> {
    let listed = || token.strings(SERVICES_CLAIM).flat_map(|list| list.split([' ', ','])).filter_map(Service::parse);
    (!token.claim(SERVICES_CLAIM).is_null()).then(|| ServiceSet::of(|service| listed().any(|one| one == service)))
}

/// Reads [`LIMITS_CLAIM`].
fn limits(token: &Token<'_>) -> Result<SubjectLimits, Fault> {
    SubjectLimits::from_claim(token.claim(LIMITS_CLAIM))
        .map_err(|cause| AuthRefusal::Limits.because(format!("in {LIMITS_CLAIM}, {cause}")))
}

/// Checks the claims `exp` and `nbf` against `now`, and returns the token's expiry.
fn expiry(token: &Token<'_>, now: Millis) -> Result<Millis, Fault> {
    let fault = |why: AuthRefusal, claim, rest: &str| why.because(format!("{}, {rest}", token.describe(claim)));
    let seconds = |claim| {
        let number = token.claim(claim).as_f64();
        number.ok_or_else(|| fault(AuthRefusal::Malformed, claim, "but must be a number of seconds since 1970"))
    };
    let (exp, now) = (seconds("exp")?, now.0 as f64 / 1000.0);
    let nbf = if token.claim("nbf").is_null() { 0.0 } else { seconds("nbf")? };
    if MILLISECONDS.contains(&exp) {
        Err(fault(AuthRefusal::ExpiryInMilliseconds, "exp", "which is a time in milliseconds: divide it by 1000"))
    } else if nbf > now + LEEWAY_SECS {
        Err(fault(AuthRefusal::NotYetValid, "nbf", &format!("which is in {:.0} seconds", nbf - now)))
    } else if exp <= now {
        // The expiry has no leeway, because a connection ends at that time too.
        Err(fault(AuthRefusal::Expired, "exp", &format!("which was {:.0} seconds ago", now - exp)))
    } else {
        Ok(Millis((exp * 1000.0).ceil() as u64))
    }
}
