//! Tests of the spellings in which people and other programs write values, keys and files.

use super::*;

fn exposed(secret: Option<&Secret>) -> String {
    secret.map(|secret| String::from_utf8_lossy(secret.expose()).into_owned()).unwrap_or_default()
}

#[test]
fn a_value_is_taken_in_each_spelling_that_has_one_meaning() {
    type Shown = fn(&Config) -> String;
    let cases: [(&str, &str, Shown, &str); 31] = [
        ("RELAY_DATA_DIR", "\"/data\"", |c| c.data_dir.display().to_string(), "/data"),
        ("RELAY_REGION", "\u{feff}'eu'\r\n", |c| c.cluster.region.to_string(), "eu"),
        ("RELAY_P2P_ENABLED", "Off", |c| c.p2p.enabled.to_string(), "false"),
        ("RELAY_P2P_ENABLED", "n", |c| c.p2p.enabled.to_string(), "false"),
        ("RELAY_FEDERATION_ENABLED", "yes", |c| c.federation.enabled.to_string(), "true"),
        ("RELAY_FEDERATION_INSECURE", "No", |c| format!("{:?}", c.federation.proof), "Nothing"),
        ("RELAY_MAX_STORAGE_BYTES", "10GB", |c| c.mailbox.total_bytes.to_string(), "10000000000"),
        ("RELAY_MAX_STORAGE_BYTES", "1.5GB", |c| c.mailbox.total_bytes.to_string(), "1500000000"),
        ("RELAY_DISK_RESERVE_BYTES", "\"64 MiB\"", |c| c.rocksdb.reserve_bytes.to_string(), "67108864"),
        ("RELAY_MAX_MESSAGE_SIZE", "1.048576e+06", |c| c.limits.max_message_size.to_string(), "1048576"),
        ("RELAY_MAX_CONNECTIONS", "10_000", |c| c.limits.max_connections.to_string(), "10000"),
        ("RELAY_DRAIN_TIMEOUT_SECS", "5m", |c| c.drain_timeout.as_secs().to_string(), "300"),
        ("RELAY_DRAIN_TIMEOUT_SECS", "1h30m", |c| c.drain_timeout.as_secs().to_string(), "5400"),
        ("RELAY_IDLE_TIMEOUT_MS", "30s", |c| c.limits.idle_timeout.as_secs().to_string(), "30"),
        ("RELAY_IDLE_TIMEOUT", "1 min", |c| c.limits.idle_timeout.as_secs().to_string(), "60"),
        ("RELAY_FEDERATION_OFFLOAD_THRESHOLD", "75%", |c| c.federation.offload_threshold.to_string(), "0.75"),
        ("LOG_LEVEL", "WARNING", |c| c.log.level.clone(), "warn"),
        ("LOG_LEVEL", "err", |c| c.log.level.clone(), "error"),
        ("LOG_LEVEL", "critical", |c| c.log.level.clone(), "error"),
        ("RUST_LOG", "vauchi_relay=info", |c| c.log.level.clone(), "waystation=info"),
        ("RELAY_LOG_FORMAT", "JSON", |c| format!("{:?}", c.log.format), "Json"),
        ("RELAY_STORAGE_BACKEND", "Memory", |c| format!("{:?}", c.storage), "Memory"),
        ("RELAY_CLIENT_IP_HEADER", "Forwarded", |c| format!("{:?}", c.client_ip_header), "Some(\"forwarded\")"),
        ("RELAY_TRUSTED_PROXIES", "10.0.0.0/8;::1\n10.1.2.3", |c| c.trusted_proxies.len().to_string(), "3"),
        ("RELAY_CLUSTER_SEEDS", "[\"a:1\", \"b:2\"]", |c| c.cluster.seeds.join(" "), "a:1 b:2"),
        ("RELAY_CLUSTER_SEEDS", "'a:1','b:2'", |c| c.cluster.seeds.join(" "), "a:1 b:2"),
        ("RELAY_P2P_GOSSIP_TOPICS", "[\"a b\", \"c\"]", |c| c.p2p.gossip.topics.join(","), "a b,c"),
        ("RELAY_P2P_LISTEN", "[\"/ip4/10.0.0.7/tcp/1\"]", |c| c.p2p.listen[0].to_string(), "/ip4/10.0.0.7/tcp/1"),
        ("RELAY_METRICS_TOKEN", "\"token\"", |c| exposed(c.metrics.token.as_ref()), "token"),
        ("RELAY_VAULT_PUSH_ACCESS_TOKEN", "'token'", |c| exposed(c.push_access_token.as_ref()), "token"),
        ("KLIPY_API_KEY", "\"key\"", |c| exposed(c.gif.key.as_ref()), "key"),
    ];
    for (name, value, shown, expected) in cases {
        let for_seeds = ("RELAY_CLUSTER_SECRET", "0123456789abcdef");
        assert_eq!(shown(&config(&[(name, value), for_seeds])), expected, "{name}={value}");
    }
    let ambiguous = errors(&[("RELAY_MAX_STORAGE_BYTES", "512m")]);
    assert!(ambiguous[0].contains("(write 512MB or 512MiB)"), "{ambiguous:?}");
}

