//! Formats tables, sizes and durations for people.

use std::time::Duration;

use waystation_domain::clock::Millis;
use waystation_domain::text::steers_terminal;
use waystation_platform::time;

/// Formats a table whose columns are as wide as their longest cell.
pub(super) fn table(headings: &[&str], items: impl IntoIterator<Item = Vec<String>>) -> String {
    let format = |cell: String| if cell.is_empty() { "-".to_owned() } else { printable(&cell) };
    let mut rows: Vec<Vec<_>> = vec![headings.iter().map(|heading| heading.to_uppercase()).collect()];
    rows.extend(items.into_iter().map(|cells| cells.into_iter().map(format).collect()));
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<_> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in &rows {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Makes one harmless line of a text. Clients choose names, which must neither steer the terminal nor forge a row.
pub(super) fn printable(text: &str) -> String {
    text.replace(steers_terminal, "?")
}

/// Formats a size, such as `1.5 MiB`.
pub(super) fn bytes(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}

/// Formats the time since `ms` (milliseconds since 1970), such as `3 minutes`; empty for 0.
pub(super) fn ago(ms: u64) -> String {
    if ms == 0 { String::new() } else { duration(time::now().since(Millis(ms))) }
}

/// Formats an error with the time since `ms`, when it occurred; empty for 0.
pub(super) fn last_error(ms: u64, error: &str) -> String {
    if ms == 0 { String::new() } else { format!("{} ago: {error}", ago(ms)) }
}

/// Formats a duration, such as `3 minutes`.
pub(super) fn duration(duration: Duration) -> String {
    indicatif::HumanDuration(duration).to_string()
}

/// Formats a flag: `yes`, or nothing.
pub(super) fn flag(on: bool) -> String {
    if on { "yes".to_owned() } else { String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_longest_cells() {
        let rows = [vec!["long\nname".to_owned(), "1".to_owned()], vec![String::new(), "22".to_owned()]];
        assert_eq!(table(&["name", "n"], rows), "NAME       N\nlong?name  1\n-          22\n");
    }
}
