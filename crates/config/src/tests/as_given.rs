//! Tests that errors and warnings contain the names that the operator has typed.

use super::*;

fn explained(toml: &str, environment: &[(&str, &str)], flags: &[(&'static str, &str)]) -> String {
    let (_directory, sources) = sources(toml, environment, flags);
    Config::load(&sources).unwrap_err().to_string()
}

#[test]
fn a_conflict_has_the_typed_names_and_the_values() {
    assert_eq!(
        explained("", &[("DUSK_RELAY_PORT", "9000"), ("PORT", "9000")], &[("--host", "127.0.0.1")]),
        "RELAY_LISTEN_ADDR and RELAY_P2P_PORT have the same address: give one of them another port (RELAY_LISTEN_ADDR \
         is 127.0.0.1:9000, set by --host and PORT; RELAY_P2P_PORT is 9000, set by DUSK_RELAY_PORT)"
    );
    let text = explained("", &[("RELAY_P2P_PORT", "8080")], &[]);
    assert!(text.ends_with("(RELAY_LISTEN_ADDR is 0.0.0.0:8080 by default; RELAY_P2P_PORT is 8080)"), "{text}");
}

#[test]
fn every_check_across_settings_has_the_typed_name() {
    type Pairs<'a> = &'a [(&'a str, &'a str)];
    let secret = ("DUSK_TURN_SECRET", "hunter2-hunter2-hunter2");
    let cases: [(&str, Pairs<'_>, &str); 9] = [
        ("", &[("DUSK_TURN_TCP_PORT", "8080")], "8080, set by DUSK_TURN_TCP_PORT"),
        ("", &[("DUSK_TURN_PORT_RANGE_END", "5000")], "5000, set by DUSK_TURN_PORT_RANGE_END"),
        ("", &[secret, ("RELAY_TURN_SECRET_FILE", "/hunter2")], "RELAY_TURN_SECRET is set by DUSK_TURN_SECRET"),
        ("services = 'turn'", &[("DUSK_TURN_ENABLED", "false")], "turn, set by services in the configuration file"),
        ("Grpc-Addr = '10.0.0.1:7400'", &[], "10.0.0.1:7400, set by Grpc-Addr in the configuration file"),
        ("send_queue_bytes = 70000", &[], "70000, set by send_queue_bytes in the configuration file"),
        ("cluster_secret_file = 'hunter2'", &[], "set by cluster_secret_file in the configuration file"),
        ("storage_backend = 'postgres'", &[], "postgres, set by storage_backend in the configuration file"),
        (
            "federation_enabled = true",
            &[("RELAY_FEDERATION_MTLS_ADDR", "0.0.0.0:7402")],
            "0.0.0.0:7402, set by RELAY_FEDERATION_MTLS_ADDR",
        ),
    ];
    for (toml, environment, expected) in cases {
        let text = explained(toml, environment, &[]);
        assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
    }
}

#[test]
fn an_error_that_has_its_origin_already_is_not_extended() {
    for pair in [("PORT", "many"), ("RELAY_METRICS_TOKN_FILE", "x")] {
        assert_eq!([explained("", &[pair], &[])], *errors(&[pair]));
    }
}

#[test]
fn a_warning_has_the_typed_name_unless_that_is_the_name_of_the_setting() {
    let note = |pairs| config(pairs).notes.concat();
    let text = note(&[("DUSK_TURN_PUBLIC_HOST", "turn.example"), ("RELAY_TURN_EXTERNAL", "true")]);
    assert!(text.ends_with("(RELAY_TURN_PUBLIC_HOST is set by DUSK_TURN_PUBLIC_HOST)"), "{text}");
    let text = note(&[("DUSK_RELAY_EXTERNAL_ADDR", "/ip4/0.0.0.0/tcp/4001")]);
    assert!(text.ends_with("set by DUSK_RELAY_EXTERNAL_ADDR)"), "{text}");
    let text = note(&[("DUSK_TURN_ENABLED", "true"), ("RELAY_SERVICES", "vault")]);
    assert_eq!(text, "DUSK_TURN_ENABLED=true has no effect: RELAY_SERVICES leaves out turn");
    assert!(!note(&[("RELAY_PROXY_PROTOCOL", "clients")]).contains('('));
}

#[test]
fn the_settings_of_tokens_are_named_by_their_keys_in_the_file() {
    let (_directory, empty) = sources("auth_secret = ''", &[], &[]);
    assert!(Config::load(&empty).unwrap_err().to_string().starts_with("auth_secret is set but empty"));
    let (_directory, missing) = sources("auth_secret_file = '/nonexistent'", &[], &[]);
    for error in [Config::for_tokens(&missing).err(), Config::for_admission(&missing).err()] {
        assert!(error.unwrap().to_string().contains("set by auth_secret_file in the configuration file"));
    }
}

#[test]
fn a_later_message_has_the_names_of_both_parts_of_an_address() {
    let (_directory, sources) = sources("p2p_port = 4002", &[("PORT", "80")], &[("--host", "::1")]);
    assert_eq!(
        Config::load(&sources).unwrap().explain("RELAY_LISTEN_ADDR, RELAY_P2P_PORT or RELAY_GRPC_ADDR"),
        "RELAY_LISTEN_ADDR, RELAY_P2P_PORT or RELAY_GRPC_ADDR (RELAY_LISTEN_ADDR is [::1]:80, set by --host and PORT; \
         RELAY_P2P_PORT is 4002, set by p2p_port in the configuration file)"
    );
}

#[test]
fn the_default_client_port_gives_way_to_the_port_of_dusks_example() {
    let dusk = ("DUSK_RELAY_PORT", "8080");
    let moved = config(&[dusk]);
    assert_eq!(moved.listen.to_string(), "0.0.0.0:8421");
    assert!(moved.notes.len() == 1 && moved.notes[0].starts_with("DUSK_RELAY_PORT=8080"), "{:?}", moved.notes);
    assert_eq!(Config::probe_address(&moved.sources).unwrap(), moved.listen);
    // Without a conflict the port stays, and a port that the operator has chosen never moves.
    for other in
        [("RELAY_SERVICES", "vault"), ("RELAY_P2P_ENABLED", "false"), ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/tcp/1")]
    {
        assert_eq!(config(&[dusk, other]).listen.port(), 8080, "{other:?}");
    }
    assert!(explained("", &[dusk, ("PORT", "8080")], &[]).contains("set by DUSK_RELAY_PORT"));
}
