//! What cannot be served at the TLS port is refused, with its cause.

use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use waystation::config::Config;

use super::{Certified, NAME, expect_line};
use crate::support::metrics::metric_is;
use crate::support::tls_client::TlsClient;
use crate::support::{Process, SEED, TestVault, VAULT, free_address, get, in_time};

#[tokio::test]
async fn each_mistake_is_refused_counted_and_logged_and_other_clients_notice_nothing() {
    let certified = Certified::new();
    let port = free_address();
    let address = port.to_string();
    let settings =
        [("RELAY_TLS_LISTEN_ADDR", &*address), ("RELAY_LOG_LEVEL", "info"), ("RELAY_HANDSHAKE_TIMEOUT_SECS", "5")];
    let mut node = Process::start_with_log(&certified.with(&settings)).await;
    let tunnel = certified.client.tunnel(port).await;
    let mut vault = TestVault::registered(tunnel.address, VAULT, SEED).await;
    let mut half = TcpStream::connect(port).await.unwrap();
    half.write_all(&[22, 3, 1, 2, 0, 1]).await.unwrap();

    let plain = get(port, "/health").await;
    assert_eq!((plain.status.as_u16(), plain.text.trim()), (400, "This port speaks TLS: use https:// or wss://."));
    TlsClient::new(&certified.authority.pem(), "other.test").connect(port).await.unwrap_err();
    certified.client.clone().naming(&["h2"]).connect(port).await.unwrap_err();
    let mut stun = certified.client.connect(port).await.unwrap();
    stun.write_all(&[0, 1, 0, 0, 0x21, 0x12, 0xa4, 0x42]).await.unwrap();
    assert_eq!(in_time("STUN is cut off", stun.read(&mut [0])).await.unwrap_or_default(), 0);
    assert_eq!(in_time("half a handshake is cut off", half.read(&mut [0])).await.unwrap_or_default(), 0);

    for reason in ["plain", "unknown_name", "handshake", "no_turn", "timeout"] {
        let name = format!("waystation_edge_refused_total{{reason=\"tls_{reason}\"}}");
        metric_is(node.public, &name, |count| count >= 1.0).await;
    }
    expect_line(&mut node, &["not in RELAY_TLS_DOMAINS or RELAY_TLS_CERT", "other.test"]).await;
    vault.expect_nothing().await;
}

#[test]
fn a_key_that_does_not_fit_stops_the_start_with_its_setting() {
    let certified = Certified::new();
    certified.files.write("key.pem", &certified.authority.certify(NAME).1);
    let error = Config::from_pairs(certified.with(&[])).unwrap_err().to_string();
    assert!(error.starts_with("RELAY_TLS_KEY") && error.contains("is not the key of"), "{error}");
}

#[test]
fn an_encrypted_key_is_named_as_such() {
    let certified = Certified::new();
    let headers = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00112233445566778899AABBCCDDEEFF\n\n";
    for (label, headers) in [("ENCRYPTED PRIVATE KEY", ""), ("EC PRIVATE KEY", headers)] {
        certified.files.write("key.pem", &format!("-----BEGIN {label}-----\n{headers}AAAA\n-----END {label}-----\n"));
        let error = Config::from_pairs(certified.with(&[])).unwrap_err().to_string();
        assert!(error.starts_with("RELAY_TLS_KEY") && error.contains("encrypted with a passphrase"), "{error}");
    }
}

#[tokio::test]
async fn a_chain_without_its_intermediate_gets_a_warning_at_the_start_and_after_a_change() {
    let certified = Certified::new();
    let key = KeyPair::generate().unwrap();
    certified.files.write("key.pem", &key.serialize_pem());
    let issue = |issuer: &str| {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, issuer);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        (CertificateParams::new([NAME.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap().pem(), issuer.pem())
    };
    let (of_root, root) = issue("Root");
    certified.files.write("ca.pem", &root);
    certified.files.write("cert.pem", &issue("First").0);
    let roots = certified.files.path("ca.pem");
    let settings = certified.with(&[("RELAY_LOG_LEVEL", "info"), ("RELAY_OUTBOUND_CA_FILE", &roots)]);
    let mut node = Process::start_with_log(&settings).await;
    expect_line(&mut node, &["WARN", "lacks the intermediate", "CN=First"]).await;

    let (leaf, intermediate) = issue("Second");
    for chain in [leaf + &intermediate, of_root, issue("Last").0] {
        certified.files.write("cert.pem", &chain);
        while let Some(line) = node.log_line().await.filter(|line| !line.contains("reloaded changed files")) {
            assert!(!line.contains("intermediate"), "{line}");
        }
    }
    expect_line(&mut node, &["WARN", "lacks the intermediate", "CN=Last"]).await;
}