#[test]
fn the_environments_of_the_replaced_relays_start_this_one() {
    let vauchi = config(&[
        ("RELAY_LISTEN_ADDR", "0.0.0.0:8080"),
        ("RELAY_STORAGE_BACKEND", "sqlite"),
        ("RELAY_BLOB_TTL_SECS", "7.776e+06"),
        ("RELAY_TLS_VERIFIED", "true"),
        ("RUST_LOG", "vauchi_relay=info"),
    ]);
    assert_eq!((vauchi.storage, vauchi.mailbox.ttl), (StorageBackend::RocksDb, Duration::from_secs(7_776_000)));
    assert!(vauchi.notes.len() == 1 && vauchi.notes[0].contains("sqlite is not read"), "{:?}", vauchi.notes);
    let dusk = config(&[
        ("RUST_LOG", "info"),
        ("DUSK_PEER_RELAYS", ""),
        ("KLIPY_API_KEY", ""),
        ("DUSK_TURN_ENABLED", "true"),
        ("DUSK_TURN_PUBLIC_IP", "192.0.2.1"),
        ("DUSK_TURN_PUBLIC_HOST", ""),
        ("DUSK_TURN_SECRET", "0123456789abcdef"),
        ("DUSK_TURN_REALM", "duskchat.app"),
        ("DUSK_TURN_PORT_RANGE_END", "50000"),
    ]);
    assert!(dusk.notes.is_empty() && dusk.turn.enabled, "{:?}", dusk.notes);
}

#[test]
fn variables_of_other_programs_are_ignored_with_a_warning() {
    let link = ("DCP_RELAY_PORT", "tcp://10.96.0.7:8080");
    let shell = ("HOST", "x86_64-conda-linux-gnu");
    let config =
        config(&[link, shell, ("RELAY_P2P_SERVICE_HOST", "10.96.0.8"), ("RELAY_P2P_PORT_80_TCP", "tcp://a:80")]);
    assert_eq!(config.listen.to_string(), "0.0.0.0:8080");
    assert!(config.unknown_variables.is_empty(), "{:?}", config.unknown_variables);
    let notes = config.notes.join("\n");
    assert!(config.notes.len() == 2 && [link, shell].iter().all(|(name, _)| notes.contains(name)), "{notes}");
}

