//! Reports the state of a name's certificate to the TLS port, the operator and the other nodes.

use super::{Renewal, Shared};
use crate::announcement;
use crate::status::NameStatus;
use waystation_domain::clock::Millis;
use waystation_observe::problems::{Kind, MAX_DETAIL_BYTES};

/// The suffix of a problem's detail that was truncated.
const TRUNCATED: &str = "… (`waystation admin certificates` shows the rest)";

impl Renewal {
    pub(super) async fn report(&self) {
        let Shared { membership, metrics, announced, .. } = &*self.shared;
        let view = membership.view();
        let certificate = self.in_effect().cloned();
        let error = self.store_error.clone().or_else(|| self.pending()?.error.clone());
        let detail = error.as_ref().map(|error| match &certificate {
            Some(old) => {
                let expires = waystation_wire::dcp::time::format(old.not_after);
                format!("cannot renew the certificate of {}, which is valid until {expires}: {error}", self.name)
            }
            None => format!("cannot get a certificate for {}: {error}", self.name),
        });
        metrics.problems.set(Kind::CertificateOrderFailed, &self.name, detail.map(truncate_at_word));
        metrics.node.set_acme_expiry(&self.name, certificate.as_ref().map_or(Millis(0), |served| served.not_after));
        self.status.send_replace(NameStatus {
            certificate,
            has_asked_others: self.has_asked_others,
            next_order: self.next_order(&view),
            ordering_node: self.ordering_node(&view).map(|(node, _)| node.to_owned()),
            error,
        });
        let mut announced = announced.lock().await;
        if announced.insert(self.tag.clone(), self.version()) != Some(self.version())
            && let Err(error) = membership.publish(announcement::KEY, &announcement::write(&announced)).await
        {
            tracing::warn!(%error, "cannot tell other nodes of certificates: they may order their own");
        }
    }
}

/// Truncates a long detail between two words, because a truncated link would look like a complete one.
fn truncate_at_word(detail: String) -> String {
    if detail.len() <= MAX_DETAIL_BYTES {
        return detail;
    }
    let start = &detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES - TRUNCATED.len())];
    format!("{}{TRUNCATED}", start.trim_end_matches(|character| character != ' '))
}
