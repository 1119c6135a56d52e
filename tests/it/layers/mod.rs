//! The rules of ARCHITECTURE.md that Cargo cannot enforce, because they hold inside a crate.
//!
//! Sources are read as lines of text, without comments and tests.

mod imports;
mod loops;
mod sources;

use sources::Source;

#[test]
fn a_node_does_not_use_the_command_line() {
    assert_confined("crate::cli::", &["src/cli/"]);
}

#[test]
fn outside_crates_are_used_only_where_they_are_allowed() {
    assert_confined("chitchat::", &["crates/cluster/src/membership", "crates/cluster/src/gossip"]);
    assert_confined("rocksdb::", &["crates/store/src/rocks"]);
    assert_confined("tokio_postgres::", &["crates/store/src/postgres"]);
    assert_confined("axum::", &["crates/edge/", "src/cli/console/server.rs"]);
    assert_confined("libp2p::", &["crates/p2p/", "src/cli/demo/circuits.rs"]);
    assert_confined(
        "tonic::",
        &[
            "crates/cluster/",
            "crates/federation/",
            "crates/admin/",
            "crates/observe/src/trace/export.rs",
            "src/admin_client.rs",
            "src/cli/admin",
            "src/cli/console/drain_watch.rs",
            "src/cli/console/node.rs",
        ],
    );
}

#[test]
fn only_the_platform_crate_depends_on_the_operating_system() {
    for word in ["target_os", "target_vendor", "target_family", "os::linux", "::epoll", "\"/proc/"] {
        // The binary chooses its allocator, which the library must not impose on other programs.
        assert_confined(word, &["crates/platform/", "crates/rocksdb/build.rs", "crates/testing/", "src/main.rs"]);
    }
}

/// Fails if code has `word` in a file whose path begins with none of `places`.
fn assert_confined(word: &str, places: &[&str]) {
    let mut found = Vec::new();
    for source in Source::all().iter().filter(|source| !places.iter().any(|place| source.path.starts_with(place))) {
        let lines = source.code_but_tests().filter(|(_, line)| line.contains(word));
        found.extend(lines.map(|(number, _)| format!("{}:{number}", source.path)));
    }
    assert!(found.is_empty(), "{word} belongs in {places:?}, and not in {found:#?}");
}
