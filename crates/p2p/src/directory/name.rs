//! Display names, with the n-grams by which searches find them.

use std::ops::Deref;
use std::sync::Arc;

use waystation_wire::p2p::directory::MAX_NAME_CHARS;

use super::refusal::DirectoryRefusal;

/// Checks a name, and returns it without the white space around it.
pub fn validate(name: &str) -> Result<&str, DirectoryRefusal> {
    let name = name.trim();
    if !(1..=MAX_NAME_CHARS).contains(&name.chars().take(MAX_NAME_CHARS + 1).count()) {
        return Err(DirectoryRefusal::NameLength);
    }
    if name.chars().any(char::is_control) { Err(DirectoryRefusal::NameControl) } else { Ok(name) }
}

/// An n-gram: one to three characters in a row of a name, padded with zeros.
pub type Ngram = [char; MAX_NGRAM_CHARS];

/// Length of the longest n-gram.
pub const MAX_NGRAM_CHARS: usize = 3;

/// The padding. No name contains this character.
const PADDING: char = '\0';

/// A name with its n-grams; clones share them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name(Arc<Inner>);

#[derive(Debug, PartialEq, Eq)]
struct Inner {
    text: Box<str>,
    ngrams: Box<[Ngram]>,
}

impl Name {
    /// All n-grams of the name, each once.
    #[must_use]
    pub fn ngrams(&self) -> &[Ngram] {
        &self.0.ngrams
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Self {
        let folded = fold_case(text);
        let mut ngrams: Vec<_> = (1..=MAX_NGRAM_CHARS).flat_map(|length| folded.windows(length).map(ngram)).collect();
        ngrams.sort_unstable();
        ngrams.dedup();
        Self(Arc::new(Inner { text: text.into(), ngrams: ngrams.into() }))
    }
}

impl Deref for Name {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0.text
    }
}

/// The characters of a text, with ASCII letters in lower case.
#[must_use]
pub fn fold_case(text: &str) -> Vec<char> {
    text.chars().map(|c| c.to_ascii_lowercase()).collect()
}

/// Makes an n-gram of at most [`MAX_NGRAM_CHARS`] characters.
#[must_use]
pub fn ngram(chars: &[char]) -> Ngram {
    let mut ngram = [PADDING; MAX_NGRAM_CHARS];
    ngram[..chars.len()].copy_from_slice(chars);
    ngram
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_trimmed_and_has_1_to_64_characters() {
        assert_eq!(validate(" \tAnn\n"), Ok("Ann"));
        for good in ["x", "a b", &"\u{1f319}".repeat(64)] {
            assert_eq!(validate(good), Ok(good));
        }
        for bad in ["", " \t\n", &"n".repeat(65)] {
            assert_eq!(validate(bad), Err(DirectoryRefusal::NameLength), "{bad:?}");
        }
        for bad in ["a\nb", "a\0", "\u{7f}", "a\u{9b}b"] {
            assert_eq!(validate(bad), Err(DirectoryRefusal::NameControl), "{bad:?}");
        }
    }
}
