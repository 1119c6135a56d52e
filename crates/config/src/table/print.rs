//! Prints the table of settings, for programs, for docs/settings.md and for `--help`.

use super::groups::GROUPS;
use super::{SETTINGS, Setting};

/// The table in Markdown, with one row per setting.
#[must_use]
pub fn markdown() -> String {
    table(SETTINGS.iter().copied())
}

/// The same rows as one table for each group of settings, each below a heading.
#[must_use]
pub fn grouped_markdown() -> String {
    let sections = GROUPS.iter().map(|group| format!("### {}\n\n{}", group.heading, table(group.settings())));
    sections.collect::<Vec<_>>().join("\n")
}

fn table(settings: impl Iterator<Item = &'static Setting>) -> String {
    let mut out = String::from("| setting | default | range | aliases | meaning |\n| --- | --- | --- | --- | --- |\n");
    for setting in settings {
        let default = setting.default.map_or_else(|| "unset".to_owned(), |default| format!("`{default}`"));
        let aliases: Vec<_> = other_names(setting).map(|name| format!("`{name}`")).collect();
        out.extend([
            format!("| `{}` | {default} | {} | ", setting.name, setting.kind),
            format!("{} | {} |\n", aliases.join(", "), setting.doc),
        ]);
    }
    out
}

/// The table for the command line: the name with its default, then its help text and accepted values.
#[must_use]
pub fn help() -> String {
    let mut out = String::from(
        "Settings are environment variables. In a configuration file, write them in lower case without RELAY_.\n\
         Flags override the environment, which overrides the file. Each setting is shown with its default:\n",
    );
    for setting in SETTINGS {
        let others: Vec<_> = other_names(setting).collect();
        let also = if others.is_empty() { String::new() } else { format!(" Also: {}.", others.join(", ")) };
        let default = setting.default.unwrap_or("(unset)");
        out.extend([
            format!("\n  {} = {default}\n      {}.\n", setting.name, setting.doc),
            format!("      Takes {}.{also}\n", setting.kind),
        ]);
    }
    out
}

pub(super) fn other_names(setting: &Setting) -> impl Iterator<Item = String> {
    setting.aliases.iter().chain(setting.flags).map(ToString::to_string)
}
