//! The import graph of a crate.
//!
//! An import is an edge between two sibling modules, where each module includes its descendants.
//! Re-exports are followed to the defining module. Imports between a module and its own descendants
//! are not edges, because a type's methods may be spread over child modules.

use std::collections::{BTreeMap, BTreeSet};

use syn::UseTree;
use syn::visit::{self, Visit};

use crate::source::Source;

/// The segments of a path. The crate root is the empty path.
type Path = Vec<String>;

/// Maps `(importer, imported)` to one example of that import.
pub(crate) type Edges = BTreeMap<(String, String), String>;

/// Returns the edges among `sources`, the files of the crate in `directory`.
pub(crate) fn edges(directory: &str, sources: impl Iterator<Item = Source>) -> Edges {
    let mut names = Names::default();
    for source in sources {
        let file = source.name[directory.len() + 1..].trim_end_matches(".rs");
        let segments = file
            .split('/')
            .filter(|name| !["lib", "main", "mod"].contains(name));
        names.current = segments.map(str::to_owned).collect();
        names.modules.insert(names.current.clone());
        names.visit_file(&syn::parse_file(&source.text).expect(&source.name));
    }
    let mut edges = Edges::new();
    for (from, path) in &names.references {
        let to = names.resolve(from, path).0;
        if let Some(fork) = from.iter().zip(&to).position(|(a, b)| a != b) {
            let example = format!("{} uses {}", from.join("::"), path.join("::"));
            edges.insert((from[..=fork].join("::"), to[..=fork].join("::")), example);
        }
    }
    edges
}

/// Describes each edge that lies on a cycle.
pub(crate) fn cyclic(edges: &Edges) -> Vec<String> {
    let cyclic = edges
        .iter()
        .filter(|((from, to), _)| reaches(edges, to, from));
    cyclic
        .map(|((from, to), example)| format!("{from} -> {to} ({example})"))
        .collect()
}

fn reaches(edges: &Edges, start: &str, goal: &str) -> bool {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            let outgoing = edges.keys().filter(|(from, _)| from == module);
            pending.extend(outgoing.map(|(_, to)| to.as_str()));
        }
    }
    seen.contains(goal)
}

#[derive(Default)]
struct Names {
    /// The module being visited.
    current: Path,
    modules: BTreeSet<Path>,
    /// The path behind each name that a `use` item brings into a module.
    imports: BTreeMap<(Path, String), Path>,
    /// Every path used in the crate, as `(containing module, path)`.
    references: BTreeSet<(Path, Path)>,
}

impl Names {
    /// Resolves `path` as written in the module `from`. Returns the innermost module of this crate
    /// that it reaches, and whether `path` names that module itself rather than an item in it.
    fn resolve(&self, from: &Path, path: &[String]) -> (Path, bool) {
        let mut module = from.clone();
        for segment in path {
            match segment.as_str() {
                "crate" => module.clear(),
                "super" => drop(module.pop()),
                "self" => {}
                _ => match self.lookup(module, segment) {
                    (next, true) => module = next,
                    item => return item,
                },
            }
        }
        (module, true)
    }

    fn lookup(&self, module: Path, name: &str) -> (Path, bool) {
        let child = [&module[..], &[name.to_owned()]].concat();
        if self.modules.contains(&child) {
            return (child, true);
        }
        match self.imports.get(&(module.clone(), name.to_owned())) {
            Some(path) if path[0] != name => self.resolve(&module, path),
            _ => (module, false),
        }
    }

    fn add_use(&mut self, mut path: Path, tree: &UseTree) {
        let (last, rename) = match tree {
            UseTree::Path(step) => {
                path.push(step.ident.to_string());
                return self.add_use(path, &step.tree);
            }
            UseTree::Group(group) => {
                return group
                    .items
                    .iter()
                    .for_each(|item| self.add_use(path.clone(), item));
            }
            UseTree::Glob(_) => ("*".to_owned(), None),
            UseTree::Name(name) => (name.ident.to_string(), None),
            UseTree::Rename(name) => (name.ident.to_string(), Some(name.rename.to_string())),
        };
        if last != "self" {
            path.push(last);
        }
        let name = rename.or(path.last().cloned()).unwrap();
        self.imports
            .insert((self.current.clone(), name), path.clone());
        self.references.insert((self.current.clone(), path));
    }
}

impl Visit<'_> for Names {
    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        if item.ident != "tests" {
            self.current.push(item.ident.to_string());
            self.modules.insert(self.current.clone());
            visit::visit_item_mod(self, item);
            self.current.pop();
        }
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        if item.leading_colon.is_none() {
            self.add_use(Path::new(), &item.tree);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if path.leading_colon.is_none() && path.segments.len() > 1 {
            let segments = path
                .segments
                .iter()
                .map(|segment| segment.ident.to_string());
            self.references
                .insert((self.current.clone(), segments.collect()));
        }
        visit::visit_path(self, path);
    }
}

#[test]
fn cycles_through_re_exports_and_children_are_found() {
    let sources = [
        ("x/lib.rs", "pub use b::B as Renamed;"),
        ("x/a.rs", "use crate::{c::{self}, Renamed};"),
        ("x/b.rs", "pub struct B;"),
        ("x/b/inner.rs", "fn f() { super::super::a::g(super::B) }"),
        ("x/c.rs", "mod tests { use crate::a; }"),
    ];
    let sources = sources.map(|(name, text)| Source {
        name: name.into(),
        text: text.into(),
    });
    assert_eq!(
        cyclic(&edges("x", sources.into_iter())),
        [
            "a -> b (a uses crate::Renamed)",
            "b -> a (b::inner uses super::super::a::g)"
        ]
    );
}
