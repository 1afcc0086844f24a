//! Checks that the children of a module import each other in one direction only.
//!
//! A child includes all modules below it. An import is any path outside tests that leads into
//! another child, directly or through re-exports. Method calls name no path, so the check cannot
//! see them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::code::SourcePath;
use super::{Findings, Tree};

const PARENTS: &[Parent] = &[Parent {
    krate: "agent-node",
    module: &["host"],
}];

/// Ends the resolution of names that refer to themselves, as in `use serde;`.
const STEPS_MAX: usize = 64;

/// A module whose children must form no cycle.
struct Parent {
    krate: &'static str,
    module: &'static [&'static str],
}

impl Parent {
    /// The child that contains `module`.
    fn child<'a>(&self, module: &[&'a str]) -> Option<&'a str> {
        module.strip_prefix(self.module)?.first().copied()
    }
}

/// The path of a module from its crate's root.
type Module<'a> = Vec<&'a str>;

struct Source<'a> {
    file: &'a str,
    module: Module<'a>,
    paths: Vec<SourcePath>,
}

impl Source<'_> {
    /// The paths outside tests, each with the module in which it is written.
    fn paths(&self) -> impl Iterator<Item = (Module<'_>, &SourcePath)> {
        self.paths.iter().filter(|it| !it.test).map(|path| {
            let mut module = self.module.clone();
            module.extend(path.inline_modules.iter().map(String::as_str));
            (module, path)
        })
    }
}

/// The modules of a crate, and the names that `use` adds to them.
#[derive(Default)]
struct Names<'a> {
    modules: BTreeSet<Module<'a>>,
    bindings: BTreeMap<(Module<'a>, &'a str), &'a SourcePath>,
}

impl<'a> Names<'a> {
    fn new(sources: &'a [Source<'_>]) -> Self {
        let mut names = Self::default();
        for source in sources {
            names.modules.insert(source.module.clone());
            for (module, path) in source.paths() {
                if let Some(name) = &path.binding {
                    names.bindings.insert((module.clone(), name), path);
                }
                names.modules.insert(module);
            }
        }
        names
    }

    /// The modules that `path` leads through, if it is written in `module`.
    fn resolve(&self, mut module: Module<'a>, path: &'a SourcePath) -> Vec<Module<'a>> {
        let mut pending: Vec<_> = path.segments.iter().rev().collect();
        let mut visited = Vec::new();
        while let Some(segment) = pending.pop().filter(|_| visited.len() < STEPS_MAX) {
            match segment.as_str() {
                "crate" => module.clear(),
                "super" => _ = module.pop(),
                "self" => {}
                name if self.modules.contains(&[&module[..], &[name]].concat()) => {
                    module.push(name);
                }
                name => match self.bindings.get(&(module.clone(), name)) {
                    Some(bound) => pending.extend(bound.segments.iter().rev()),
                    None => break,
                },
            }
            visited.push(module.clone());
        }
        visited
    }
}

/// The file and line of the first import, by the importing and the imported child.
type Imports<'a> = BTreeMap<(&'a str, &'a str), (&'a str, usize)>;

pub(super) fn check(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    for parent in PARENTS {
        check_parent(tree, parent, &mut findings);
    }
    findings
}

fn check_parent(tree: &Tree, parent: &Parent, findings: &mut Findings) {
    let sources = sources(tree, parent.krate);
    let children: BTreeSet<_> = sources
        .iter()
        .filter_map(|it| parent.child(&it.module))
        .collect();
    if children.is_empty() {
        let message = format!(
            "PARENTS names a module that `{}` does not have",
            parent.krate
        );
        findings.report(file!(), 0, message);
    }
    let imports = imports(&sources, parent, findings);
    findings.inspected += imports.len();
    for (&(from, to), &(file, line)) in &imports {
        if let Some(route) = routes(&imports, to).get(from) {
            let message = format!(
                "import cycle: {from} -> {route}; move the shared code into a module below them"
            );
            findings.report(file, line, message);
        }
    }
}

fn sources<'a>(tree: &'a Tree, name: &str) -> Vec<Source<'a>> {
    let files = tree.sources().filter(|(krate, ..)| krate.name == name);
    let sources = files.filter_map(|(krate, file, code)| {
        let path = file.path.strip_prefix(&krate.dir)?.strip_prefix("/src/")?;
        let mut module: Vec<_> = path.strip_suffix(".rs")?.split('/').collect();
        if let ["lib"] | [.., "mod"] = module[..] {
            module.pop();
        }
        Some(Source {
            file: &file.path,
            module,
            paths: code.paths(),
        })
    });
    sources.collect()
}

