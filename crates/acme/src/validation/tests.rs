//! Tests of how often and for how long a validation is polled.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::Full;
use instant_acme::{Account, BodyWrapper, BytesResponse, HttpClient, Identifier, NewAccount, NewOrder};
use serde_json::{Value, json};

use super::*;

const URL: &str = "https://authority.test";

/// Gives the state of the challenge after this much time, or the failure of the call that asks for it.
type Script = fn(Duration) -> Result<Value, Failure>;

/// An authority in memory, with one authorization.
struct Authority {
    script: Script,
    begun: Instant,
    /// When the authorization was read or deactivated.
    calls: Arc<Mutex<Vec<Duration>>>,
}

impl Authority {
    fn answer(&self, path: &str) -> Result<Value, Failure> {
        Ok(match path {
            "/directory" => {
                Value::from_iter(["newNonce", "newAccount", "newOrder"].map(|at| (at, format!("{URL}/{at}"))))
            }
            "/newOrder" => {
                json!({"status": "pending", "authorizations": [format!("{URL}/authorization")], "finalize": URL})
            }
            "/authorization" => {
                self.calls.lock().unwrap().push(self.begun.elapsed());
                let mut challenge = (self.script)(self.begun.elapsed())?;
                (challenge["type"], challenge["token"], challenge["url"]) = ("http-01".into(), "t".into(), URL.into());
                let identifier = json!({"type": "dns", "value": "relay.test"});
                json!({"status": "pending", "identifier": identifier, "challenges": [challenge]})
            }
            _ => json!({"status": "valid"}),
        })
    }
}

impl HttpClient for Authority {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let response = Response::builder().header("replay-nonce", "nonce").header("location", URL);
        let response = match self.answer(request.uri().path()) {
            Ok(body) => Ok(response.body(Full::new(Bytes::from(body.to_string()))).unwrap().into()),
            Err(failure) => Err(Error::Other(Box::new(failure))),
        };
        std::future::ready(response).boxed()
    }
}

/// Returns the outcome of a validation, and the times of its calls. The first call is the one that finds the challenge.
async fn poll(script: Script) -> (Result<(), Failure>, Vec<Duration>) {
    let calls = Arc::<Mutex<Vec<Duration>>>::default();
    let authority = Authority { script, begun: Instant::now(), calls: calls.clone() };
    let new = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let builder = Account::builder_with_http(Box::new(authority));
    let (account, _) = builder.create(&new, format!("{URL}/directory"), None).await.unwrap();
    let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns("relay.test".to_owned())])).await.unwrap();
    let mut authorizations = order.authorizations();
    let outcome = await_outcome(authorizations.next().await.unwrap().unwrap(), &ChallengeType::Http01, None).await;
    (outcome, calls.lock().unwrap().clone())
}

/// Checks that a validation is given up at the first poll after this many seconds. Returns the reason.
async fn given_up_after(seconds: u64, script: Script) -> String {
    let (outcome, calls) = poll(script).await;
    let [.., before, last, deactivated] = calls[..] else { panic!("{calls:?}") };
    assert!(before.as_secs() < seconds && last.as_secs() >= seconds && deactivated == last, "{calls:?}");
    let failure = outcome.unwrap_err();
    assert_eq!(failure.cause, Cause::Validation);
    failure.text
}

#[tokio::test(start_paused = true)]
async fn polls_slow_down_to_one_in_three_seconds_and_end_with_the_success() {
    let (outcome, calls) =
        poll(|time| Ok(json!({"status": if time.as_secs() < 20 { "processing" } else { "valid" }}))).await;
    assert_eq!(outcome, Ok(()));
    let pauses = Vec::from_iter(calls.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()));
    assert!(pauses.is_sorted() && pauses.starts_with(&[250, 375]) && pauses.ends_with(&[3000, 3000]), "{pauses:?}");
    assert_eq!(calls.iter().filter(|time| time.as_secs() >= 20).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_validation_without_news_is_given_up_after_two_minutes() {
    assert!(given_up_after(120, |_| Ok(json!({"status": "processing"}))).await.contains("gives no reason"));
}

#[tokio::test(start_paused = true)]
async fn a_validation_that_the_authority_retries_is_given_up_after_30_seconds_with_its_error() {
    let retrying: Script = |_| Ok(json!({"status": "processing", "error": {"detail": "nobody answers"}}));
    assert!(given_up_after(30, retrying).await.contains("nobody answers"));
}

#[tokio::test(start_paused = true)]
async fn a_postponed_validation_is_given_up_after_eight_seconds() {
    let postponing: Script = |time| match time {
        Duration::ZERO => Ok(json!({"status": "processing"})),
        _ => Err(Failure::new(Cause::Validation, "postponed")),
    };
    assert_eq!(given_up_after(8, postponing).await, "postponed");
}
