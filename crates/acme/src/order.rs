//! The steps of an order (RFC 8555, section 7.4). Each begins with the status that the authority reports, so any node
//! can complete an order that another has begun.

use std::net::IpAddr;
use std::time::Duration;

use instant_acme::{Account, CertificateIdentifier, Identifier, NewOrder, Order, OrderStatus, RetryPolicy};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use super::challenge::Challenges;
use super::failure::{Cause, Failure};
use super::records::OpenOrder;
use super::validation;
use waystation_security::server_certificate::ServerCertificate;

/// How the authority is asked whether the order is ready, and whether it has issued the certificate.
const POLLS: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

/// The only profile of Let's Encrypt that has IP addresses.
const PROFILE_FOR_ADDRESSES: &str = "shortlived";

/// Places an order for `name`. An order that names the certificate which it `replaces` is exempt from rate limits.
pub(super) async fn place(
    account: &Account,
    name: &str,
    replaces: Option<&ServerCertificate>,
) -> Result<Order, Failure> {
    let ip = name.parse::<IpAddr>().ok();
    let identifiers = [ip.map_or_else(|| Identifier::Dns(name.to_owned()), Identifier::Ip)];
    let has_profile = ip.is_some() && account.profiles().any(|profile| profile.name == PROFILE_FOR_ADDRESSES);
    let new = || match has_profile {
        true => NewOrder::new(&identifiers).profile(PROFILE_FOR_ADDRESSES),
        false => NewOrder::new(&identifiers),
    };
    if let Some(replaced) = replaces.and_then(|old| CertificateIdentifier::try_from(&old.leaf).ok()) {
        match account.new_order(&new().replaces(replaced)).await.map_err(Failure::from) {
            // The authority may not know the extension, or have another order or account for that certificate.
            Err(failure) if !matches!(failure.cause, Cause::Limited(_)) => {}
            placed => return placed,
        }
    }
    Ok(account.new_order(&new()).await?)
}

/// Returns an order that was placed before, unless the authority has forgotten it, or it is of another account.
pub(super) async fn resume(account: &Account, open: &OpenOrder) -> Result<Option<Order>, Failure> {
    match account.order(open.url.clone()).await.map_err(Failure::from) {
        Ok(order) => Ok(Some(order)),
        Err(failure) if matches!(failure.cause, Cause::Unreachable | Cause::Limited(_)) => Err(failure),
        Err(_) => Ok(None),
    }
}

/// Takes the steps that are left, and returns the chain of the certificate in PEM.
pub(super) async fn complete(
    order: &mut Order,
    name: &str,
    open: &OpenOrder,
    challenges: &Challenges,
) -> Result<String, Failure> {
    if order.state().status == OrderStatus::Pending {
        validation::validate(order, name, open.challenge, challenges).await?;
        order.poll_ready(&POLLS).await?;
    }
    if order.state().status == OrderStatus::Ready {
        let mut params = CertificateParams::new([name.to_owned()])?;
        params.distinguished_name = DistinguishedName::new();
        order.finalize_csr(params.serialize_request(&KeyPair::from_pem(&open.key)?)?.der()).await?;
    }
    Ok(order.poll_certificate(&POLLS).await?)
}
