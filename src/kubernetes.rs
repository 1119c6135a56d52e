//! The two calls that the Helm chart's pods make to the API server of Kubernetes, under their service account.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use rand::distr::{Alphanumeric, SampleString};
use rustls::RootCertStore;
use serde_json::{Value, json};

use waystation_outbound::{Outbound, OutboundClient, add_roots};
use waystation_platform::file;

/// Time-out of one call.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Limit of an answer or a file, in bytes. Kubernetes stores no larger object.
const MAX_BYTES: usize = 3 << 20;

/// Length of a generated secret, as in the chart's own.
const SECRET_LENGTH: usize = 48;

/// The API server has answered with an error.
#[derive(Debug, thiserror::Error)]
#[error("Kubernetes answers {status}: {message}")]
struct Refused {
    status: StatusCode,
    message: Value,
}

/// Generates those of the keys, each written as `SECRET/KEY`, that do not exist yet.
pub(crate) async fn ensure_secrets(keys: &[String], environment: &BTreeMap<String, OsString>) -> anyhow::Result<()> {
    let server = ApiServer::new(Path::new("/var/run/secrets/kubernetes.io/serviceaccount"), environment)?;
    for key in keys {
        let (name, key) = key.split_once('/').context("write each key as SECRET/KEY")?;
        server.ensure_secret(name, key).await?;
    }
    Ok(())
}

/// A client for the pod's namespace. It trusts only the cluster's authority, and uses no proxy.
pub(crate) struct ApiServer {
    client: OutboundClient,
    address: String,
    namespace: String,
    token: String,
}

impl ApiServer {
    /// Reads `token`, `ca.crt` and `namespace` from the folder `account`. The token expires, so keep no client for long.
    pub fn new(account: &Path, environment: &BTreeMap<String, OsString>) -> anyhow::Result<Self> {
        let variable = |name: &str| {
            environment.get(name).and_then(|value| value.to_str()).with_context(|| format!("{name} is unset"))
        };
        let unreadable = |name: &str, error: String| anyhow!("{}: {error}", account.join(name).display());
        let text = |name: &str| {
            let bytes = file::read(&account.join(name), MAX_BYTES as u64).map_err(|error| unreadable(name, error))?;
            anyhow::Ok(String::from_utf8(bytes)?.trim().to_owned())
        };
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let mut roots = RootCertStore::empty();
        add_roots(&mut roots, &account.join("ca.crt")).map_err(|error| unreadable("ca.crt", error))?;
        let client = Outbound::direct(roots).client(TIMEOUT)?;
        Ok(Self { client, address, namespace: text("namespace")?, token: text("token")? })
    }

    /// Returns the number of pods that a StatefulSet is to have.
    pub async fn replicas(&self, name: &str) -> anyhow::Result<u64> {
        let Some(scale) = self.get("apis/apps/v1", &format!("statefulsets/{name}/scale")).await? else { return Ok(0) };
        // Kubernetes leaves a zero out.
        Ok(scale.get("spec").context("the answer is no Scale")?["replicas"].as_u64().unwrap_or(0))
    }

    /// Gives a key of a Secret a random value unless it has one, and creates the Secret if necessary.
    async fn ensure_secret(&self, name: &str, key: &str) -> anyhow::Result<()> {
        let path = format!("secrets/{name}");
        let live = self.get("api/v1", &path).await?.unwrap_or_default();
        // Earlier charts rendered the Secret, so Argo CD would prune it now.
        let annotations = json!({
            "argocd.argoproj.io/sync-options": "Prune=false",
            "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
        });
        let mut secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
        let options = if live["data"].get(key).is_some() {
            secret["metadata"]["annotations"] = annotations;
            "fieldManager=waystation&force=true".to_owned()
        } else {
            let value = Alphanumeric.sample_string(&mut rand::rng(), SECRET_LENGTH);
            secret["data"][key] = BASE64_STANDARD.encode(value).into();
            // For a new manager, a value that somebody has written meanwhile is a conflict, and is not replaced.
            format!("fieldManager=waystation-{:x}", rand::random::<u64>())
        };
        self.call(Method::PATCH, "api/v1", &format!("{path}?{options}"), Some(secret)).await.map(drop)
    }

    /// Returns an object, or `None` if it does not exist.
    async fn get(&self, group: &str, path: &str) -> anyhow::Result<Option<Value>> {
        match self.call(Method::GET, group, path, None).await {
            Err(error) if matches!(error.downcast_ref(), Some(Refused { status: StatusCode::NOT_FOUND, .. })) => {
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    async fn call(&self, method: Method, group: &str, path: &str, body: Option<Value>) -> anyhow::Result<Value> {
        let request = Request::builder()
            .method(method)
            .uri(format!("https://{}/{group}/namespaces/{}/{path}", self.address, self.namespace))
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(CONTENT_TYPE, "application/apply-patch+yaml")
            .body(body.map(|body| body.to_string()).unwrap_or_default().into())?;
        let exchange = async {
            let (head, body) = self.client.request(request).await?.into_parts();
            let body = Limited::new(body, MAX_BYTES).collect().await.map_err(|error| anyhow!(error))?;
            let answer: Value = serde_json::from_slice(&body.to_bytes()).context(head.status)?;
            anyhow::ensure!(
                head.status.is_success(),
                Refused { status: head.status, message: answer["message"].clone() }
            );
            Ok(answer)
        };
        let answer = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into()));
        answer.with_context(|| format!("the call of the API server at {} has failed", self.address))
    }
}
