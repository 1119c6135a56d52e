//! Tests that no message holds what may be a secret, wherever an operator has put it.

use super::*;

const SECRET: &str = "hunter2-hunter2-hunter2";

#[test]
fn a_secret_in_the_wrong_place_is_not_shown() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let readable = file.path().to_str().unwrap();
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----\n");
    let cases: [&[(&str, &str)]; 14] = [
        &[("RELAY_CLUSTER_SECRET_FILE", SECRET)],
        &[("RELAY_METRICS_TOKEN_FILE", "hunter2")],
        &[("RELAY_TURN_SECRET_FILE", "/hunter2+hunter2==")],
        &[("RELAY_OUTBOUND_CA_FILE", "hunter2\0")],
        &[("RELAY_ADMIN_TLS_CERT", readable), ("RELAY_ADMIN_TLS_KEY", &pem)],
        &[("RELAY_TURN_TLS_CERT", readable), ("RELAY_TURN_TLS_KEY", &pem)],
        &[("RELAY_OTLP_ENDPOINT", "ftp://relay:hunter2@collector")],
        &[("OTEL_EXPORTER_OTLP_ENDPOINT", "relay:hunter2@collector one")],
        &[("RELAY_VAULT_PUSH_URL", "p?t=hunter2")],
        &[("RELAY_FEDERATION_PEERS", "https://relay:hunter2@eu.example")],
        &[("RELAY_CORS_ORIGINS", "r:hunter2@app")],
        &[("KLIPY_TEST_KEY", "hunter2")],
        &[("RELAY_NODE_ID", "hunter2+hunter2+hunter2")],
        &[("PORT", SECRET)],
    ];
    for case in cases {
        let refused = Config::from_pairs(case.iter().copied()).unwrap_err();
        let shown = format!("{refused} {refused:?}");
        assert!(shown.contains(case[case.len() - 1].0) && !shown.contains("hunter2"), "{shown}");
    }
}

#[test]
fn settings_in_place_of_their_file_are_not_shown() {
    let file = Some(format!("cluster_secret = \"{SECRET}\"").into());
    let sources = Sources { file, ..Sources::default() };
    let refused = Config::load(&sources).unwrap_err();
    let shown = format!("{refused} {refused:?} {sources:?}");
    assert!(shown.contains("RELAY_CONFIG") && !shown.contains("hunter2"), "{shown}");
}

#[test]
fn warnings_show_no_credentials() {
    let notes = config(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "relay:hunter2@collector:4317"), ("HOST", SECRET)]).notes;
    assert!(notes.len() == 2 && !notes.concat().contains("hunter2"), "{notes:?}");
}

#[test]
fn short_values_and_paths_that_exist_are_shown() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("secret");
    let missing = missing.to_str().unwrap();
    assert!(errors(&[("RELAY_CLUSTER_SECRET_FILE", missing)])[0].contains(missing));
    assert!(errors(&[("RELAY_CLUSTER_SECRET_FILE", missing)])[0].contains("check the path"));
    assert!(errors(&[("RELAY_REGION", "eu west")])[0].contains("\"eu west\""));
}
