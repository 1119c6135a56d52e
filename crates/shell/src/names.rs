//! Turns the name that a stranger has given a file into one that is safe on any file system and in a terminal.

use waystation_domain::text::steers_terminal;

/// The limits of the two parts of a name, which leave room for a number below the usual limit of 255 bytes.
const MAX_STEM_BYTES: usize = 200;
const MAX_EXTENSION_BYTES: usize = 20;

/// Returns a name without a path that is neither hidden nor an option. A `number` above 1 goes before its extension.
pub(super) fn safe_name(name: &str, number: u32) -> String {
    let last = name.rsplit(['/', '\\']).next().unwrap_or_default().trim().trim_end_matches(['.', ' ']);
    let name = last.replace(|c: char| steers_terminal(c) || "<>:\"|?*$`".contains(c), "_");
    let name = if name.is_empty() { "attachment" } else { &name };
    let dot = [name.rfind(".tar."), name.rfind('.')].into_iter().flatten();
    let dot = dot.filter(|dot| *dot > 0 && name.len() - dot <= MAX_EXTENSION_BYTES).min();
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let prefix = if is_special(name) { "_" } else { "" };
    let number = if number > 1 { format!("-{number}") } else { String::new() };
    format!("{prefix}{}{number}{extension}", &stem[..stem.floor_char_boundary(MAX_STEM_BYTES)])
}

/// Whether a name means something to a shell, is a device on Windows, or could be that of an ordinary message.
fn is_special(name: &str) -> bool {
    let first = name.split('.').next().unwrap_or_default().to_ascii_uppercase();
    let is_message = |(sequence, stream): (&str, &str)| sequence.parse::<u64>().is_ok() && hex::decode(stream).is_ok();
    name.starts_with(['.', '-', '~'])
        || matches!(first.as_bytes(), b"CON" | b"PRN" | b"AUX" | b"NUL")
        || matches!(first.as_bytes(), [b'C', b'O', b'M', b'0'..=b'9'] | [b'L', b'P', b'T', b'0'..=b'9'])
        || name.split_once('-').filter(|(_, stream)| stream.len() == 32).is_some_and(is_message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_ordinary_name_stays_and_a_special_one_does_not() {
        let names = ["Grüße (1).jpg", "../../.bashrc", "C:\\a\\con.txt", "-rf", "..", "a\n\u{202e}b"];
        let safe = ["Grüße (1).jpg", "_.bashrc", "_con.txt", "_-rf", "attachment", "a__b"];
        assert_eq!(names.map(|name| safe_name(name, 1)), safe);
        assert_eq!(safe_name("v1.2.tar.gz", 2), "v1.2-2.tar.gz");
        assert!(safe_name(&format!("17-{}", "a".repeat(32)), 1).starts_with('_'));
    }

    proptest! {
        #[test]
        fn any_name_becomes_a_visible_file(name in "[./ \0-]{0,4}[aé😀.]{0,300}(?s:.){0,4}", number: u32) {
            let safe = safe_name(&name, number);
            prop_assert!((1..=255).contains(&safe.len()) && !safe.starts_with(['.', '-']));
            prop_assert!(!safe.contains(|c: char| c == '/' || c.is_control()));
        }
    }
}