/// Of each pair, the first is kept and the second ignored.
#[test]
fn variables_for_all_programs_give_way_to_those_for_the_relay() {
    type Shown = fn(&Config) -> String;
    type Case = ([(&'static str, &'static str); 2], Shown, &'static str);
    let (listen, level): (Shown, Shown) = (|c| c.listen.to_string(), |c| c.log.level.clone());
    let cases: [Case; 15] = [
        ([("RELAY_LISTEN_ADDR", "0.0.0.0:9000"), ("PORT", "8080")], listen, "0.0.0.0:9000"),
        ([("RELAY_LISTEN_ADDR", "0.0.0.0:9000"), ("PORT", "http")], listen, "0.0.0.0:9000"),
        ([("RELAY_LISTEN_ADDR", "0.0.0.0:9000"), ("HOST", "10.0.0.7")], listen, "0.0.0.0:9000"),
        ([("DCP_RELAY_PORT", "8422"), ("PORT", "8080")], listen, "0.0.0.0:8422"),
        ([("RELAY_LOG_LEVEL", "warn"), ("LOG_LEVEL", "info")], level, "warn"),
        ([("RELAY_LOG_LEVEL", "warn"), ("LOG_LEVEL", "verbose")], level, "warn"),
        ([("RELAY_LOG_LEVEL", "warn"), ("RUST_LOG", "info")], level, "warn"),
        ([("RELAY_LOG_LEVEL", "warn"), ("DCP_RELAY_DEBUG", "true")], level, "warn"),
        ([("RUST_LOG", "vauchi_relay=info"), ("LOG_LEVEL", "info")], level, "waystation=info"),
        ([("DCP_RELAY_DEBUG", "true"), ("LOG_LEVEL", "info")], level, "debug"),
        ([("RELAY_VAULT_RATE_LIMIT", "1"), ("DCP_RATE_LIMIT", "2")], |c| c.vault.rate.to_string(), "1"),
        (
            [("RELAY_IDLE_TIMEOUT_MS", "2000"), ("RELAY_IDLE_TIMEOUT", "3")],
            |c| c.limits.idle_timeout.as_secs().to_string(),
            "2",
        ),
        (
            [("RELAY_P2P_PORT", "4002"), ("DUSK_RELAY_PORT", "4001")],
            |c| c.p2p.listen[0].to_string(),
            "/ip4/0.0.0.0/tcp/4002",
        ),
        (
            [("RELAY_OTLP_ENDPOINT", "http://own:1"), ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:1")],
            |c| format!("{:?}", c.trace.endpoint),
            "Some(http://own:1/)",
        ),
        (
            [("RELAY_TRACE_SAMPLE_RATIO", "0.5"), ("OTEL_TRACES_SAMPLER", "always_on")],
            |c| c.trace.sample_ratio.to_string(),
            "0.5",
        ),
    ];
    for ([first, second], shown, expected) in cases {
        let config = config(&[first, second]);
        assert_eq!(shown(&config), expected, "{first:?} {second:?}");
        assert_eq!(config.notes, [format!("{} is ignored, because {} is set", second.0, first.0)]);
    }
}

#[test]
fn variables_of_opentelemetry_give_way_to_the_file_except_the_general_endpoint() {
    let toml = "trace_sample_ratio = 0.5\notlp_endpoint = \"http://own:1\"\n";
    let trace = |environment: &[(&str, &str)]| {
        let (_dir, sources) = sources(toml, environment, &[]);
        let Config { trace, notes, .. } = Config::load(&sources).unwrap();
        (trace.endpoint.unwrap().to_string(), trace.sample_ratio, notes.len())
    };
    let specific = [("OTEL_TRACES_SAMPLER", "always_on"), ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://all:1")];
    assert_eq!(trace(&specific), ("http://own:1/".to_owned(), 0.5, 2));
    assert_eq!(trace(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:1")]), ("http://all:1/".to_owned(), 0.5, 0));
}

#[test]
fn a_valid_or_empty_host_causes_no_warning() {
    for (value, listen) in [("\"127.0.0.1\"", "127.0.0.1:8080"), ("", "0.0.0.0:8080"), ("''", "0.0.0.0:8080")] {
        let config = config(&[("HOST", value)]);
        assert_eq!(config.listen.to_string(), listen, "{value:?}");
        assert!(config.notes.is_empty(), "{value:?}: {:?}", config.notes);
    }
}

#[test]
fn a_folder_that_is_named_like_a_variable_stays_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("$HOME");
    let setting = ("RELAY_DATA_DIR", path.to_str().unwrap());
    let shown = errors(&[setting]);
    assert!(shown.len() == 1 && shown[0].contains("without ~, variables"), "{shown:?}");
    std::fs::create_dir(&path).unwrap();
    let config = config(&[setting]);
    assert_eq!(config.data_dir.to_path_buf(), path);
    assert!(config.notes.len() == 1 && config.notes[0].contains(setting.1), "{:?}", config.notes);
}

#[test]
fn a_url_whose_port_is_no_port_causes_a_warning() {
    let warnings = |name, url| {
        let notes = config(&[(name, url)]).notes.into_iter();
        notes.filter(|note| note.contains(name) && note.contains("65535")).count()
    };
    for (name, url) in [
        ("RELAY_FEDERATION_PEERS", "https://eu.example:7402 https://us.example:74020"),
        ("RELAY_OTLP_ENDPOINT", "http://user:pass@[::1]:port/x"),
        ("RELAY_PUBLIC_URL", "wss://relay.example:84430"),
    ] {
        assert_eq!(warnings(name, url), 1, "{url}");
    }
    for url in ["http://c", "http://c:", "http://c:80/x:y", "https://[::1]", "https://[::1]:1", "http://user:pass@c"] {
        assert_eq!(warnings("RELAY_OTLP_ENDPOINT", url), 0, "{url}");
    }
}

#[test]
fn quotes_are_a_part_of_a_secret_and_cause_a_warning() {
    let config = config(&[("RELAY_CLUSTER_SECRET", "\"0123456789abcdef\"")]);
    assert_eq!(config.cluster.secret.unwrap().expose().len(), 18);
    assert!(
        config.notes[0].contains("RELAY_CLUSTER_SECRET") && !config.notes[0].contains("0123"),
        "{:?}",
        config.notes
    );
    assert!(errors(&[("RELAY_CLUSTER_SECRET", "\"\"")])[0].contains("at least 16 bytes"));
}

#[test]
fn a_noise_key_may_have_quotes_and_either_alphabet_in_its_setting_and_its_file() {
    use base64::Engine;

    let key = waystation_crypto::noise::StaticKey::from_private([7; 32]).unwrap();
    let text = format!("\"{}\"", base64::engine::general_purpose::STANDARD.encode(key.to_bytes()));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &text).unwrap();
    for setting in
        [("RELAY_NOISE_STATIC_KEY", text.as_str()), ("RELAY_NOISE_STATIC_KEY_FILE", file.path().to_str().unwrap())]
    {
        assert_eq!(config(&[setting]).noise.key.as_ref(), Some(&key), "{}", setting.0);
    }
}

#[test]
fn an_unknown_variable_that_looks_like_a_secret_is_an_error() {
    for (name, meant) in [("RELAY_METRIC_TOKEN", "RELAY_METRICS_TOKEN"), ("RELAY_CLUSTER_SECRETS_FILE", "SECRET_FILE")]
    {
        let shown = errors(&[(name, "x")]);
        assert!(shown.len() == 1 && shown[0].contains(name) && shown[0].contains(meant), "{shown:?}");
        assert!(config(&[(name, "")]).unknown_variables.is_empty(), "Compose sets {name} empty if it has no value");
    }
}

#[test]
fn every_secret_may_come_from_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    std::fs::write(&path, "\u{feff}0123456789abcdef\r\n").unwrap();
    let file = path.to_str().unwrap();
    let config = config(&[("RELAY_METRICS_TOKEN_FILE", file), ("RELAY_CLUSTER_SECRET_FILE", file)]);
    assert_eq!(config.metrics.token.unwrap().expose(), b"0123456789abcdef");
    assert_eq!(config.cluster.secret.unwrap().expose(), b"0123456789abcdef");
    for setting in table::SETTINGS.iter().filter(|setting| setting.is_secret()) {
        let file = format!("{}_FILE", setting.name);
        assert!(table::SETTINGS.iter().any(|other| other.name == file), "there is no {file}");
    }
}

/// Nodes derive keys from the cluster secret, so these values may never change.
#[test]
fn a_secret_is_the_text_of_its_file_or_else_its_bytes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |saved: &[u8]| {
        std::fs::write(file.path(), saved).unwrap();
        config(&[("RELAY_CLUSTER_SECRET_FILE", file.path().to_str().unwrap())]).cluster.secret.unwrap()
    };
    let secret = "0123456789abcdéf\u{1f511}";
    let marked = format!("\u{feff}{secret}\r\n");
    let utf16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(unit));
    for text in [secret.into(), marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(read(&text).expose(), secret.as_bytes(), "{text:?}");
    }
    assert_eq!(config(&[("RELAY_CLUSTER_SECRET", &marked)]).cluster.secret.unwrap().expose(), secret.as_bytes());

    for (start, what) in [
        (&b"\x80\x00\xe9"[..], "no mark"),
        (b"a\0b\0", "UTF-16 without a mark"),
        (b"\xef\xbb\xbf\xff", "no UTF-8 after its mark"),
        (b"\xef\xbb\xbf\x01", "a control character in UTF-8"),
        (b"\xff\xfe\x01\x00", "a control character in UTF-16"),
        (b"\xff\xfeA", "half a unit"),
        (b"\xfe\xff\xd8\x00", "half a surrogate pair"),
        (b"\xff\xfe\0\0", "the mark of UTF-32"),
    ] {
        let binary = [start, b"0123456789abcdef"].concat();
        assert_eq!(read(&binary).expose(), binary, "{what}");
    }
}

