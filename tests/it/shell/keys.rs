//! The key file: how it is created, and the forms in which it is read.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::Shell;
use crate::support::free_address;

#[tokio::test]
async fn a_key_is_private_and_commands_that_race_to_create_it_agree() {
    let shell = Shell::new(free_address()).await;
    let ids = shell.succeeds("for n in {1..8}; do waystation id --key new.key & done; wait").await;
    assert_eq!(ids, format!("{}\n", shell.id("new").await).repeat(8));
    assert_eq!(fs::metadata(shell.path("new.key")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(shell.succeeds("ls -A").await, "bob.key\nnew.key\n");
}

#[tokio::test]
async fn a_key_is_read_as_editors_save_it_and_from_a_pipe() {
    let shell = Shell::new(free_address()).await;
    let (bob, secret) = (shell.id("bob").await, fs::read_to_string(shell.path("bob.key")).unwrap());
    let text = format!("\u{feff}\"{}\"\r\n", secret.trim());
    for saved in [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        fs::write(shell.path("copy.key"), saved).unwrap();
        assert_eq!(shell.id("copy").await, bob);
    }
    assert_eq!(shell.succeeds("waystation id --key <(cat bob.key)").await.trim(), bob);
    assert_eq!(shell.succeeds("WAYSTATION_KEY_FILE=bob.key waystation id").await.trim(), bob);
}

#[tokio::test]
async fn a_wrong_key_is_neither_replaced_nor_shown() {
    let shell = Shell::new(free_address()).await;
    shell.fails("echo $BOB > id.key; waystation id --key id.key", 1, "is this an id").await;
    assert_eq!(shell.succeeds("cat id.key").await.trim(), shell.id("bob").await);
    shell.fails("waystation id --key /dev/null", 1, "the file is empty").await;
    shell.fails("head -c 70 bob.key > cut.key; waystation id --key cut.key", 1, "incomplete").await;
    shell.fails("head -c 5000 /dev/zero > large.key; waystation id --key large.key", 1, "at most 4096 bytes").await;
    shell.fails("waystation receive --key typo.key", 1, "there is no key typo.key").await;
    let pasted = shell.fails("waystation id --key $(cat bob.key)", 1, "the path of a file").await;
    assert!(!pasted.stderr.contains("waystation-secret-"));
    assert_eq!(shell.succeeds("ls").await, "bob.key\ncut.key\nid.key\nlarge.key\n");
}
