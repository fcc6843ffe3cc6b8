//! The layers of `node/core`: no module imports from a higher layer. Tests may import from all layers.

use std::fs;
use std::path::Path;

use super::{is_test_file, relative, root, sources, without_tests};

/// The top-level modules of each layer, lowest first.
const LAYERS: [(&str, &[&str]); 4] = [
    ("base", &["amount", "contract", "dates", "lenient", "load", "poison", "text", "view"]),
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
            "public_zone",
            "registries",
            "rollout",
            "secrets",
            "snapshot",
            "validate",
        ],
    ),
    ("engine", &["boot", "engine", "requests"]),
    ("query", &["query"]),
];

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
    let mut exports = lib.lines().filter_map(|line| line.strip_prefix("pub use ")?.split_once("::"));
    exports.find(|(_, items)| list_first_segments(items).contains(&name)).map(|(origin, _)| origin)
}

#[test]
fn core_modules_import_nothing_from_a_higher_layer() {
    let lib = fs::read_to_string(root().join("node/core/src/lib.rs")).expect("lib.rs");
    let mut faults = Vec::new();
    for path in sources() {
        let file = relative(&path);
        let Some(inner) = file.strip_prefix("node/core/src/") else { continue };
        let module = first_word(inner);
        if module == "lib" || is_test_file(&file) || is_test_module(&path) {
            continue;
        }
        let Some(layer) = find_layer(module) else {
            faults.push(format!("{file}: `{module}` is in no layer; add it to LAYERS"));
            continue;
        };

        let text = fs::read_to_string(&path).expect("text");
        let mut lines = without_tests(&text);
        lines.retain(|line| !line.trim_start().starts_with("//"));
        let code = lines.join("\n");
        let depth = inner.trim_end_matches("/mod.rs").split('/').count();
        for name in list_root_names(&code, depth) {
            let origin = find_origin(&lib, name).unwrap_or(name);
            if !origin.starts_with("dunlin_") && find_layer(origin).is_none_or(|other| other > layer) {
                faults.push(format!("{file}: `{name}` is not in or below the layer \"{}\"", LAYERS[layer].0));
            }
        }
    }
    assert!(faults.is_empty(), "move what two layers need into the lower one:\n{}", faults.join("\n"));
}

#[test]
fn search_for_imports_follows_lists_and_super() {
    assert_eq!(list_root_names("use crate::{view::{View, held}, Node};", 1), ["view", "Node"]);
    assert_eq!(list_root_names("use super::sibling; use super::super::query::Row;", 2), ["query"]);
}