#[test]
fn a_file_may_be_saved_anywhere_and_spell_its_keys_as_the_help_does() {
    let toml = "RELAY_LISTEN_ADDR = \"127.0.0.1:1\"\r\nmax-connections = 7\r\n";
    let utf16: Vec<u8> = "\u{feff}".encode_utf16().chain(toml.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for bytes in [format!("\u{feff}{toml}").into_bytes(), utf16] {
        let (dir, sources) = sources("", &[], &[]);
        std::fs::write(dir.path().join("relay.toml"), bytes).unwrap();
        let config = Config::load(&sources).unwrap();
        assert_eq!((config.listen.port(), config.limits.max_connections), (1, 7));
    }
}

#[test]
fn keys_of_a_file_that_disagree_are_named_as_they_are_spelled() {
    let (_dir, sources) = sources("listen_addr = \"127.0.0.1:1\"\nlisten-addr = \"127.0.0.1:2\"\n", &[], &[]);
    let shown = Config::load(&sources).unwrap_err().to_string();
    assert!(shown.contains("file listen-addr and file listen_addr disagree"), "{shown}");
}

#[test]
fn the_origin_of_a_value_does_not_depend_on_the_spelling_of_its_key() {
    let (_dir, sources) = sources("RELAY_LISTEN-ADDR = \"127.0.0.1:1\"\n", &[], &[]);
    assert_eq!(Config::load(&sources).unwrap().origins["RELAY_LISTEN_ADDR"].to_string(), "file listen_addr");
}
