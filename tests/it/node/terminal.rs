//! The output of a start for a person: the last lines on a terminal, and errors with the names that were typed.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;

use crate::support::release::CURRENT;
use crate::support::{LONG_TIMEOUT, within};

const SETTINGS: [(&str, &str); 8] = [
    ("HOST", "127.0.0.1"),
    ("PORT", "0"),
    ("RELAY_ADMIN_ADDR", "127.0.0.1:0"),
    ("RELAY_GRPC_ADDR", "127.0.0.1:0"),
    ("RELAY_GOSSIP_ADDR", "127.0.0.1:0"),
    ("RELAY_STORAGE_BACKEND", "memory"),
    ("RELAY_SERVICES", "vault,mailbox"),
    ("NO_COLOR", "1"),
];

/// Runs a node on a pseudo-terminal, and presses Ctrl+C after the line that contains `last`. Returns all lines.
async fn on_terminal(format: &str, last: &str) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let mut script = Command::new("/usr/bin/script");
    script.args(["--quiet", "--return", "--command", "exec \"$BINARY\"", "/dev/null"]).current_dir(&directory);
    script.env_clear().envs(SETTINGS).envs([("BINARY", CURRENT), ("RELAY_LOG_FORMAT", format)]);
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let (mut keyboard, mut screen) =
        (child.stdin.take().unwrap(), BufReader::new(child.stdout.take().unwrap()).lines());
    let mut lines = Vec::new();
    within(LONG_TIMEOUT, "the node starts and stops", async {
        while let Some(line) = screen.next_line().await.unwrap() {
            if line.contains(last) {
                keyboard.write_all(b"\x03").await.unwrap();
            }
            lines.push(line);
        }
        assert!(child.wait().await.unwrap().success(), "{lines:#?}");
    })
    .await;
    lines
}

#[tokio::test]
#[ignore = "needs script from util-linux"]
async fn a_start_on_a_terminal_ends_with_what_to_type_unless_logs_are_json() {
    let lines = on_terminal("text", " receive ").await;
    let position = |text| lines.iter().position(|line| line.contains(text)).unwrap_or_else(|| panic!("{lines:#?}"));
    let address = lines[position("DCP Relay running on ")].rsplit(' ').next().unwrap();
    let greeting = position("Waystation listens on ");
    assert!(position("Press Ctrl+C to stop") < greeting && position("serving") < greeting, "{lines:#?}");
    assert_eq!(lines[greeting], format!("Waystation listens on {address}."));
    assert!(lines[greeting + 5].ends_with(&format!("waystation receive --url ws://{address} --key bob.key")));

    let lines = on_terminal("json", "\"serving\"").await;
    assert!(!lines.concat().contains("Waystation listens"), "{lines:#?}");
}

#[tokio::test]
async fn errors_have_the_name_of_the_variable_that_was_typed() {
    let (directory, taken) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let address = taken.local_addr().unwrap();
    let port = address.port().to_string();
    let cases =
        [("serve", "127.0.0.1:0", 1), ("serve", &address.to_string(), 64), ("check-config", &address.to_string(), 64)];
    for (command, admin, code) in cases {
        let mut node = Command::new(CURRENT);
        node.arg(command).current_dir(&directory).env_clear().envs(SETTINGS);
        node.envs([("PORT", port.as_str()), ("RELAY_ADMIN_ADDR", admin)]).kill_on_drop(true);
        let output = within(LONG_TIMEOUT, "the process ends", node.output()).await.unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(errors.matches(&format!("{address}, set by HOST and PORT")).count(), 1, "{errors}");
        assert_eq!(output.status.code(), Some(code), "{errors}");
    }
}
