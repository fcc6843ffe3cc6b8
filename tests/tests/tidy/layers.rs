//! The structure of `node/core`: no module imports from a higher layer, subsystems form no cycle, and `Node` stays
//! small. Tests may import from all layers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::{is_test_file, relative, root, sources, without_tests};

/// The top-level modules of each layer, lowest first.
const LAYERS: [(&str, &[&str]); 4] = [
    ("base", &["amount", "contract", "dates", "lenient", "load", "own_files", "poison", "revisions", "text", "view"]),
    (
        "subsystems",
        &[
            "access",
            "allocation",
            "autoscale",
            "claims",
            "conflicts",
            "counts",
            "data",
            "dns_names",
            "docker",
            "engines",
            "event_log",
            "exposure",
            "faults",
            "forecast",
            "history",
            "host_ports",
            "http",
            "images",
            "jobs",
            "journal",
            "lease",
            "log_frames",
            "network",
            "nodes",
            "notify",
            "port_variable",
            "projection",
            "public_zone",
            "registries",
            "rollout",
            "secrets",
            "snapshot",
            "template",
            "validate",
        ],
    ),
    ("engine", &["boot", "engine", "requests"]),
    ("query", &["query"]),
];

/// The only sets of modules that may import each other in a circle.
const CYCLES: [&[&str]; 2] = [&["boot", "engine", "requests"], &["contract", "load", "text", "view"]];

/// The most methods that `Node` may have. Each can reach all of its state.
const MAX_NODE_METHODS: usize = 240;

fn find_layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|(_, modules)| modules.contains(&module))
}

/// True if a file's module, or one around it, is declared under `#[cfg(test)]`.
fn is_test_module(file: &Path) -> bool {
    file.ancestors().take_while(|path| !path.ends_with("src")).any(|path| {
        let declaration = format!("#[cfg(test)]\nmod {};", path.file_stem().expect("a name").display());
        let folder = path.parent().expect("a folder");
        let parents = [folder.with_extension("rs"), folder.join("mod.rs"), folder.join("lib.rs")];
        parents.iter().any(|parent| fs::read_to_string(parent).is_ok_and(|text| text.contains(&declaration)))
    })
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '*')
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|character| !is_word_character(character)).next().unwrap_or_default()
}

/// The first segment of a path, or of each path in a list such as `{a::{b, c}, d}`.
fn list_first_segments(path: &str) -> Vec<&str> {
    if !path.starts_with('{') {
        return vec![first_word(path)];
    }

    let mut segments = Vec::new();
    let mut depth = 0;
    for (at, character) in path.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 1 => break,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 1 && matches!(character, '{' | ',') {
            segments.push(first_word(&path[at + 1..]));
        }
    }
    segments.retain(|segment| !segment.is_empty());
    segments
}

/// The names that code takes from the crate's root. Its module is `depth` levels below the root.
fn list_root_names(code: &str, depth: usize) -> Vec<&str> {
    let mut names = Vec::new();
    for prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
        names.extend(code.match_indices(&prefix).flat_map(|(at, _)| list_first_segments(&code[at + prefix.len()..])));
    }
    names
}

/// The module or crate from which `lib.rs` exports a name, such as `engine` for `Node`.
fn find_origin<'a>(lib: &'a str, name: &str) -> Option<&'a str> {
    let mut exports = lib.lines().filter_map(|line| line.strip_prefix("pub use ")?.rsplit_once("::"));
    exports.find(|(_, items)| list_first_segments(items).contains(&name)).map(|(path, _)| first_word(path))
}

/// A file of the core, without its tests and comments.
struct CoreFile {
    path: String,
    /// Its top-level module.
    module: String,
    code: String,
    /// The top-level modules that it uses.
    imports: BTreeSet<String>,
}

