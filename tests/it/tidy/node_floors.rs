//! The modules of `src/node` depend only on those below them.

use super::{Source, assert_none, floor_of, sources};

/// The modules of the node, from the top. Those in one row are one part, and may know each other.
const ROWS: &[&[&str]] = &[
    // The start and the stop.
    &["start", "stop"],
    // TCP and HTTP.
    &["statsd"],
    &["http"],
    &["troubles"],
    &["node"],
    &["lookup"],
    &["gateway", "listener", "tcp"],
    // Work between nodes.
    &["forward"],
    &["replication"],
    &["drain"],
    &["cluster_settings"],
    &["peer_reports"],
    &["exchange"],
    // Work on the topics of this node.
    &["background"],
    &["backup"],
    &["history"],
    &["http_publishers"],
    &["import"],
    // Topics and the registry.
    &["registry", "replicas", "topic"],
    // What they are built from.
    &["client"],
    &["cluster_link"],
    &["crashes"],
    &["disk_space"],
    &["handles"],
    &["health"],
    &["stalls"],
    &["startup"],
    &["statistics"],
];

/// A file of the node.
struct File {
    path: String,
    /// The module below the root that it belongs to; `lib` for the root.
    module: String,
    /// The number of `super`s that lead to the root.
    depth: usize,
    /// Tests count too, but comments do not.
    code: String,
}

impl File {
    fn of(source: &Source) -> Option<Self> {
        let name = source.path.strip_prefix("src/node/")?.trim_end_matches(".rs");
        let modules = Vec::from_iter(name.trim_end_matches("/mod").split('/'));
        let lines = source.text.lines().map(|line| line.split("//").next().unwrap_or(""));
        Some(Self {
            path: source.path.clone(),
            module: modules[0].to_owned(),
            depth: modules.len(),
            code: Vec::from_iter(lines).join("\n"),
        })
    }

    /// The names that it takes from the root.
    fn imports(&self) -> Vec<&str> {
        let mut names = names_after("crate::", &self.code);
        let (product, tests) = self.code.split_once("\nmod tests {").unwrap_or((&self.code, ""));
        names.extend(names_after(&"super::".repeat(self.depth), product));
        names.extend(names_after(&"super::".repeat(self.depth + 1), tests));
        names
    }

    /// Whether it defines a type or a trait with this name.
    fn defines(&self, name: &str) -> bool {
        let kinds = ["struct ", "enum ", "trait "];
        kinds.iter().any(|kind| names_after(kind, &self.code).contains(&name))
    }

    /// The type of each `impl`, and its trait if it has one.
    fn impls(&self) -> Vec<(&str, Option<&str>)> {
        let mut impls = Vec::new();
        for line in self.code.lines().filter_map(|line| line.strip_prefix("impl")) {
            let head = if line.starts_with('<') { line.split_once("> ") } else { Some(("", line)) };
            let (_, head) = head.unwrap_or_default();
            impls.push(match head.split_once(" for ") {
                Some((of_trait, of_type)) => (last_name(of_type), Some(last_name(of_trait))),
                None => (last_name(head), None),
            });
        }
        impls
    }
}

/// The last name of the path that `code` begins with.
fn last_name(code: &str) -> &str {
    let path = code.trim_start().split([' ', '<']).next().unwrap_or("");
    path.rsplit("::").next().unwrap_or("")
}

