//! Tests of fixed users and of the secondary secret.

use stun_types::message::{IntegrityAlgorithm, LongTermKeyCredentials};
use tempfile::NamedTempFile;
use turn_types::message::{ALLOCATE, REFRESH};

use super::messages::{REALM, SECRET, START, UDP, User};
use super::support::Node;
use waystation_config::Config;
use waystation_security::reload::{Check, Reload};
use waystation_security::turn_password::turn_password;

/// A node with a file for this setting.
fn node_with(setting: &str, text: &str) -> (Node, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let pairs = [("RELAY_TURN_SECRET", str::from_utf8(SECRET).unwrap()), (setting, file.path().to_str().unwrap())];
    let config = Config::from_pairs(pairs).unwrap().turn.server.unwrap();
    let node = Node::with(|settings| {
        settings.config.users = config.users;
        settings.config.secondary_secret = config.secondary_secret;
        settings.config.fixed_user_allocations = 2;
    });
    (node, file)
}

fn user(name: &str, password: &str, port: u16) -> User {
    let key =
        LongTermKeyCredentials::new(name.into(), password.into(), REALM.into()).make_key(IntegrityAlgorithm::Sha1);
    User { key, ..User::called(name.into(), port) }
}

fn error_of_allocate(node: &mut Node, user: &User) -> Option<u16> {
    let request = node.signed(user, ALLOCATE, &[UDP]);
    node.response(user, &request).unwrap().error()
}

#[test]
fn fixed_users_allocate_with_a_password_or_its_key_beside_users_of_the_secret() {
    // The key is the MD5 digest of `bob:north:builder`.
    let (mut node, _file) = node_with(
        "RELAY_TURN_USERS_FILE",
        "\u{feff}alice:rabbit\r\nuser=bob:0x13cd23a39dfb37e0e5681fafee628763\r\n1234:phone",
    );
    for user in [user("alice", "rabbit", 1), user("bob", "builder", 2), user("1234", "phone", 3), User::new("carol", 4)]
    {
        node.allocate(&user);
        assert_eq!(node.ask(&user, REFRESH, &[]).error(), None, "{}", user.name);
    }
    for (name, password) in
        [("alice", "builder"), ("bob", "rabbit"), ("bob", "0x13cd23a39dfb37e0e5681fafee628763"), ("dave", "rabbit")]
    {
        assert_eq!(error_of_allocate(&mut node, &user(name, password, 5)), Some(401), "{name}");
    }
}

#[test]
fn all_clients_of_a_fixed_user_share_its_quota() {
    let (mut node, _file) = node_with("RELAY_TURN_USERS_FILE", "alice:rabbit");
    let errors =
        [1, 2, 3].map(|host| error_of_allocate(&mut node, &user("alice", "rabbit", 1).at([198, 51, 100, host])));
    assert_eq!(errors, [None, None, Some(486)]);
}

#[test]
fn a_removed_user_makes_no_other_call() {
    let (mut node, file) = node_with("RELAY_TURN_USERS_FILE", "alice:rabbit");
    let alice = user("alice", "rabbit", 1);
    node.allocate(&alice);
    std::fs::write(&file, "bob:builder").unwrap();
    assert_eq!(node.shared.settings.config.users.as_ref().unwrap().check(), Check::Changed);
    assert_eq!(error_of_allocate(&mut node, &user("alice", "rabbit", 2)), Some(401));
    node.allocate(&user("bob", "builder", 3));
}

#[test]
fn a_secondary_secret_is_accepted_until_its_file_is_empty() {
    const SECOND: &str = "the secret of another application";
    let (mut node, file) = node_with("RELAY_TURN_SECONDARY_SECRET_FILE", SECOND);
    let name = format!("{}:alice", START + 60);
    let signed_with = |secret: &str, port| user(&name, &turn_password(secret.as_bytes(), &name), port);
    node.allocate(&signed_with(SECOND, 1));
    node.allocate(&User::new("bob", 2));
    assert!(node.shared.metrics.prometheus().contains(r#"secondary_secret_uses_total{secret="turn"} 1"#));
    std::fs::write(&file, "\n").unwrap();
    let secret = node.shared.settings.config.secondary_secret.as_ref().unwrap();
    assert_eq!([(); 2].map(|()| secret.file().unwrap().check()), [Check::Unchanged, Check::Changed]);
    for secret in [SECOND, ""] {
        assert_eq!(error_of_allocate(&mut node, &signed_with(secret, 3)), Some(401), "{secret:?}");
    }
}
