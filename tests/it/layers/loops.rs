//! Folders of one crate never import each other in a loop.
//!
//! A folder has the files directly in it, and the file that declares them. Within it, files may import each other,
//! except in [`WITHOUT_LOOPS`]. A re-exported name counts as imported from the file that defines it, so that a `mod.rs`
//! may re-export names of the files below it. Names that are used by their full path, without `use`, are not seen.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::imports::{Import, imports};
use super::sources::Source;

/// Crates whose files do not import each other in a loop either.
const WITHOUT_LOOPS: [&str; 2] = ["config", "turn"];

#[test]
fn folders_do_not_import_each_other_in_a_loop() {
    let loops = Modules::new(&Source::all()).describe_loops();
    assert!(loops.is_empty(), "\n{loops}");
}

/// All modules, with the names that each of them imports.
struct Modules(BTreeMap<String, Vec<Import>>);

/// An import between two files.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Used {
    by: String,
    /// The module that defines the item.
    from: String,
    item: String,
}

impl Modules {
    fn new(sources: &[Source]) -> Self {
        let imported = |source: &Source| imports(source.code_but_tests().map(|(_, line)| line));
        Self(sources.iter().map(|source| (source.module(), imported(source))).collect())
    }

    /// The imports between files of one member, of `cli` or of `node`. Cargo judges all others.
    fn imports(&self) -> BTreeSet<Used> {
        let mut all = BTreeSet::new();
        for (by, imports) in &self.0 {
            for import in imports.iter().filter(|import| !import.is_public) {
                let defined = self.absolute(by, &import.path).and_then(|path| self.definition(&path));
                all.extend(defined.map(|(from, item)| Used { by: by.clone(), from, item }));
            }
        }
        all.retain(|used| used.by != used.from && first_name(&used.by) == first_name(&used.from));
        all
    }

    /// `path`, as `module` writes it, from the root of the crate. Names of other crates have none.
    fn absolute(&self, module: &str, path: &str) -> Option<String> {
        if let Some(path) = path.strip_prefix("crate::") {
            // The modules of a member are listed below its name, and those of the root package under their own.
            let is_member = !["cli", "node"].contains(&first_name(module));
            return Some(if is_member { format!("{}::{path}", first_name(module)) } else { path.to_owned() });
        }
        let inner = path.trim_start_matches("super::").trim_start_matches("self::");
        let is_child =
            || inner.split("::").next().is_some_and(|first| self.0.contains_key(&format!("{module}::{first}")));
        if inner == path && !is_child() {
            return None;
        }
        let base = (0..path.matches("super::").count()).fold(module, |module, _| parent(module));
        Some(format!("{base}::{inner}").trim_start_matches("::").to_owned())
    }

    /// The module that defines the item at `path`, and the item's path there. Re-exports are followed.
    fn definition(&self, path: &str) -> Option<(String, String)> {
        let mut module = path;
        while !self.0.contains_key(module) {
            module = module.rsplit_once("::")?.0;
        }
        let item = path[module.len()..].trim_start_matches("::").split("::").next().unwrap_or_default();
        match self.0[module].iter().find(|import| import.name == item) {
            Some(import) => self.definition(&self.absolute(module, &import.path)?),
            None if item.is_empty() => Some((module.to_owned(), module.to_owned())),
            None => Some((module.to_owned(), format!("{module}::{item}"))),
        }
    }

