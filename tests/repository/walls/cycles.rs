//! Checks that the top-level modules of each crate form no cycle, so that a crate can be read from the
//! bottom up.
//!
//! A module uses another one if it names a path in it. A name that `lib.rs` imports or re-exports stands
//! for the module that it comes from, and what `lib.rs` defines itself is the module `lib`. Unit tests and
//! doc links do not count. A method call names no path, so an `impl` block in another module than its
//! type goes unseen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::Path;

use super::source::{self, Named, Token};
use super::test_code::without_tests;
use super::{is_in, module, rust_files};

/// The name of the module that consists of the code in `lib.rs`.
const LIB: &str = "lib";

#[test]
fn the_modules_of_no_crate_form_a_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = BTreeMap::from([("quorate".to_owned(), "src".to_owned())]);
    for entry in fs::read_dir(root.join("crates")).expect("a readable folder").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        folders.insert(name.clone(), format!("crates/{name}/src"));
    }

    let mut faults = Vec::new();
    for (name, folder) in folders {
        let dir = root.join(&folder);
        let mut files = BTreeMap::new();
        for file in rust_files(&dir) {
            let path = file.strip_prefix(&dir).expect("a file in the folder").display();
            files.insert(path.to_string(), fs::read_to_string(&file).expect("readable source"));
        }
        faults.extend(Crate::new(&name, &folder, files).faults());
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

/// The library of a crate, without its tests.
struct Crate<'a> {
    /// Its name without `quorate-`.
    name: &'a str,
    /// Where its files are in the repository.
    folder: &'a str,
    /// The text of each file, by its path in the folder.
    files: BTreeMap<String, String>,
    /// The paths that each of these files names.
    paths: BTreeMap<String, Vec<Named>>,
    /// The top-level modules.
    modules: BTreeSet<String>,
    /// The module behind each name that `lib.rs` imports; `None` for a name from another crate.
    imports: BTreeMap<String, Option<String>>,
}

impl<'a> Crate<'a> {
    fn new(name: &'a str, folder: &'a str, mut files: BTreeMap<String, String>) -> Crate<'a> {
        let mut test_modules = Vec::new();
        for (file, text) in &mut files {
            let code = without_tests(text);
            for child in code.test_modules {
                let mut path: Vec<_> = module(file).into_iter().map(str::to_owned).collect();
                path.push(child);
                test_modules.push(path.join("/"));
            }
            *text = code.text;
        }
        files.retain(|file, _| {
            let path = module(file).join("/");
            file != "main.rs" && !test_modules.iter().any(|tests| is_in(&path, tests, "/"))
        });

        let modules = files.keys().map(|file| top_module(file).to_owned()).collect();
        let paths_of = |(file, text): (&String, &String)| {
            let home = [vec![name], module(file)].concat();
            (file.clone(), source::paths(&source::tokens(text), &home))
        };
        let paths = files.iter().map(paths_of).collect();

