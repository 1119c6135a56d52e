//! docs/settings.md has the tables that the program prints, behind the settings of a first deployment.

use std::fs;
use std::path::Path;

use waystation::config::table::{SETTINGS, grouped_markdown};

const PAGE: &str = "docs/settings.md";
const START: &str = "<!-- settings -->";
const END: &str = "<!-- /settings -->";

/// Returns the part of the page between two markers.
fn part(start: &str, end: &str) -> String {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE)).unwrap();
    let part = page.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    part.unwrap_or_else(|| panic!("{PAGE} lacks {start:?}, or {end:?} after it")).0.trim().to_owned()
}

#[test]
fn the_page_lists_all_settings() {
    let tables = part(START, END);
    let expected = grouped_markdown();
    let mut written = tables.lines();
    for line in expected.lines().map(Some).chain([None]) {
        assert_eq!(written.next(), line, "{PAGE} is out of date: run `make settings`");
    }
    for setting in SETTINGS {
        assert!(tables.contains(&format!("\n| `{}` |", setting.name)), "{} is in no group", setting.name);
    }
}

#[test]
fn the_examples_for_a_first_deployment_are_accepted() {
    let section = part("## A first deployment", "\n## ");
    let example = |row: &'_ str| {
        let (name, value) = row.strip_prefix("| `")?.split_once('`')?.0.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    };
    let examples: Vec<_> = section.lines().filter_map(example).collect();
    assert_eq!(examples.len(), 10);
    for (name, value) in examples {
        let setting = SETTINGS.iter().find(|setting| setting.name == name);
        assert!(setting.is_some_and(|setting| setting.kind.accepts(&value)), "{name}={value}");
    }
}

#[test]
fn the_recipe_for_the_users_of_coturn_finds_each_spelling_and_no_other_option() {
    let page = include_str!("../../docs/coturn.md");
    let command = page.split('`').find(|text| text.starts_with("grep ") && text.contains("user")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let options = "user=a:1\nuser = b:2\n \tuser\t=c:3\n#user=d:4\nuser-quota=5\nproc-user=e\nuserdb=/f:6\n";
    std::fs::write(folder.path().join("turnserver.conf"), options).unwrap();
    let mut shell = std::process::Command::new("/bin/sh");
    let found = shell.args(["-c", &command.replace("/etc/", "")]).current_dir(&folder).output().unwrap().stdout;
    assert_eq!(String::from_utf8(found).unwrap(), "user=a:1\nuser = b:2\n \tuser\t=c:3\n");
}
