//! A scripted ACME certificate authority, which imitates the ways in which real authorities differ from Pebble. It uses
//! plain HTTP, and verifies neither signatures nor challenges.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{StatusCode, Uri};
use parking_lot::{Mutex, MutexGuard};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PKCS_ECDSA_P384_SHA384, PublicKeyData,
    SerialNumber, SignatureAlgorithm, date_time_ymd,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use super::tls_client::TlsClient;

/// The challenge types that the authority offers.
pub const CHALLENGES: [&str; 2] = ["tls-alpn-01", "http-01"];

/// The way in which the authority reports a failed validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// The response to the challenge reports the failure, and the authorization and the order become invalid too.
    AtOnce,
    /// Only the challenge becomes invalid. step-ca does this when the wrong server answers.
    OnlyChallenge,
    /// The challenge carries an error, but everything stays pending. step-ca does this when no server answers.
    StaysPending,
    /// The failure is never reported: the challenge stays "processing", with a `Retry-After` of a day.
    PutsOff,
}

/// Decides from a request's path and account number whether to refuse it. Returns the HTTP status and the problem
/// document of the refusal, or `None` to serve the request.
type Refusal = dyn Fn(&str, Option<usize>) -> Option<(u16, Value)> + Send;

/// The behaviour that a test has chosen for the authority, and a record of the requests so far.
pub struct Script {
    pub manner: Manner,
    /// The kinds of challenge that succeed.
    pub passing: Vec<&'static str>,
    pub refusal: Box<Refusal>,
    /// The year in which new certificates expire.
    pub last_year: i32,
    /// For each account that was created, the key id of its external account binding, or null.
    pub accounts: Vec<Value>,
    /// The type of each challenge that a node has asked the authority to validate, in order.
    pub validations: Vec<String>,
    pub issued: u64,
    orders: Vec<Order>,
    url: String,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

struct Order {
    state: Value,
    authorization: Value,
    chain: String,
}

/// A running authority.
pub struct ScriptedAuthority {
    directory: String,
    script: Arc<Mutex<Script>>,
    _task: AbortOnDropHandle<std::io::Result<()>>,
}

/// Builds an ACME problem document with this error type.
pub fn problem(kind: &str, detail: &str) -> Value {
    json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail})
}

impl ScriptedAuthority {
    /// Starts an authority at which the challenge types in `passing` succeed, and the others fail in this `manner`.
    pub async fn start(manner: Manner, passing: &[&'static str]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mut root = CertificateParams::new(Vec::new()).unwrap();
        root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let directory = format!("{url}/directory");
        let script = Arc::new(Mutex::new(Script {
            manner,
            passing: passing.to_vec(),
            refusal: Box::new(|_, _| None),
            last_year: 2199,
            accounts: Vec::new(),
            validations: Vec::new(),
            issued: 0,
            orders: Vec::new(),
            url,
            issuer: CertifiedIssuer::self_signed(root, KeyPair::generate().unwrap()).unwrap(),
        }));
        let routes = Router::new().fallback(serve).with_state(script.clone());
        Self {
            directory,
            script,
            _task: AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, routes).into_future())),
        }
    }

    /// Locks the script. The authority answers no request while the test holds the guard.
    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock()
    }

    /// Returns the settings of a node that orders certificates for `names` from this authority. The settings in `more`
    /// override them.
    pub fn settings<'a>(&'a self, names: &'a str, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let own = [
            ("RELAY_TLS_DOMAINS", names),
            ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0"),
            ("RELAY_ACME_DIRECTORY", &self.directory),
        ];
        [&own, more].concat()
    }

    /// Returns a TLS client that connects to `name` and trusts this authority.
    pub fn client(&self, name: &str) -> TlsClient {
        TlsClient::new(&self.script().issuer.pem(), name)
    }
}

async fn serve(State(script): State<Arc<Mutex<Script>>>, uri: Uri, body: Bytes) -> Response {
    let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
    let account = decode(&signed["protected"])["kid"].as_str().and_then(|url| url.rsplit('/').next()?.parse().ok());
    let mut script = script.lock();
    let response = match (script.refusal)(uri.path(), account) {
        Some((status, problem)) => (StatusCode::from_u16(status).unwrap(), problem.to_string()).into_response(),
        None => script.answer(uri.path(), &decode(&signed["payload"])),
    };
    ([("replay-nonce", "nonce")], response).into_response()
}