        let mut library = Crate { name, folder, files, paths, modules, imports: BTreeMap::new() };
        for named in &library.paths["lib.rs"] {
            if let Some(name) = &named.imported_as {
                let origin = library.module_named_in_lib(&named.path).map(str::to_owned);
                library.imports.insert(name.clone(), origin);
            }
        }
        library
    }

    /// The globs that hide a use, and cycles. Each module that is in any cycle is in one of these.
    fn faults(&self) -> Vec<String> {
        let mut faults = self.hiding_globs();
        let graph = self.graph();

        let mut reported = BTreeSet::new();
        for start in &self.modules {
            if !reported.contains(start.as_str())
                && let Some(cycle) = graph.shortest_cycle(start)
            {
                faults.push(graph.describe(&cycle));
                reported.extend(cycle);
            }
        }
        faults
    }

    /// After a glob into or out of `lib.rs`, the text does not tell which module a name comes from.
    fn hiding_globs(&self) -> Vec<String> {
        let mut faults = Vec::new();
        for (file, paths) in &self.paths {
            for named in paths {
                let hides = match &named.path {
                    _ if named.imported_as.as_deref() != Some("*") => false,
                    path if file == "lib.rs" => self.module_named_in_lib(path).is_some(),
                    source::Path::Ours(path) => path == &[self.name],
                    source::Path::Other(_) => false,
                };
                if hides {
                    let place = self.place(file, named.line);
                    faults.push(format!("{place}: `*` hides which modules are used"));
                }
            }
        }
        faults
    }

    fn graph(&self) -> Graph<'_> {
        let mut graph = Graph::default();
        for file in self.files.keys().filter(|file| *file != "lib.rs") {
            for Named { line, path, .. } in &self.paths[file] {
                if let Some(used) = self.module_named_by(path) {
                    graph.add(top_module(file), used, self.place(file, *line));
                }
            }
        }
        self.add_uses_of_lib(&mut graph);
        graph
    }

    /// An import alone does not make `lib.rs` use a module, or a re-export would. Its code has to name it.
    fn add_uses_of_lib<'g>(&'g self, graph: &mut Graph<'g>) {
        let words = source::tokens(&self.files["lib.rs"]);
        let word_at = |index: usize| words.get(index).map_or("", |token| token.text);

        let mut depth = 0;
        let mut is_declaration = false;
        for (index, Token { line, text }) in words.iter().enumerate() {
            match *text {
                "use" if depth == 0 => is_declaration = true,
                "mod" if word_at(index + 2) == ";" => is_declaration = true,
                ";" => is_declaration = false,
                "{" => depth += 1,
                "}" => depth -= 1,
                _ if is_declaration => {}
                word => {
                    let begins_path = word_at(index + 1) == ":" && word_at(index + 2) == ":";
                    let child = self.modules.get(word).filter(|_| begins_path);
                    let imported = self.imports.get(word).and_then(Option::as_ref);
                    if let Some(used) = child.or(imported) {
                        graph.add(LIB, used, self.place("lib.rs", *line));
                    }
                }
            }
        }
    }

    /// The module of this crate into which a path leads.
    fn module_named_by(&self, path: &source::Path) -> Option<&str> {
        let source::Path::Ours(path) = path else { return None };
        let [crate_name, name, ..] = &path[..] else { return None };
        if crate_name != self.name {
            return None;
        }

        match (self.modules.get(name), self.imports.get(name)) {
            (Some(module), _) => Some(module),
            (None, Some(origin)) => origin.as_deref(),
            (None, None) => Some(LIB),
        }
    }

    /// The same for a path in `lib.rs`, which can also begin with the name of a module.
    fn module_named_in_lib(&self, path: &source::Path) -> Option<&str> {
        match path {
            source::Path::Other(path) => self.modules.get(&path[0]).map(String::as_str),
            source::Path::Ours(_) => self.module_named_by(path),
        }
    }

    fn place(&self, file: &str, line: usize) -> String {
        format!("{}/{file}:{line}", self.folder)
    }
}

fn top_module(file: &str) -> &str {
    module(file).first().copied().unwrap_or(LIB)
}

/// Which modules use which.
#[derive(Default)]
struct Graph<'a> {
    /// For each module, those that it uses, each with the first `FILE:LINE` that does.
    uses: BTreeMap<&'a str, BTreeMap<&'a str, String>>,
}

impl<'a> Graph<'a> {
    fn add(&mut self, user: &'a str, used: &'a str, place: String) {
        if user != used {
            self.uses.entry(user).or_default().entry(used).or_insert(place);
        }
    }

