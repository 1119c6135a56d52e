//! The source files, as lines of text.

use std::fs;
use std::path::Path;

/// One source file.
pub struct Source {
    /// From the root of the repository.
    pub path: String,
    pub text: String,
}

impl Source {
    /// All files of the workspace's crates.
    pub fn all() -> Vec<Self> {
        let mut sources = Vec::new();
        Self::collect("src", &mut sources);
        Self::collect("crates", &mut sources);
        sources.sort_by(|one, other| one.path.cmp(&other.path));
        assert!(sources.len() > 500, "only {} source files were found", sources.len());
        sources
    }

    fn collect(folder: &str, sources: &mut Vec<Self>) {
        for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).unwrap() {
            let entry = entry.unwrap();
            let path = format!("{folder}/{}", entry.file_name().to_str().unwrap());
            if entry.path().is_dir() {
                Self::collect(&path, sources);
            } else if path.ends_with(".rs") {
                sources.push(Self { path, text: fs::read_to_string(entry.path()).unwrap() });
            }
        }
    }

    /// Its module: `a::b` for `src/a/b.rs`, `src/a/b/mod.rs` and `crates/a/src/b.rs`.
    pub fn module(&self) -> String {
        let steps = self.path.trim_start_matches("crates/").trim_end_matches(".rs").replacen("src/", "", 1);
        steps.trim_end_matches("/mod").trim_end_matches("/lib").replace('/', "::")
    }

    /// Its lines with their numbers, without comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.text.lines().map(|line| line.find("//").map_or(line, |at| &line[..at]));
        lines.enumerate().map(|(index, line)| (index + 1, line))
    }

    /// The same without tests.
    pub fn code_but_tests(&self) -> impl Iterator<Item = (usize, &str)> {
        let all_tests = self.path.ends_with("/tests.rs") || self.path.contains("/tests/");
        let mut tests = Tests::default();
        self.code().filter(move |(_, line)| !all_tests && !tests.contain(line))
    }
}

/// Finds the lines of items that are only compiled for tests.
#[derive(Default)]
struct Tests {
    /// Indentation of the item that the last line belongs to.
    item: Option<usize>,
}

impl Tests {
    /// Whether the next line belongs to such an item. It ends with the first line of its own indentation that ends so,
    /// because all code is formatted.
    fn contain(&mut self, line: &str) -> bool {
        let (indentation, line) = (line.len() - line.trim_start().len(), line.trim());
        match self.item {
            None if line == "#[cfg(test)]" => self.item = Some(indentation),
            None => return false,
            Some(own) if own == indentation && line.ends_with([';', '}', ',']) => self.item = None,
            Some(_) => {}
        }
        true
    }
}

#[test]
fn only_items_for_tests_are_left_out() {
    let text = "\
use a;
#[cfg(test)]
mod tests;
use b;
impl C {
    #[cfg(test)]
    fn d() {
        e();
    }
    fn f() {}
}
#[cfg(test)]
mod more_tests {
    use g;
}
";
    let mut tests = Tests::default();
    let left: Vec<_> = text.lines().filter(|line| !tests.contain(line)).collect();
    assert_eq!(left, ["use a;", "use b;", "impl C {", "    fn f() {}", "}"]);
}
