//! The rules of ARCHITECTURE.md: which module may use which, without loops, and which may name some outside crates.
//!
//! Sources are read as lines of text, without comments. Tests keep to the directions too, but may use any crate.

mod imports;
mod loops;
mod sources;

use std::fmt::Write as _;

use sources::Source;

/// The layers, highest first: each may use those below it. Modules of one layer never use each other.
const LAYERS: [&[&str]; 9] = [
    &["main"],
    &["cli"],
    &["node"],
    &["edge"],
    &["vault", "mailbox", "p2p", "turn", "federation", "acme"],
    &["cluster"],
    &["store"],
    &["wire"],
    &["domain"],
];

/// Every layer but the lowest may use these. They use the lowest, and of each other only what [`ALSO`] says.
const TOOLS: [&str; 5] = ["runtime", "observe", "security", "config", "platform"];

/// Pairs beyond that: the first may use the second.
const ALSO: [(&str, &str); 17] = [
    ("cli", "bench"),
    ("cli", "client"),
    ("bench", "client"),
    ("bench", "domain"),
    ("bench", "wire"),
    ("bench", "security"),
    ("bench", "platform"),
    ("client", "domain"),
    ("client", "wire"),
    ("client", "security"),
    ("client", "runtime"),
    ("runtime", "observe"),
    ("runtime", "platform"),
    ("observe", "platform"),
    ("observe", "config"),
    ("observe", "security"),
    ("config", "security"),
];

/// Outside crates, and the beginnings of the only paths that name them.
const RESTRICTED_CRATES: [(&str, &[&str]); 6] = [
    ("chitchat", &["cluster/membership", "cluster/gossip"]),
    ("tonic", &["cluster/", "federation/", "edge/admin", "cli/admin", "cli/console/node.rs"]),
    ("rocksdb", &["store/rocks"]),
    ("tokio_postgres", &["store/postgres"]),
    ("axum", &["edge/", "cli/console/server.rs"]),
    ("libp2p", &["p2p", "security/peer_key.rs", "cli/demo/circuits.rs"]),
];

/// Code with one of these words depends on the operating system.
const SYSTEM_WORDS: [&str; 6] = ["target_os", "target_vendor", "target_family", "os::linux", "::epoll", "\"/proc/"];

#[test]
fn modules_use_only_what_lies_below_them() {
    let mut broken = String::new();
    for source in Source::all() {
        let module = source.module();
        for (number, line) in source.code() {
            for used in modules_named(line) {
                if let Some(rule) = rule_against(first_name(&module), used) {
                    writeln!(broken, "{}:{number}: {rule}", source.path).unwrap();
                }
            }
            if climbs_out(&module, line) {
                let rule = "`super` leaves the module here, which hides a direction: name it by `crate::`";
                writeln!(broken, "{}:{number}: {rule}", source.path).unwrap();
            }
        }
    }
    assert!(broken.is_empty(), "\n{broken}");
}

#[test]
fn outside_crates_are_used_only_where_they_are_allowed() {
    let mut broken = String::new();
    for source in Source::all() {
        let places = |places: &[&str]| places.iter().any(|place| source.path.starts_with(&format!("src/{place}")));
        for (name, allowed) in RESTRICTED_CRATES.into_iter().filter(|(_, allowed)| !places(allowed)) {
            for (number, _) in source.code_but_tests().filter(|(_, line)| paths_below(line, name).next().is_some()) {
                writeln!(broken, "{}:{number}: {name} may be named in {allowed:?} only", source.path).unwrap();
            }
        }
    }
    assert!(broken.is_empty(), "\n{broken}");
}

#[test]
fn only_the_platform_module_depends_on_the_operating_system() {
    let mut broken = String::new();
    // The binary chooses its allocator, which the library must not impose on other programs.
    let is_exempt = |source: &Source| source.path.starts_with("src/platform/") || source.path == "src/main.rs";
    for source in Source::all().iter().filter(|source| !is_exempt(source)) {
        for (number, line) in source.code_but_tests() {
            if let Some(word) = SYSTEM_WORDS.into_iter().find(|word| line.contains(*word)) {
                writeln!(broken, "{}:{number}: code with {word} belongs in src/platform/", source.path).unwrap();
            }
        }
    }
    assert!(broken.is_empty(), "\n{broken}");
}

#[test]
fn paths_are_found_in_lines_and_checked() {
    assert_eq!(modules_named("use crate::domain::ids;").collect::<Vec<_>>(), ["domain"]);
    assert_eq!(modules_named("use crate::{config::Config, edge};").collect::<Vec<_>>(), [""]);
    assert_eq!(modules_named("fn f(a: crate::store::A) -> waystation::node::B").collect::<Vec<_>>(), ["store", "node"]);
    assert_eq!(modules_named("let subcrate::x = mycrate::y;").count(), 0);
    assert_eq!(paths_below("let x = ::tonic::Status::ok(tonic_prost::y)", "tonic").count(), 1);
    assert_eq!(paths_below("use opentelemetry_proto::tonic::trace;", "tonic").count(), 0);
    assert_eq!(rule_against("vault", "edge").is_some(), rule_against("vault", "turn").is_some());
    assert!(rule_against("vault", "wire").is_none() && rule_against("domain", "runtime").is_some());
    assert!(rule_against("security", "config").is_some() && rule_against("novel", "domain").is_some());
}

/// Why `user` may not use `used`, if it may not.
fn rule_against(user: &str, used: &str) -> Option<String> {
    let height = |module: &str| LAYERS.iter().position(|layer| layer.contains(&module));
    let lowest = LAYERS.len() - 1;
    if used.is_empty() {
        return Some("one `use` names modules of several layers: write one for each".to_owned());
    }
    let allowed = user == used
        || ALSO.contains(&(user, used))
        || match (height(user), height(used)) {
            (Some(user), Some(used)) => user < used,
            (Some(user), None) => user < lowest && TOOLS.contains(&used),
            (None, Some(used)) => used == lowest && TOOLS.contains(&user),
            (None, None) => false,
        };
    if allowed {
        return None;
    }
    let order = LAYERS.map(|layer| layer.join(", ")).join(" → ");
    Some(match (height(user), height(used)) {
        (Some(a), Some(b)) if a == b => format!("{user} may not use {used}: services never use each other"),
        (Some(a), Some(b)) if a > b => format!("{user} may not use {used}: the arrows go {order}"),
        _ => format!("{user} may not use {used}: no rule in tests/it/layers allows it"),
    })
}

/// Whether a line of `module` climbs by `super` to the crate's root. In an inline module one `super` leads to the file.
fn climbs_out(module: &str, line: &str) -> bool {
    let depth = module.split("::").count() + usize::from(line.starts_with(' '));
    line.contains(&"super::".repeat(depth)) && module != "lib"
}

/// The modules of this crate that `line` names from the root.
fn modules_named(line: &str) -> impl Iterator<Item = &str> {
    paths_below(line, "crate").chain(paths_below(line, "waystation")).map(first_name)
}

/// The rest of each path in `line` that begins with `name::`.
fn paths_below<'a>(line: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let prefix = format!("{name}::");
    let part_of_name = |c: char| c.is_alphanumeric() || c == '_';
    let begins = |before: &str| !before.strip_suffix("::").unwrap_or(before).ends_with(part_of_name);
    let starts: Vec<_> = line
        .match_indices(&prefix)
        .filter(|(at, _)| begins(&line[..*at]))
        .map(|(at, found)| &line[at + found.len()..])
        .collect();
    starts.into_iter()
}

/// The first name of a path; empty for a group in braces.
fn first_name(path: &str) -> &str {
    path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or(path)
}