    /// The modules on the shortest way from `start` back to it, with `start` at both ends.
    fn shortest_cycle(&self, start: &'a str) -> Option<Vec<&'a str>> {
        let mut ways = VecDeque::from([vec![start]]);
        let mut reached = BTreeSet::new();
        while let Some(way) = ways.pop_front() {
            let Some(uses) = self.uses.get(way.last()?) else { continue };
            for &next in uses.keys() {
                let longer = [&way[..], &[next]].concat();
                if next == start {
                    return Some(longer);
                }
                if reached.insert(next) {
                    ways.push_back(longer);
                }
            }
        }
        None
    }

    fn describe(&self, cycle: &[&str]) -> String {
        let mut lines = vec![format!("cycle: {}", cycle.join(" -> "))];
        for (user, used) in cycle.iter().zip(&cycle[1..]) {
            lines.push(format!("  {}: `{user}` uses `{used}`", self.uses[user][used]));
        }
        lines.join("\n")
    }
}

/// The files of a small crate `plan`, each with its text.
type Files = &'static [(&'static str, &'static str)];

const A_AND_B: &str = "cycle: a -> b -> a
  src/a.rs:1: `a` uses `b`
  src/b.rs:1: `b` uses `a`";

/// Cycles that the checker must find, and what it prints. `b.rs` uses `a` unless a case has its own.
const SEEDED: &[(Files, &str)] = &[
    // Each way of naming a module.
    (&[("a.rs", "use crate::b::B;")], A_AND_B),
    (&[("a.rs", "use super::{b::{self, B}};")], A_AND_B),
    (&[("a.rs", "fn f() { crate::b::f() }")], A_AND_B),
    (&[("a.rs", "mod inner { use super::super::b::*; }")], A_AND_B),
    // Names that lib.rs passes on.
    (&[("lib.rs", "pub use b::{Other, Step};"), ("a.rs", "use crate::Step;")], A_AND_B),
    (&[("lib.rs", "pub use self::b::Step as S;"), ("a.rs", "use super::S;")], A_AND_B),
    (&[("lib.rs", "use crate::b::{inner::{self}};"), ("a.rs", "use crate::inner::f;")], A_AND_B),
    // Code after a test is not part of it.
    (&[("a.rs", "#[cfg(test)] mod tests { fn f() {} } use crate::b;")], A_AND_B),
    (&[("a.rs", "#[cfg(test)] use x::{y, z}; use crate::b;")], A_AND_B),
    (&[("a.rs", "struct S { #[cfg(test)] x: u8, y: crate::b::B }")], A_AND_B),
    (&[("a.rs", "struct S(#[cfg(test)] u8); use crate::b;")], A_AND_B),
    (&[("a.rs", "#[cfg(not(test))] use crate::b;")], A_AND_B),
    // A longer cycle, through a folder, and beside a module that is not part of it.
    (
        &[
            ("a.rs", "use crate::{c, d};"),
            ("c/mod.rs", "mod deep;"),
            ("c/deep.rs", "//! Deep.\n\nuse super::super::b;"),
            ("d.rs", ""),
        ],
        "cycle: a -> c -> b -> a
  src/a.rs:1: `a` uses `c`
  src/c/deep.rs:3: `c` uses `b`
  src/b.rs:1: `b` uses `a`",
    ),
    // The code in lib.rs is a module too.
    (
        &[("lib.rs", "pub use b::g;\npub fn f() { g() }"), ("b.rs", "use crate::f;")],
        "cycle: b -> lib -> b
  src/b.rs:1: `b` uses `lib`
  src/lib.rs:2: `lib` uses `b`",
    ),
    (
        &[("lib.rs", "pub fn f() { b::g() }"), ("b.rs", "use crate::f;")],
        "cycle: b -> lib -> b
  src/b.rs:1: `b` uses `lib`
  src/lib.rs:1: `lib` uses `b`",
    ),
    // What would hide a cycle.
    (&[("a.rs", "use super::*;")], "src/a.rs:1: `*` hides which modules are used"),
    (&[("lib.rs", "pub use b::*;")], "src/lib.rs:1: `*` hides which modules are used"),
];

/// What the checker must let pass, although `b.rs` uses `a`.
const FINE: &[Files] = &[
    &[("a.rs", "/// See [`crate::b`].\nconst S: &str = \"crate::b\"; // crate::b")],
    &[("a.rs", "pub(in crate::b) fn f() {} use quorate_cluster::b; use other::b::*;")],
    &[("a.rs", "mod b {} mod inner { use super::b; use super::*; }")],
    &[("a.rs", "#[cfg(test)]\n#[allow(x)]\nmod tests { use super::*; fn f() {} use crate::b; }")],
    &[("a.rs", "#[cfg(test)] impl<K, V> T for S<K, V> { fn f() { crate::b::f() } }")],
    &[("a.rs", "#[cfg(test)] mod stories;"), ("a/stories/first.rs", "use crate::b;")],
    &[
        ("lib.rs", "pub use quorate_cluster::{Step, x::*}; fn f() { b::g() }"),
        ("a.rs", "use crate::Step;"),
    ],
    // A re-export is no use, and neither is the declaration of a module with the same name.
    &[("lib.rs", "mod b; pub use b::{B, b}; pub type R = u8;"), ("a.rs", "use crate::R;")],
    // The files of one module may use each other, and two ways to one module are no cycle.
    &[("a/x.rs", "use super::y;"), ("a/y.rs", "use crate::a::x;"), ("c.rs", "use crate::{a, b};")],
];

#[test]
fn the_checker_finds_every_seeded_cycle_and_no_other() {
    let faults_of = |case: Files| {
        let defaults = [("lib.rs", ""), ("a.rs", ""), ("b.rs", "use crate::a;")];
        let files = defaults.iter().chain(case);
        let files = files.map(|&(file, text)| (file.to_owned(), text.to_owned()));
        Crate::new("plan", "src", files.collect()).faults()
    };

    for (files, fault) in SEEDED {
        assert_eq!(faults_of(files), [*fault], "{files:?}");
    }
    for files in FINE {
        assert_eq!(faults_of(files), [""; 0], "{files:?}");
    }
}
