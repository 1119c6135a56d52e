//! An operator sees whether admission is on, and a developer sees why a token is refused.

use serde_json::json;
use waystation::observe::problems::Kind;

use super::keys::AUDIENCE;
use super::{SECRET, check, signed_with, token, verdict};
use crate::support::admin::printed;
use crate::support::{Process, TestNode, problems};

#[tokio::test]
async fn the_status_says_whether_admission_is_on_and_an_open_node_is_a_problem() {
    let closed = TestNode::start(&[SECRET]).await;
    let open = closed.join(&[("RELAY_AUTH_SERVICES", "none")]).await;
    for (node, line) in [(&closed, "admission   on for vault and mailbox\n"), (&open, "admission   off\n")] {
        let problem = problems::listed(node, Kind::AdmissionDiffers).await;
        assert_eq!(problem.subject, open.node().cluster.me.node.to_string());
        assert!(printed(node.node().admin, &["status"]).await.contains(line));
    }
    open.stop().await;
    problems::ends(&closed, Kind::AdmissionDiffers).await;
}

#[tokio::test]
async fn the_log_says_whether_admission_is_on_and_quotes_only_signed_claims() {
    const INFO: (&str, &str) = ("RELAY_LOG_LEVEL", "info");
    Process::launch_with_log(&[INFO]).logged("admission is off").await;
    let mut node = Process::start_with_log(&[INFO, SECRET, AUDIENCE]).await;
    node.logged("admission is on for vault and mailbox").await;
    for (secret, audience) in [("another secret", "forged"), (SECRET.1, "account")] {
        verdict(node.public, &signed_with(secret, json!({"aud": audience}))).await;
    }
    let line = node.logged("aud is").await;
    assert!(line.contains("account") && line.contains("RELAY_AUTH_AUDIENCE"), "{line}");
}

#[tokio::test]
async fn the_command_takes_a_token_as_it_is_pasted_and_names_every_claim_that_differs() {
    let valid = token("first");
    for pasted in
        [format!("\u{feff}\"{valid}\"\r\n"), format!("Authorization: Bearer {valid}"), valid.replace('.', ".\n")]
    {
        check(&[SECRET], &pasted, &["admitted", "\"first\""]).await;
    }
    let wrong = signed_with("another secret", json!({"sub": 7, "iss": "b\u{9b}", "client_id": "web", "exp": 1.8e12}));
    let faults = [
        "token_signature: the signature does not match RELAY_AUTH_SECRET",
        "sub must be a string",
        r#"iss is "b\u{9b}", but RELAY_AUTH_ISSUER is "a""#,
        r#"aud is missing, but RELAY_AUTH_AUDIENCE is "chat". Its client_id is "web", which RELAY_AUTH_AUDIENCE_CLAIM"#,
        "token_expiry_in_milliseconds",
    ];
    check(&[SECRET, AUDIENCE, ("RELAY_AUTH_ISSUER", "a")], &wrong, &faults).await;
    check(&[], &valid, &["admission is off"]).await;
    for (input, cause) in [("\n", "no token"), ("abc", "opaque"), (&"a".repeat(2 << 20), "token_too_large")] {
        check(&[SECRET], input, &[cause]).await;
    }
}