/// Finds the imports among the children, and reports the globs that would hide some.
fn imports<'a>(sources: &'a [Source<'_>], parent: &Parent, findings: &mut Findings) -> Imports<'a> {
    let names = Names::new(sources);
    let mut imports = Imports::new();
    for source in sources {
        for (module, path) in source.paths() {
            let from = parent.child(&module);
            if !module.starts_with(parent.module) {
                continue;
            }
            let visited = names.resolve(module, path);
            let mut children = visited.iter().filter_map(|it| parent.child(it));
            let to = children.find(|it| Some(*it) != from);
            let passes_parent = match (from, to) {
                (Some(from), Some(to)) => {
                    imports
                        .entry((from, to))
                        .or_insert((source.file, path.line));
                    false
                }
                (Some(_), None) => visited.last().is_some_and(|it| it == parent.module),
                (None, to) => to.is_some(),
            };
            if passes_parent && path.contains("*") {
                findings.report(
                    source.file,
                    path.line,
                    "this glob hides imports among sibling modules; name the items",
                );
            }
        }
    }
    imports
}

/// The shortest route, as `a -> b`, to each child that `start` reaches, including itself.
fn routes<'a>(imports: &Imports<'a>, start: &'a str) -> BTreeMap<&'a str, String> {
    let mut routes = BTreeMap::from([(start, start.to_owned())]);
    let mut queue = VecDeque::from([start]);
    while let Some(child) = queue.pop_front() {
        for &(from, to) in imports.keys() {
            if from == child && !routes.contains_key(to) {
                routes.insert(to, format!("{} -> {to}", routes[from]));
                queue.push_back(to);
            }
        }
    }
    routes
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: Parent = Parent {
        krate: "k",
        module: &["host"],
    };

    /// The violations, without their remedies, after `text` is added at `path` to a crate with
    /// `top -> middle -> low`.
    fn violations(parent: &Parent, path: &str, text: &str) -> Vec<String> {
        let files = [
            ("k/src/lib.rs", "pub use host::top as public;"),
            ("k/src/host.rs", "use self::top::{Top, Top as Renamed};"),
            ("k/src/host/top.rs", "use super::middle::Middle;"),
            ("k/src/host/middle/mod.rs", "use super::low::Low;"),
            ("k/src/host/low.rs", ""),
            ("k/src/host/other.rs", "use super::low::Low;"),
            (path, text),
        ];
        let mut findings = Findings::default();
        check_parent(
            &Tree::in_memory(&files, &[("k", "k", &[])]),
            parent,
            &mut findings,
        );
        let lines = findings.violations.iter().map(ToString::to_string);
        lines
            .map(|it| it.split(';').next().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn reports_every_import_of_a_cycle_however_it_is_written() {
        for text in [
            "use crate::host::top::Top;",
            "use crate::{host::{top::{self}}};",
            "use crate::host::top::*;",
            "fn f() { super::super::top::f() }",
            "use super::super::Top;",
            "use crate::host::Renamed;",
            "use crate::public::Top;",
            "use crate::host::{self}; fn f() { host::top::f() }",
            "use crate::host as h; fn f() { h::top::f() }",
            "mod inner { fn f() {} use super::super::super::top; }",
            "mod inner { use a::{b, c}; } use super::super::top;",
            "fn f() -> impl Sized + use<> { crate::host::top::f() }",
        ] {
            assert_eq!(
                violations(&PARENT, "k/src/host/low/part.rs", text),
                [
                    "k/src/host/low/part.rs:1: import cycle: low -> top -> middle -> low",
                    "k/src/host/middle/mod.rs:1: import cycle: middle -> low -> top -> middle",
                    "k/src/host/top.rs:1: import cycle: top -> middle -> low -> top",
                ],
                "{text}"
            );
        }
    }

    #[test]
    fn ignores_tests_comments_and_unrelated_names() {
        for text in [
            "#[cfg(test)] mod tests { use crate::host::{*, top}; }",
            "/// [`crate::host::top`]\nconst T: &str = \"crate::host::top\";",
            "use top::Top; use serde;",
            "use super::{*, top};",
            "mod inner { use super::super::top; }",
            "pub(in crate::host) fn f(host: &crate::host::Host) {}",
        ] {
            let found = violations(&PARENT, "k/src/host/low/part.rs", text);
            assert!(found.is_empty(), "{text}: {found:?}");
        }
    }

    #[test]
    fn reports_globs_through_the_parent() {
        for (path, text) in [
            ("k/src/host/new.rs", "use super::*;"),
            ("k/src/host.rs", "use top::*;"),
        ] {
            assert_eq!(
                violations(&PARENT, path, text),
                [format!(
                    "{path}:1: this glob hides imports among sibling modules"
                )]
            );
        }
    }

    #[test]
    fn renamed_module_does_not_escape_the_check() {
        let parent = Parent {
            module: &["gone"],
            ..PARENT
        };
        assert!(violations(&parent, "", "")[0].ends_with("that `k` does not have"));
    }
}