    /// The folder of a module. In [`WITHOUT_LOOPS`], each file counts as one.
    fn folder<'a>(&self, module: &'a str) -> &'a str {
        let declares_others = self.0.keys().any(|other| parent(other) == module && !other.ends_with("::tests"));
        if declares_others || WITHOUT_LOOPS.contains(&first_name(module)) { module } else { parent(module) }
    }

    /// Groups of modules from several folders, each of which imports all others, if only indirectly.
    fn loops<'a>(&self, imports: &[&'a Used]) -> BTreeSet<BTreeSet<&'a str>> {
        let mut imported = BTreeMap::<&str, Vec<&str>>::new();
        for used in imports {
            imported.entry(&used.by).or_default().push(&used.from);
        }
        let reached_from = |module: &'a str| {
            let (mut reached, mut next) = (BTreeSet::new(), vec![module]);
            while let Some(module) = next.pop() {
                next.extend(imported.get(module).into_iter().flatten().filter(|from| reached.insert(**from)));
            }
            reached
        };
        let reached: BTreeMap<_, _> = imported.keys().map(|module| (*module, reached_from(module))).collect();
        let mut groups = BTreeSet::new();
        for (module, others) in &reached {
            let returns = |other: &&str| reached.get(other).is_some_and(|reached| reached.contains(module));
            let group = others.iter().copied().filter(returns).collect();
            if self.folders(&group).len() > 1 {
                groups.insert(group);
            }
        }
        groups
    }

    fn folders<'a>(&self, modules: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
        modules.iter().map(|module| self.folder(module)).collect()
    }

    /// For each loop, the items whose move to another file would open it, or else all that cross folders.
    fn describe_loops(&self) -> String {
        let all = self.imports();
        let (imports, mut text) = (all.iter().collect::<Vec<_>>(), String::new());
        for modules in self.loops(&imports) {
            let within = |used: &&&Used| modules.contains(used.by.as_str()) && modules.contains(used.from.as_str());
            let inner: Vec<_> = imports.iter().filter(within).copied().collect();
            let without = |item: &str| -> Vec<_> { inner.iter().filter(|used| used.item != item).copied().collect() };
            let mut shown: Vec<_> = inner.iter().filter(|used| self.loops(&without(&used.item)).is_empty()).collect();
            let advice = if shown.is_empty() {
                shown = inner.iter().filter(|used| self.folder(&used.by) != self.folder(&used.from)).collect();
                "No single item closes the loop. These cross folders"
            } else {
                "Move one of these items, or do without its imports"
            };
            writeln!(text, "{:?} import each other. {advice}:", self.folders(&modules)).unwrap();
            for used in shown {
                writeln!(text, "    {} is imported by {}", used.item, used.by).unwrap();
            }
        }
        text
    }
}

fn first_name(path: &str) -> &str {
    path.split("::").next().unwrap_or(path)
}

/// The module that declares `module`; empty for the root of the crate.
fn parent(module: &str) -> &str {
    module.rsplit_once("::").map_or("", |(parent, _)| parent)
}

#[test]
fn a_loop_is_described_by_the_items_that_close_it() {
    let describe = |texts: &[(&str, &str)]| {
        let source = |(path, text): &(&str, &str)| Source { path: (*path).to_owned(), text: (*text).to_owned() };
        Modules::new(&texts.iter().map(source).collect::<Vec<_>>()).describe_loops()
    };
    let parent = ("crates/a/src/lib.rs", "mod b;\nmod d;\nmod e;\npub use b::C;");
    let child = ("crates/a/src/b/mod.rs", "use crate::d::D;\npub struct C;");
    let same_folder = ("crates/a/src/e.rs", "use super::d::D;\npub struct E;");
    assert_eq!(describe(&[parent, child, same_folder, ("crates/a/src/d.rs", "use super::e::E;\npub struct D;")]), "");
    assert_eq!(
        describe(&[parent, child, ("crates/a/src/b/f.rs", ""), ("crates/a/src/d.rs", "use super::C;\npub struct D;")]),
        "{\"a\", \"a::b\"} import each other. Move one of these items, or do without its imports:\n    \
             a::d::D is imported by a::b\n    \
             a::b::C is imported by a::d\n"
    );
    assert_eq!(
        describe(&[("crates/turn/src/f.rs", "use super::g::G;"), ("crates/turn/src/g.rs", "use super::f::F;")]),
        "{\"turn::f\", \"turn::g\"} import each other. Move one of these items, or do without its imports:\n    \
             turn::g::G is imported by turn::f\n    \
             turn::f::F is imported by turn::g\n"
    );
}
