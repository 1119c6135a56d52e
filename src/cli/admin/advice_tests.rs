//! Checks that every command which the advice for a problem or an alert suggests is safe to type as printed. An
//! operator may read the advice at any node, and not only at the node that has the problem.

use clap::Parser;

use super::args::{Call, ClustersCommand};
use crate::cli::args::{Arguments, Command};
use waystation_observe::problems::{Kind, drained};

/// The placeholder that advice uses for the admin port of the affected node.
const ADDRESS: &str = "ADDRESS";

/// Returns why the command in a Markdown code span is unsafe, or `None` if it is safe or is not a command.
fn danger(code: &str) -> Option<&'static str> {
    let words: Vec<_> = code.split_whitespace().collect();
    match words[..] {
        ["waystation", "token", "check"] => return None,
        ["waystation", ..] => {}
        [first, ..] if first.starts_with("--") => return Some("an option without its command cannot be checked"),
        _ => return None,
    }
    let Ok(Arguments { command: Some(Command::Admin(arguments)), .. }) = Arguments::try_parse_from(words) else {
        return Some("it is no valid admin command");
    };
    let is_placeholder = |word: &String| word.bytes().all(|byte| byte.is_ascii_uppercase());
    let is_safe = match &arguments.call {
        Call::Status | Call::Members { .. } | Call::Tasks | Call::Config { .. } => true,
        Call::Clusters { change: None | Some(ClustersCommand::Conflicts), .. } => true,
        Call::Certificates { renew: None } | Call::Senders { .. } | Call::Backups { command: None } => true,
        // These have the same effect at every node.
        Call::Dismiss { node } => is_placeholder(node),
        Call::Certificates { renew: Some(names) } => !names.is_empty() && names.iter().all(is_placeholder),
        // These can be undone, or lose nothing.
        Call::Clusters { .. } | Call::Offload { .. } | Call::Undrain => arguments.target.addr == ADDRESS,
        _ => false,
    };
    (!is_safe).then_some("it changes the node at which it is typed, or more than the problem is about")
}

/// Lists the unsafe commands in a text, each with the reason.
fn dangers(text: &str) -> Vec<String> {
    let code = text.split('`').skip(1).step_by(2);
    code.filter_map(|code| Some(format!("`{code}`: {}", danger(code)?))).collect()
}

#[test]
fn the_advice_for_every_problem_is_safe_to_type_at_any_node() {
    for kind in Kind::ALL {
        assert_eq!(dangers(kind.advice()), [""; 0], "{}", kind.name());
        assert_eq!(dangers(drained::advice(*kind)), [""; 0], "{}", kind.name());
    }
}

#[test]
fn the_action_of_every_alert_is_safe_to_type_at_any_node() {
    let alerts = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/helm/waystation/alerts.yaml")).unwrap();
    assert_eq!(dangers(&alerts), [""; 0]);
}

#[test]
fn commands_that_act_on_the_node_that_is_asked_are_found() {
    for command in ["drain --evacuate --watch", "--addr ADDRESS drain", "offload", "certificates --renew", "unknown"] {
        assert_eq!(dangers(&format!("Type `waystation admin {command}`.")).len(), 1, "{command}");
    }
}
