//! The cluster's account at the certificate authority.

use std::time::Duration;

use instant_acme::{Account, AccountBuilder, CertificateIdentifier, Error, ExternalAccountKey, NewAccount};
use tokio::sync::Mutex;

use super::failure::{Cause, Failure};
use super::records::{self, Records};
use super::{http, schedule};
use waystation_config::AcmeConfig;
use waystation_domain::clock::Millis;
use waystation_platform::time;
use waystation_security::server_certificate::ServerCertificate;

/// The subject of the account's record: the cluster has one at each authority.
const SUBJECT: &str = "";

/// Shortest time between two replacements of a refused account. The refusal may be about the name, and authorities
/// limit new accounts too.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(86_400);

/// Most ids of former external accounts that are kept.
const MAX_FORMER_IDS: usize = 4;

pub(super) struct Authority {
    pub config: AcmeConfig,
    client: http::Client,
    records: Records,
    /// The tasks of several names must not make an account each.
    opening: Mutex<()>,
}

impl Authority {
    pub(super) fn new(config: AcmeConfig, client: http::Client, records: Records) -> Self {
        Self { config, client, records, opening: Mutex::new(()) }
    }

    /// Returns the cluster's account. Makes one if there is none, if the operator has set another external account, or
    /// in place of the one with the URL in `refused`.
    pub(super) async fn account(&self, refused: Option<(&str, Cause)>) -> Result<Account, Failure> {
        let _opening = self.opening.lock().await;
        let (stored, _) = self.records.newest::<records::Account>(SUBJECT).await?;
        let credentials = stored.value.as_ref().and_then(|old| serde_json::from_value(old.credentials.clone()).ok());
        let (Some(record), Some(credentials)) = (stored.value, credentials) else {
            return self.create(Vec::new(), None, stored.version).await;
        };
        let account = self.builder().from_credentials(credentials).await?;
        let id = self.external_id();
        // The key of an external account may be good for one use, so an account of unknown origin is kept.
        let is_other = !id.is_empty() && record.external.as_ref().is_some_and(|known| *known != id);
        let may_replace = record.replaced_ms.is_none_or(|at| time::now().since(Millis(at)) >= REPLACEMENT_INTERVAL);
        let is_refused = refused.is_some_and(|(url, cause)| {
            url == account.id() && (cause == Cause::UnknownAccount || is_other || may_replace)
        });
        if is_refused || (is_other && !record.former_external.contains(&id)) {
            let former = record.external.into_iter().chain(record.former_external).filter(|former| *former != id);
            let replaced_ms = is_refused.then(|| time::now().0);
            return self.create(former.take(MAX_FORMER_IDS).collect(), replaced_ms, stored.version).await;
        }
        // A contact that the authority does not take must not cost the certificate.
        let contact = self.contact();
        let has_new_email = record.email != self.config.email
            && account.update_contacts(&Vec::from_iter(contact.as_deref())).await.is_ok();
        if has_new_email || record.external.is_none() {
            let email = if has_new_email { self.config.email.clone() } else { record.email };
            let record = records::Account { email, external: record.external.or(Some(id)), ..record };
            self.records.store(SUBJECT, &record, stored.version).await?;
        }
        Ok(account)
    }

    async fn create(
        &self,
        former_external: Vec<String>,
        replaced_ms: Option<u64>,
        after: u64,
    ) -> Result<Account, Failure> {
        let binding = self.config.external_account.as_ref();
        let binding = binding.map(|(id, key)| ExternalAccountKey::new(id.clone(), key.expose()));
        let contact = self.contact();
        let contact = Vec::from_iter(contact.as_deref());
        let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) =
            self.builder().create(&new, self.config.directory.clone(), binding.as_ref()).await?;
        let credentials = serde_json::to_value(credentials).map_err(Error::from)?;
        let (email, external) = (self.config.email.clone(), Some(self.external_id()));
        let record = records::Account { credentials, email, external, former_external, replaced_ms };
        self.records.store(SUBJECT, &record, after).await?;
        tracing::info!(account = account.id(), "made an account at the certificate authority");
        Ok(account)
    }

    fn external_id(&self) -> String {
        self.config.external_account.as_ref().map(|(id, _)| id.clone()).unwrap_or_default()
    }

    fn contact(&self) -> Option<String> {
        self.config.email.as_ref().map(|email| format!("mailto:{email}"))
    }

    /// Keeps a copy of the account at this node, sealed with its first secret.
    pub(super) async fn seal_again(&self) -> Result<(), Failure> {
        let _opening = self.opening.lock().await;
        let (stored, _) = self.records.newest::<records::Account>(SUBJECT).await?;
        match stored.value.filter(|_| stored.is_stale) {
            Some(account) => self.records.store(SUBJECT, &account, stored.version).await.map(drop),
            None => Ok(()),
        }
    }

    /// Asks when to renew a certificate (RFC 9773). Also returns when to ask again.
    pub(super) async fn renewal_time(&self, certificate: &ServerCertificate) -> Result<(Millis, Duration), Failure> {
        let id = CertificateIdentifier::try_from(&certificate.leaf).map_err(|error| Error::Other(error.into()))?;
        let (info, ask_again) = self.account(None).await?.renewal_info(&id).await?;
        let window = [info.suggested_window.start, info.suggested_window.end];
        let [start, end] = window.map(|time| Millis(u64::try_from(time.unix_timestamp()).unwrap_or_default() * 1000));
        Ok((schedule::in_window(start, end, &certificate.serial), ask_again))
    }

    fn builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.client.clone()))
    }
}