/// The first names of all paths in `code` that begin with `prefix`, also those in a group.
fn names_after<'a>(prefix: &str, code: &'a str) -> Vec<&'a str> {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    let first_name =
        |path: &'a str| path.trim_start().split(|c| !is_in_name(c)).next().unwrap_or("");
    let mut names = Vec::new();
    for (start, _) in code.match_indices(prefix) {
        if code[..start].ends_with(is_in_name) {
            continue;
        }
        let path = &code[start + prefix.len()..];
        if !path.starts_with('{') {
            names.push(first_name(path));
            continue;
        }
        let mut depth = 0;
        for (index, character) in path.char_indices() {
            match character {
                '{' => depth += 1,
                '}' => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                break;
            }
            if depth == 1 && matches!(character, '{' | ',') {
                names.push(first_name(&path[index + 1..]));
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

#[test]
fn imports_are_found_in_paths_and_in_groups() {
    let names = |code| names_after("crate::", code);
    assert_eq!(names("use crate::node::{Node, Topic}; crate::cli::main()"), ["node", "cli"]);
    let group = "use crate::{\n import::{self, a::{b, c}},\n terminal,\n}; f(x, y)";
    assert_eq!(names(group), ["import", "terminal"]);
    assert_eq!(names("pub(in crate::node) use other_crate::tools;"), ["node"]);
}

/// The module that a name of the root stands for, also if the root only exports it.
fn module_of<'a>(name: &'a str, root: &'a File) -> &'a str {
    if floor_of(ROWS, name).is_some() {
        return name;
    }
    let has_name =
        |export: &&str| export.split([':', '{', '}', ',', ' ', '\n']).any(|it| it == name);
    let exports = root.code.split(';').filter_map(|item| Some(item.split_once("use ")?.1));
    exports.into_iter().find(has_name).and_then(|it| it.split("::").next()).unwrap_or(name)
}

/// The dependencies of `file` that run backwards.
fn backward_dependencies(file: &File, files: &[File]) -> Vec<String> {
    let own = &file.module;
    let Some(own_row) = floor_of(ROWS, own) else { return vec![format!("{own} is in no row")] };
    let root = files.iter().find(|it| it.module == "lib").expect("lib.rs");
    let mut broken = Vec::new();
    for name in file.imports() {
        let module = module_of(name, root);
        if floor_of(ROWS, module).is_none_or(|row| row < own_row) {
            broken.push(format!("{own} imports {module}"));
        }
    }
    // A type's own module could call such methods without an import. With a trait that is defined
    // here, it could not.
    let is_own = |name| files.iter().any(|it| it.module == *own && it.defines(name));
    for (of_type, of_trait) in file.impls() {
        let is_foreign = !is_own(of_type) && files.iter().any(|it| it.defines(of_type));
        if is_foreign && !of_trait.is_some_and(is_own) {
            broken.push(format!("{own} adds methods to {of_type}"));
        }
    }
    broken
}

#[test]
fn backward_dependencies_are_found_behind_exports_and_in_methods() {
    let file = |path: &str, text: &str| {
        File::of(&Source { path: format!("src/node/{path}"), text: text.to_owned() }).unwrap()
    };
    let check = |path, text| {
        let root = file("lib.rs", "mod start;\npub use start::{StartError, run};");
        let files = [file(path, text), root, file("registry.rs", "pub struct Registry {}")];
        backward_dependencies(&files[0], &files)
    };
    assert_eq!(check("drain.rs", "use crate::StartError;"), ["drain imports start"]);
    assert_eq!(check("topic/keys.rs", "use super::super::http;"), ["topic imports http"]);
    for text in ["impl Registry {", "impl<'a> Host<'a> for crate::registry::Registry {"] {
        assert_eq!(check("drain.rs", text), ["drain adds methods to Registry"]);
    }
    assert!(
        check("drain.rs", "use crate::topic;\ntrait Own {}\nimpl Own for Registry {").is_empty()
    );
    assert_eq!(check("new.rs", ""), ["new is in no row"]);
}

#[test]
fn the_modules_of_the_node_depend_only_on_those_below() {
    let files = Vec::from_iter(sources().iter().filter_map(File::of));
    let mut broken = Vec::new();

    for file in files.iter().filter(|file| file.module != "lib") {
        for dependency in backward_dependencies(file, &files) {
            broken.push(format!("{}: {dependency}", file.path));
        }
    }
    assert_none(&broken, "modules of the node depend only on the rows below their own");
}
