//! Every `sslmode`, and the certificates that psql takes, with real servers.

use rcgen::{GeneralSubtree, NameConstraints, date_time_ymd};
use tempfile::TempDir;

use super::certificates::{Authority, Certified, by_openssl, params};
use super::{connect, connector, is_refused, value};
use waystation_testing::postgres::{PASSWORD, Server};

const UNTRUSTED: &str = "certificate is not from a trusted authority";
const OTHER_HOST: &str = "certificate is for another host";

/// A server with a certificate for `db.test` from an authority, and a folder for the client's files.
struct Secured {
    server: Server,
    authority: Authority,
    files: TempDir,
    /// The parameter that names the authority.
    root: String,
}

impl Secured {
    fn start() -> Self {
        let (authority, files) = (Authority::new(params("root", &[])), tempfile::tempdir().unwrap());
        let mut this = Self { server: Server::start(&[]), authority, files, root: String::new() };
        this.root = this.trusting(&this.authority);
        this.present(&this.authority.issue(&params("server", &["db.test"])));
        this.server.set("ssl", "on");
        this
    }

    fn present(&self, certified: &Certified) {
        self.server.write("server.crt", &certified.certificate);
        self.server.write("server.key", &certified.key);
        self.server.reload();
    }

    /// Writes a new file for the client, and returns the parameter that names it.
    fn file(&self, parameter: &str, contents: &str) -> String {
        let (_, path) = tempfile::NamedTempFile::new_in(&self.files).unwrap().keep().unwrap();
        std::fs::write(&path, contents).unwrap();
        format!("{parameter}={}", path.display())
    }

    fn trusting(&self, authority: &Authority) -> String {
        self.file("sslrootcert", &authority.itself().certificate)
    }

    fn url(&self, more: &str) -> String {
        format!("host=db.test hostaddr=127.0.0.1 port={} user=relay password={PASSWORD} {more}", self.server.port())
    }

    /// Connects, and returns the version of TLS that the server sees, or `none`.
    async fn version(&self, more: &str) -> String {
        let connection = connect(&self.url(more)).await.unwrap_or_else(|error| panic!("{more}: {error}"));
        value(&connection, "SELECT coalesce(version, 'none') FROM pg_stat_ssl WHERE pid = pg_backend_pid()").await
    }