fn decode(part: &Value) -> Value {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part.as_str().unwrap_or_default()).unwrap()).unwrap_or_default()
}

impl Script {
    fn answer(&mut self, path: &str, payload: &Value) -> Response {
        let url = self.url.clone();
        let created =
            |at: String, body: &Value| (StatusCode::CREATED, [("location", at)], body.to_string()).into_response();
        match path.split('/').collect::<Vec<_>>()[1..] {
            ["directory"] => {
                let urls = ["newNonce", "newAccount", "newOrder"].map(|name| (name, format!("{url}/{name}")));
                Value::from_iter(urls).to_string().into_response()
            }
            ["newAccount"] => {
                self.accounts.push(decode(&payload["externalAccountBinding"]["protected"])["kid"].clone());
                created(format!("{url}/account/{}", self.accounts.len() - 1), &json!({"status": "valid"}))
            }
            ["newOrder"] => {
                let at = format!("{url}/order/{}", self.orders.len());
                let challenge =
                    |kind| json!({"type": kind, "status": "pending", "token": "t", "url": format!("{at}/{kind}")});
                let identifier = &payload["identifiers"][0];
                let authorization =
                    json!({"status": "pending", "identifier": identifier, "challenges": CHALLENGES.map(challenge)});
                let state = json!({
                    "status": "pending", "authorizations": [format!("{at}/authorization")],
                    "finalize": format!("{at}/finalize"), "certificate": format!("{at}/certificate"),
                });
                let response = created(at, &state);
                self.orders.push(Order { state, authorization, chain: String::new() });
                response
            }
            ["order", number] => self.orders[number.parse::<usize>().unwrap()].state.to_string().into_response(),
            ["order", number, step] => self.step(number.parse().unwrap(), step, payload),
            _ => StatusCode::OK.into_response(),
        }
    }

    fn step(&mut self, number: usize, step: &str, payload: &Value) -> Response {
        let Order { state, authorization, chain } = &mut self.orders[number];
        match step {
            "certificate" => chain.clone().into_response(),
            "authorization" => {
                let is_put_off = authorization["challenges"].to_string().contains("processing");
                (is_put_off.then_some([("retry-after", "86400")]), authorization.to_string()).into_response()
            }
            "finalize" => {
                let request = URL_SAFE_NO_PAD.decode(payload["csr"].as_str().unwrap()).unwrap();
                let request = X509CertificationRequest::from_der(&request).unwrap().1.certification_request_info;
                let key = PublicKey(request.subject_pki.subject_public_key.data.to_vec());
                let name = authorization["identifier"]["value"].as_str().unwrap();
                let mut params = CertificateParams::new([name.to_owned()]).unwrap();
                self.issued += 1;
                params.serial_number = Some(SerialNumber::from(self.issued));
                (params.not_before, params.not_after) =
                    (date_time_ymd(2020, 1, 1), date_time_ymd(self.last_year, 1, 1));
                *chain = params.signed_by(&key, &self.issuer).unwrap().pem();
                state["status"] = "valid".into();
                state.to_string().into_response()
            }
            kind => {
                self.validations.push(kind.to_owned());
                let [of_challenge, of_authorization, of_order] = match self.manner {
                    _ if self.passing.contains(&kind) => ["valid", "valid", "ready"],
                    Manner::AtOnce => ["invalid"; 3],
                    Manner::OnlyChallenge => ["invalid", "pending", "pending"],
                    Manner::StaysPending => ["pending"; 3],
                    Manner::PutsOff => ["processing", "pending", "pending"],
                };
                (authorization["status"], state["status"]) = (of_authorization.into(), of_order.into());
                let challenge =
                    &mut authorization["challenges"][CHALLENGES.iter().position(|one| *one == kind).unwrap()];
                challenge["status"] = of_challenge.into();
                let has_error = matches!(of_challenge, "invalid" | "pending");
                challenge["error"] = has_error.then(|| problem("connection", "nobody answers")).into();
                challenge.to_string().into_response()
            }
        }
    }
}

struct PublicKey(Vec<u8>);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P384_SHA384
    }
}
