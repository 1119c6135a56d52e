//! Reloads files of certificates, tokens and secrets that change while the node runs.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use rustls::RootCertStore;

use waystation_config::{CertificateSource, Config, FederationAuth, JwksSource, Secret};
use waystation_observe::metrics::{Metrics, Reloads};
use waystation_observe::problems::Kind;
use waystation_platform::time;
use waystation_runtime::rounds::Rounds;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::certificate;
use waystation_security::reload::{Check, Reload};

/// Interval of checks.
const INTERVAL: Duration = Duration::from_secs(2);

/// Time before its expiry from which a certificate is a problem, as in the alert.
const EXPIRY_NOTICE: Duration = Duration::from_secs(7 * 86_400);

/// Name of the task.
pub const TASK: &str = "files that change";

/// A file that is reloaded, or several that belong together.
pub struct File {
    reload: Arc<dyn Reload>,
    /// If it is a certificate, the port that presents it.
    certificate_of: Option<&'static str>,
    /// The authorities that the node trusts, which stand in for those of clients.
    roots: Arc<RootCertStore>,
    /// The subject of its problem, while its new contents cannot be used.
    invalid: Option<String>,
}

impl File {
    /// Reloads the file if it has changed. An invalid one is logged, counted and reported as a problem.
    async fn check(&mut self, metrics: &Metrics, supervisor: &Supervisor) {
        let name = self.reload.name();
        let reload = self.reload.clone();
        let check = tokio::task::spawn_blocking(move || reload.check()).await;
        self.report_expiry(metrics);
        if let Some(path) = self.invalid.take_if(|_| !self.reload.is_invalid()) {
            metrics.problems.clear(Kind::FilesInvalid, &path);
        }
        let check = check.unwrap_or(Check::Unchanged);
        let effect = match check {
            Check::Reduced(_) => "only what is valid in them now is in force",
            _ => "the old contents stay in force",
        };
        let outcome = match check {
            Check::Unchanged => return,
            Check::Changed => {
                tracing::info!(name, "reloaded changed files");
                self.check_chain();
                "taken"
            }
            Check::Invalid(fault) | Check::Reduced(fault) => {
                tracing::error!(name, %fault, "cannot reload changed files: {effect}");
                supervisor.record_error(TASK, &fault);
                let path = self.invalid.get_or_insert_with(|| fault.path.display().to_string());
                metrics.problems.raise(Kind::FilesInvalid, path, format!("cannot use changed files: {fault}"));
                "broken"
            }
        };
        metrics.reloads.get_or_create(&Reloads { files: name, outcome }).inc();
    }

    /// The other ports have few clients, to which the operator gives the authority.
    fn check_chain(&self) {
        if let Some(port @ ("clients" | "turn")) = self.certificate_of
            && let Some(issuer) = certificate::missing_issuer(&self.reload.chain(), &self.roots)
        {
            tracing::warn!(
                port,
                issuer,
                "the certificate's file lacks the intermediate certificate of its issuer, so many clients will refuse \
                 it: use the full chain, such as fullchain.pem. If the issuer is a private root, add it to the file"
            );
        }
    }

    fn report_expiry(&self, metrics: &Metrics) {
        if let (Some(port), Some(expiry)) = (self.certificate_of, self.reload.expiry()) {
            metrics.node.set_certificate_expiry(port, expiry);
            let now = time::now();
            let detail = (expiry.since(now) < EXPIRY_NOTICE).then(|| {
                let expires = if expiry > now { "expires" } else { "has expired" };
                format!(
                    "the certificate of the {port} port {expires} at {}",
                    waystation_wire::dcp::time::format(expiry)
                )
            });
            metrics.problems.set(Kind::CertificateExpires, port, detail);
        }
    }
}

/// Returns the files named in the configuration that are reloaded.
pub fn files(config: &Config) -> Vec<File> {
    let mut files = Vec::new();
    let mut watch = |reload: Arc<dyn Reload>, certificate_of| {
        files.push(File { reload, certificate_of, roots: config.outbound_roots.clone(), invalid: None })
    };
    if let Some(token) = &config.admin.token {
        watch(Arc::new(token.clone()), None);
    }
    if let Some(token) = &config.admin.secondary_token {
        watch(Arc::new(token.clone()), None);
    }
    config.admin_roles.iter().for_each(|roles| watch(Arc::new(roles.clone()), None));
    let secrets = [&config.metrics.token, &config.turn.secret, &config.gif.key, &config.push_access_token];
    let of_tokens = config.auth.iter().flat_map(|auth| [&auth.secret, &auth.secondary_secret]);
    let of_regions = [&config.federation.secondary_secret];
    for file in secrets.into_iter().chain(of_tokens).chain(of_regions).flatten().filter_map(Secret::file) {
        watch(Arc::new(file.clone()), None);
    }
    if let Some(JwksSource::File(keys)) = config.auth.as_ref().and_then(|auth| auth.jwks.as_ref()) {
        watch(Arc::new(keys.clone()), None);
    }
    if let Some(peers) = &config.reservation_peers.file {
        watch(Arc::new(peers.clone()), None);
    }
    if let Some(url) = config.postgres.as_ref().and_then(|postgres| postgres.url.file()) {
        watch(url, None);
    }
    if let Some(CertificateSource::Files(files)) = config.tls.as_ref().map(|tls| &tls.certificates) {
        watch(Arc::new(files.clone()), Some("clients"));
    }
    if let Some(tls) = &config.admin.tls {
        watch(Arc::new(tls.clone()), Some("admin"));
    }
    if let Some((_, tls)) = config.turn.server.as_ref().and_then(|server| server.tls.as_ref()) {
        watch(Arc::new(tls.clone()), Some("turn"));
    }
    if let Some(server) = &config.turn.server {
        server.secondary_secret.iter().filter_map(Secret::file).for_each(|file| watch(Arc::new(file.clone()), None));
        server.users.iter().for_each(|users| watch(Arc::new(users.clone()), None));
    }
    if let FederationAuth::Certificates { tls, .. } = &config.federation.proof {
        watch(Arc::new(tls.clone()), Some("federation"));
    }
    files
}

/// Checks the files until the node stops: at intervals, and at once if `checks` has a request.
pub async fn watch(
    mut files: Vec<File>,
    checks: Arc<Rounds>,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
) -> Result<(), Infallible> {
    files.iter().for_each(|file| file.report_expiry(&metrics));
    files.iter().for_each(File::check_chain);
    let stop = supervisor.token();
    while !files.is_empty()
        && let Some(is_requested) = stop.run_until_cancelled(checks.next(INTERVAL)).await
    {
        let round = async {
            // The first check takes an emptied file for one that is being written.
            for _ in 0..if is_requested { 2 } else { 1 } {
                for file in &mut files {
                    file.check(&metrics, &supervisor).await;
                }
            }
        };
        // Only a requested round answers a request.
        if is_requested {
            checks.run(round.map(Ok::<(), Infallible>)).await;
        } else {
            round.await;
        }
    }
    Ok(())
}