fn read_core() -> Vec<CoreFile> {
    let lib = fs::read_to_string(root().join("node/core/src/lib.rs")).expect("lib.rs");
    let mut files = Vec::new();
    for source in sources() {
        let path = relative(&source);
        let Some(inner) = path.strip_prefix("node/core/src/") else { continue };
        let module = first_word(inner).to_owned();
        if module == "lib" || is_test_file(&path) || is_test_module(&source) {
            continue;
        }

        let text = fs::read_to_string(&source).expect("text");
        let mut lines = without_tests(&text);
        lines.retain(|line| !line.trim_start().starts_with("//"));
        let code = lines.join("\n");
        let depth = inner.trim_end_matches("/mod.rs").split('/').count();
        let origins = list_root_names(&code, depth).into_iter().map(|name| find_origin(&lib, name).unwrap_or(name));
        let imports = origins.filter(|origin| !origin.starts_with("dunlin_")).map(str::to_owned).collect();
        files.push(CoreFile { path, module, code, imports });
    }
    files
}

/// The sets of modules in which each imports every other, directly or through others.
fn find_cycles<'a>(imports: &[(&'a str, &'a str)]) -> BTreeSet<Vec<&'a str>> {
    let mut reached: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for start in imports.iter().map(|(from, _)| *from).collect::<BTreeSet<_>>() {
        let found = reached.entry(start).or_default();
        let mut open = vec![start];
        while let Some(module) = open.pop() {
            open.extend(
                imports.iter().filter(|(from, _)| *from == module).map(|(_, to)| *to).filter(|to| found.insert(to)),
            );
        }
    }

    let reaches = |from: &str, to: &str| reached.get(from).is_some_and(|found| found.contains(to));
    let cycles = reached.iter().map(|(module, found)| found.iter().copied().filter(|it| reaches(it, module)).collect());
    cycles.filter(|cycle: &Vec<&str>| cycle.len() > 1).collect()
}

#[test]
fn core_modules_import_nothing_from_a_higher_layer() {
    let mut faults = Vec::new();
    for CoreFile { path, module, imports, .. } in read_core() {
        let Some(layer) = find_layer(&module) else {
            faults.push(format!("{path}: `{module}` is in no layer; add it to LAYERS"));
            continue;
        };
        for import in imports.iter().filter(|import| find_layer(import).is_none_or(|other| other > layer)) {
            faults.push(format!("{path}: `{import}` is not in or below the layer \"{}\"", LAYERS[layer].0));
        }
    }
    assert!(faults.is_empty(), "move what two layers need into the lower one:\n{}", faults.join("\n"));
}

#[test]
fn core_modules_form_only_the_known_cycles() {
    let files = read_core();
    let imports =
        files.iter().flat_map(|file| file.imports.iter().map(|import| (file.module.as_str(), import.as_str())));
    let cycles = find_cycles(&imports.collect::<Vec<_>>());
    assert_eq!(cycles, CYCLES.map(<[&str]>::to_vec).into(), "move what both modules need into a lower one");
}

#[test]
fn search_for_cycles_leaves_out_modules_that_only_lead_to_one() {
    let imports = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "b"), ("d", "e"), ("e", "e")];
    assert_eq!(find_cycles(&imports), [vec!["b", "c", "d"]].into());
}

#[test]
fn node_stays_within_method_limit() {
    let mut count = 0;
    for file in read_core() {
        for block in file.code.split("\nimpl Node {\n").skip(1) {
            let lines = block.lines().take_while(|line| *line != "}");
            count += lines.filter(|line| !line.starts_with("     ") && line.contains(" fn ")).count();
        }
    }
    assert!(count > 100, "the search found only {count} methods");
    assert!(count <= MAX_NODE_METHODS, "`Node` has {count} methods; give the new state a type of its own");
}

#[test]
fn search_for_imports_follows_lists_and_super() {
    assert_eq!(list_root_names("use crate::{view::{View, held}, Node};", 1), ["view", "Node"]);
    assert_eq!(list_root_names("use super::sibling; use super::super::query::Row;", 2), ["query"]);
}

#[test]
fn module_on_the_path_of_an_export_is_not_exported() {
    let lib = "pub use forecast::images::NeededImages;";
    assert_eq!(find_origin(lib, "NeededImages"), Some("forecast"));
    assert_eq!(find_origin(lib, "images"), None);
}