    async fn is_refused(&self, more: &str, cause: &str) {
        is_refused(&self.url(more), cause).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_mode_encrypts_as_in_libpq() {
    let secured = Secured::start();
    for (admitted, expected) in [
        ("host", [Some("none"), Some("none"), Some("TLSv1.3"), Some("TLSv1.3")]),
        ("hostssl", [None, Some("TLSv1.3"), Some("TLSv1.3"), Some("TLSv1.3")]),
        ("hostnossl", [Some("none"), Some("none"), Some("none"), None]),
    ] {
        secured.server.admit(&format!("{admitted} all all 127.0.0.1/32 md5"));
        for (mode, expected) in ["disable", "allow", "prefer", "require"].into_iter().zip(expected) {
            let mode = format!("sslmode={mode}");
            match expected {
                Some(version) => assert_eq!(secured.version(&mode).await, version, "{admitted} {mode}"),
                None => secured.is_refused(&mode, "no pg_hba.conf entry").await,
            }
        }
    }
    secured.server.admit("host all all 127.0.0.1/32 md5");
    secured.server.set("ssl_max_protocol_version", "TLSv1.2");
    assert_eq!(secured.version(&format!("sslmode=verify-full {}", secured.root)).await, "TLSv1.2");
    secured.is_refused("sslmode=require ssl_min_protocol_version=TLSv1.3", "handshake failed").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_mode_verifies_as_in_libpq() {
    let secured = Secured::start();
    let (root, other) = (&secured.root, secured.trusting(&Authority::new(params("root", &[]))));
    secured.version(&format!("sslmode=verify-full {root}")).await;
    secured.version(&format!("sslmode=verify-ca {root} host=other.test")).await;
    secured.is_refused(&format!("sslmode=verify-full {root} host=other.test"), OTHER_HOST).await;
    secured.is_refused(&format!("sslmode=verify-full {root} host=127.0.0.1"), OTHER_HOST).await;
    for mode in ["prefer", "require", "verify-ca", "verify-full"] {
        secured.is_refused(&format!("sslmode={mode} {other}"), UNTRUSTED).await;
    }
    secured.is_refused("sslrootcert=system", UNTRUSTED).await;

    let intermediate = secured.authority.intermediate();
    let mut chain = intermediate.issue(&params("server", &["127.0.0.1"]));
    chain.certificate += &intermediate.itself().certificate;
    secured.present(&chain);
    secured.version(&format!("sslmode=verify-full {root} host=127.0.0.1")).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_certificates_of_postgresqls_manual_are_taken_from_ones_own_roots_only() {
    let secured = Secured::start();
    let own = Authority::new(params("db.test", &[]));
    // This authority has the name of the right one, and another key.
    let (root, other) = (&secured.root, secured.trusting(&Authority::new(params("root", &[]))));
    for (certified, root, refusal) in [
        (own.itself(), &secured.trusting(&own), UNTRUSTED),
        (secured.authority.issue(&params("db.test", &[])), root, UNTRUSTED),
        (secured.authority.issue_v1(&params("db.test", &[])), root, "X.509 v1, and its issuer is not in sslrootcert"),
    ] {
        secured.present(&certified);
        for version in ["TLSv1.2", "TLSv1.3"] {
            secured.server.set("ssl_max_protocol_version", version);
            assert_eq!(secured.version("sslmode=require").await, version);
            assert_eq!(secured.version(&format!("sslmode=verify-full {root}")).await, version);
        }
        secured.is_refused(&format!("sslmode=verify-full {root} host=other.test"), OTHER_HOST).await;
        secured.is_refused(&format!("sslmode=verify-ca {other}"), refusal).await;
        secured.is_refused("sslrootcert=system", refusal).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn expiry_and_the_constraints_of_an_authority_hold_for_all_kinds_of_certificates() {
    let secured = Secured::start();
    let mut expired = params("db.test", &[]);
    expired.not_after = date_time_ymd(2001, 1, 1);
    let own = Authority::new(expired.clone());
    for (certified, root) in [
        (secured.authority.issue(&expired), &secured.root),
        (secured.authority.issue_v1(&expired), &secured.root),
        (own.itself(), &secured.trusting(&own)),
    ] {
        secured.present(&certified);
        secured.is_refused(&format!("sslmode=verify-ca {root}"), "certificate has expired").await;
    }
    let mut constrained = params("constrained", &[]);
    let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".into())];
    constrained.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    let constrained = Authority::new(constrained);
    let url = format!("sslmode=verify-full {}", secured.trusting(&constrained));
    secured.present(&constrained.issue(&params("db.test", &[])));
    secured.is_refused(&url, OTHER_HOST).await;
    secured.present(&constrained.issue_v1(&params("db.test", &[])));
    secured.is_refused(&url, "X.509 v1").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn channel_binding_is_used_when_it_is_required() {
    let secured = Secured::start();
    secured.is_refused("channel_binding=require", "did not use channel binding").await;
    secured.server.sql(&format!("SET password_encryption = 'scram-sha-256'; ALTER ROLE relay PASSWORD '{PASSWORD}'"));
    secured.version("sslmode=require channel_binding=require").await;
    secured.present(&secured.authority.issue_v1(&params("db.test", &[])));
    secured.version("sslmode=require channel_binding=require").await;
    for key in ["ec -pkeyopt ec_paramgen_curve:P-256", "rsa:2048", "rsa:2048 -sigopt rsa_padding_mode:pss"] {
        for hash in ["sha224", "sha256", "sha384", "sha512"] {
            secured.present(&by_openssl(&format!("-newkey {key} -{hash}")));
            secured.version("sslmode=require channel_binding=require").await;
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_certificate_with_rsa_pss_is_accepted_or_named_as_the_cause() {
    const NAMED: &str = "signed with RSA-PSS";
    let secured = Secured::start();
    let issued = |authority_key: &str, salt: &str| {
        let Certified { certificate, key } = by_openssl(&format!("-newkey {authority_key} -subj /CN=root"));
        let (root, key) = (secured.file("sslrootcert", &certificate), secured.file("-CAkey", &key).replace('=', " "));
        let signing = format!("{} {key} -sigopt rsa_padding_mode:pss", root.replace("sslrootcert=", "-CA "));
        let server = "-newkey rsa:2048 -addext basicConstraints=CA:FALSE";
        let issued = by_openssl(&format!("{server} {signing} -sigopt rsa_pss_saltlen:{salt}"));
        secured.present(&issued);
        (format!("sslmode=verify-full {root}"), issued)
    };
    secured.version(&issued("rsa:2048", "digest").0).await;
    secured.is_refused(&format!("sslmode=verify-full {}", secured.root), UNTRUSTED).await;
    secured.is_refused(&issued("rsa-pss", "digest").0, NAMED).await;
    let (trusting_root, server) = issued("rsa:2048", "max");
    secured.is_refused(&trusting_root, NAMED).await;
    secured.version(&format!("sslmode=verify-full {}", secured.file("sslrootcert", &server.certificate))).await;
    secured.present(&by_openssl("-newkey rsa-pss"));
    secured.is_refused("sslmode=require", "not RSA-PSS").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_client_proves_itself_by_its_certificate() {
    let secured = Secured::start();
    secured.server.write("root.crt", &secured.authority.itself().certificate);
    secured.server.set("ssl_ca_file", "root.crt");
    secured.server.admit("hostssl all all 127.0.0.1/32 cert");
    let showing = |Certified { certificate, key }: &Certified| {
        format!("sslmode=require password='' {} {}", secured.file("sslcert", certificate), secured.file("sslkey", key))
    };
    let client = params("relay", &[]);
    secured.version(&showing(&secured.authority.issue(&client))).await;
    secured.version(&showing(&secured.authority.issue_v1(&client))).await;
    secured.is_refused("sslmode=require", "requires a valid client certificate").await;
    let stranger = Authority::new(params("other", &[])).issue(&client);
    secured.is_refused(&showing(&stranger), "refuses the client's certificate").await;
    let mixed = Certified { key: stranger.key, ..secured.authority.issue(&client) };
    secured.is_refused(&showing(&mixed), "is not the key of sslcert").await;
    secured.is_refused(&showing(&Certified { key: String::new(), ..mixed }), "holds no private key").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_changed_file_is_used_for_the_next_connection() {
    let secured = Secured::start();
    let connector = connector(&secured.url(&format!("sslmode=verify-full {}", secured.root))).unwrap();
    let next = Authority::new(params("next", &[]));
    secured.present(&next.issue(&params("server", &["db.test"])));
    connector.connect().await.unwrap_err();
    std::fs::write(secured.root.trim_start_matches("sslrootcert="), next.itself().certificate).unwrap();
    connector.connect().await.unwrap();
}

#[test]
fn a_missing_root_is_an_error_before_any_connection() {
    let error = connector("sslmode=require sslrootcert=/tmp/no-such-root.pem").unwrap_err();
    assert!(error.to_string().contains("sslrootcert /tmp/no-such-root.pem: No such file"), "{error}");
}
