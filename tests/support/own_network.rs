//! Runs a test in a network namespace of its own, from which no cable leads anywhere.

use std::env;
use std::process::Command;

const INSIDE: &str = "WAYSTATION_TEST_OWN_NETWORK";

/// Returns true in a network of the test's own. Elsewhere, it makes one, runs the shell script `setup` there, and then
/// the test again.
pub fn is_in_own_network(setup: &str) -> bool {
    if env::var_os(INSIDE).is_some() {
        return true;
    }
    let script =
        format!("PATH=$PATH:/usr/sbin:/sbin\nip link set lo up\n{setup}\nexec \"$0\" --include-ignored --exact \"$1\"");
    let mut again = Command::new("unshare");
    again.args(["--net", "sh", "-ec", &script]).env(INSIDE, "1");
    let output = again.arg(env::current_exe().unwrap()).arg(std::thread::current().name().unwrap()).output().unwrap();
    let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(printed.contains("ok. 1 passed"), "{printed}{errors}");
    false
}
