//! Loads and merges the files of a project: override files, `include`, `extends`, and files of variables and labels.
//!
//! Everything is merged into one tree before any service is parsed, so the rest of this crate sees a single file. Each
//! value keeps its original position. Each file is requested once, by its path. The number of files, their total size
//! and their nesting depth are bounded, so loading ends quickly for any input.
//!
//! Reading order: `texts`, `extends`, `merge` (merging two services), `env_files` (`env_file` and `label_file`),
//! `include`, `contents` (`configs` and `secrets`), `build`, `canonical`, `proxy`.

mod binds;
mod build;
mod canonical;
pub(crate) mod contents;
mod env_files;
mod extends;
mod include;
mod merge;
mod proxy;
mod seccomp;
mod texts;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

pub(crate) use merge::{dependency_entries, overlay, pair, pairs};
pub use proxy::Proxies;

use self::binds::PathUses;
use self::texts::{Format, Loaded, Unreadable};
use crate::diagnostic::Log;
use crate::interpolate::{self, MAX_EXPANDED, Variables};
use crate::parse::{ParseOptions, Source, normalize_name};
use crate::resets::Resets;
use crate::tree::{self, Cost, Document, Entry, Kind, Node, SizeBudget, TOO_MUCH};
use crate::value::{ScalarType, Value, quoted, scalar_type};

/// Reads a file by its path. Returns its bytes, `None` if it does not exist, or the reason why it is unreadable.
pub(crate) type Reader<'r> = &'r dyn Fn(&str) -> Result<Option<Vec<u8>>, String>;

/// The variable that overrides the stack name. During interpolation it holds the final stack name.
pub(crate) const STACK: &str = "COMPOSE_PROJECT_NAME";

const PROFILES: &str = "write a list of names, as in [debug]";
pub(crate) const SERVICES: &str = "write 'NAME:' lines, each with the keys of a service below it";
pub(crate) const NETWORKS: &str = "write 'NAME:' lines, each with the keys of a network below it";
pub(crate) const VOLUMES: &str = "write 'NAME:' lines, each with the keys of a volume below it";
/// The top-level sections that declare resources for services, each with the remedy for a malformed section.
const DECLARED: [(&str, &str); 4] =
    [("configs", contents::FORM), ("networks", NETWORKS), ("secrets", contents::FORM), ("volumes", VOLUMES)];

/// Whether a merge uses the values of variables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interpolation {
    On,
    /// Variables stay as they are written, except in `name` and `include`. Only Compose files are read.
    Off,
}

/// Loads the files of a project, and tracks their size budgets.
struct Files<'r> {
    reader: Reader<'r>,
    interpolation: Interpolation,
    /// The files loaded so far. The cache gives every service the same text.
    texts: BTreeMap<(String, Format), Loaded>,
    /// The number of file references so far.
    references: usize,
    budget: SizeBudget,
    /// Bytes that variables may still expand to.
    expansion_budget: usize,
    /// The active profiles. A service that has profiles runs only if one of them is active.
    profiles: Vec<String>,
    /// The top-level declarations of all applications, by section and name.
    declared: BTreeMap<&'static str, BTreeMap<String, Entry>>,
    /// How the files use each mounted host path.
    paths: PathUses,
}

/// The context that the files of one application share. An *application* is the main project or an included one.
struct Scope<'a> {
    variables: Variables<'a>,
    /// The chain of includes from the main file to this application.
    chain: Vec<String>,
}

/// One document of a Compose file, with its variables expanded.
struct Layer {
    path: String,
    /// The folder to which its paths are relative.
    folder: String,
    root: Node,
    resets: Resets,
}

impl Layer {
    /// Merges a later layer into this one.
    fn merge(mut self, over: Self) -> Self {
        over.resets.apply(&mut self.root);
        Self { root: merge::service(self.root, over.root), ..self }
    }
}

/// The inactive services by name, each with a profile that would activate it.
pub(crate) type InactiveServices = BTreeMap<String, String>;

/// All files of a project, merged into one tree.
pub(crate) struct MergedProject {
    /// The merged tree, with variables expanded and with only the active services.
    pub(crate) root: Node,
    /// The stack name, if one is set.
    pub(crate) stack: Option<String>,
    pub(crate) inactive: InactiveServices,
    /// The inactive services. A build may need the image of one.
    pub(crate) inactive_entries: Vec<Entry>,
    /// The services that have `build` and got the default name of their image.
    pub(crate) default_images: BTreeSet<String>,
    pub(crate) paths: PathUses,
}

/// Wraps `variables` so that `COMPOSE_PROJECT_NAME` is the stack name.
pub(crate) fn with_stack_name(stack: Option<String>, variables: Variables<'_>) -> impl Fn(&str) -> Option<String> {
    move |key: &str| if key == STACK { stack.clone() } else { variables(key) }
}

/// Loads a Compose file and merges in all files that it references. Logs an error and returns `None` on failure.
pub(crate) fn read(
    source: Source<'_>,
    options: ParseOptions<'_>,
    variables: Variables<'_>,
    reader: Reader<'_>,
    interpolation: Interpolation,
    log: &mut Log<'_>,
) -> Option<MergedProject> {
    let profiles = variables("COMPOSE_PROFILES").unwrap_or_default();
    let profiles = profiles.split(',').map(|name| name.trim().to_string()).collect();
    let (texts, budget, declared, paths) = Default::default();
    let references = 0;
    let expansion_budget = MAX_EXPANDED;
    let mut files =
        Files { reader, interpolation, texts, references, budget, expansion_budget, profiles, declared, paths };
    let mut documents = files.documents(source, options.overrides, log)?;
    let name = files.take_name(&mut documents, variables, log);
    let stated = name.as_ref().map(|entry| entry.value.text().to_string());
    let names = [variables(STACK), stated, options.stack.map(ToString::to_string)];
    let stack = names.into_iter().flatten().find(|name| !name.is_empty());
    let given = with_stack_name(stack.clone(), variables);
    let scope = Scope { variables: &given, chain: vec![source.file.to_string()] };
    let folder = options.folder.unwrap_or_else(|| folder(source.file));
    let layers = documents.into_iter().map(|(path, document)| files.layer(path, folder, document, &scope, log));
    let layers: Vec<Layer> = layers.collect();
    let mut services = files.load_application(&layers, &scope, log);
    let default_images = build::name_images(&mut services, stack.as_deref());
    let mut root = layers.into_iter().reduce(Layer::merge)?.root;
    if let Kind::Map(entries) = &mut root.kind {
        entries.extend(name);
    }
    // If `services` is missing, empty or malformed, leave the tree unchanged so that the parser reports it.
    let Some(first) = services.first().map(|service| service.mark) else {
        return Some(MergedProject {
            root,
            stack,
            inactive: InactiveServices::new(),
            inactive_entries: Vec::new(),
            default_images,
            paths: files.paths,
        });
    };
    let (mut services, inactive_entries): (Vec<Entry>, Vec<Entry>) =
        services.into_iter().partition(|one| files.is_active(one, log));
    let inactive = inactive_entries.iter().map(first_profile).collect();
    let mark = root.take("services").map_or(first, |entry| entry.value.mark);
    if interpolation == Interpolation::On {
        for service in &mut services {
            canonical::canonicalize(&mut service.value);
            files.attach_contents(service, log);
            files.read_profiles(service, log);
        }
    }
    if let Some(proxies) = options.proxies {
        files.add_proxies(proxies, &mut services, log);
    }
    if services.is_empty() {
        let remedy = "enable a profile with --profile or COMPOSE_PROFILES";
        log.error_and_mute(mark, "services", "no service is active: none of their profiles is enabled", remedy);
    }
    let mut sections = vec![("services", (mark, mark), services)];
    for (key, of) in files.declared {
        let first = of.values().next().map_or(mark, |entry| entry.mark);
        let marks = root.take(key).map_or((first, first), |own| (own.mark, own.value.mark));
        sections.push((key, marks, of.into_values().collect()));
    }
    if let Kind::Map(entries) = &mut root.kind {
        for (key, (mark, below), of) in sections {
            entries.push(Entry { key: key.to_string(), mark, value: Node { mark: below, kind: Kind::Map(of) } });
        }
    }
    Some(MergedProject { root, stack, inactive, inactive_entries, default_images, paths: files.paths })
}

/// Returns the name of a service and its first profile.
fn first_profile(service: &Entry) -> (String, String) {
    let first = service.value.get("profiles").and_then(|profiles| match &profiles.kind {
        Kind::List(names) => names.first(),
        Kind::Scalar(_) | Kind::Map(_) => None,
    });
    (service.key.clone(), first.map_or("", Node::text).to_string())
}

impl Files<'_> {
    /// Returns the services of an application: those of its layers, merged in order, and the included ones.
    fn load_application(&mut self, layers: &[Layer], scope: &Scope<'_>, log: &mut Log<'_>) -> Vec<Entry> {
        for (key, form) in [("services", SERVICES)].into_iter().chain(DECLARED) {
            for value in layers.iter().filter_map(|layer| layer.root.get(key)) {
                Value::new(key.to_string(), value).map(log, form);
            }
        }
        for (key, _) in DECLARED {
            self.declare(key, layers, scope, log);
        }
        let mut services = Vec::new();
        for layer in layers {
            let included = self.include(layer, scope, log);
            let own = self.resolve_extends(layer, &included, scope, log);
            services = merge::services(services, included);
            layer.resets.apply_to_section("services", &mut services);
            services = merge::services(services, own);
        }
        for service in &mut services {
            build::add_default_context(&mut service.value, layers.first().map_or("", |layer| &layer.folder));
            // The files of an inactive service need not exist.
            if self.is_active(service, log) && self.interpolation == Interpolation::On {
                self.merge_variable_files(service, scope, log);
            }
        }
        services
    }

    /// Adds an application's declarations in one top-level section to those of the project.
    fn declare(&mut self, key: &'static str, layers: &[Layer], scope: &Scope<'_>, log: &mut Log<'_>) {
        let mut all = Vec::new();
        for layer in layers {
            layer.resets.apply_to_section(key, &mut all);
            all = merge::services(all, layer.root.get(key).map_or(&[][..], Node::entries).to_vec());
        }
        for mut entry in all {
            if matches!(key, "configs" | "secrets") && self.interpolation == Interpolation::On {
                contents::reduce_to_source(key, &mut entry, scope.variables, log);
            }
            let known = self.declared.entry(key).or_default();
            match known.get(&entry.key) {
                None => {
                    known.insert(entry.key.clone(), entry);
                }
                // Two declarations of one network are not an error. The first one applies.
                Some(other) if key == "networks" || merge::is_same(&other.value, &entry.value) => {}
                Some(other) => {
                    let path = format!("{key}.{}", entry.key);
                    let one = key.trim_end_matches('s');
                    let what = format!(
                        "the {one} {} is defined differently at {}",
                        quoted(&entry.key),
                        log.format_mark(other.mark)
                    );
                    log.error(entry.mark, &path, what, "rename one, or make the two identical");
                }
            }
        }
    }

    /// True if a service has no profiles, or has an active one.
    fn is_active(&self, service: &Entry, log: &mut Log<'_>) -> bool {
        let Some(profiles) = service.value.get("profiles") else { return true };
        let at = Value::new(format!("services.{}.profiles", service.key), profiles);
        let mut names = Vec::new();
        for item in at.list(log, PROFILES).unwrap_or_default() {
            match item.text(log, PROFILES) {
                Some(name) if name.contains(',') => {
                    item.error(log, format!("{} is not a valid profile name", quoted(name)), PROFILES);
                }
                name => names.extend(name),
            }
        }
        names.is_empty() || self.profiles.iter().any(|active| active == "*" || names.contains(&active.as_str()))
    }

    /// The documents of the main file and of the files that are merged into it, each with its path.
    fn documents<'a>(
        &mut self,
        source: Source<'a>,
        over: &'a [String],
        log: &mut Log<'_>,
    ) -> Option<Vec<(&'a str, Document)>> {
        let own = tree::read(source.text, 0, &mut self.budget, log)?;
        let mut all: Vec<(&str, Document)> = own.into_iter().map(|document| (source.file, document)).collect();
        for path in over {
            let documents = self.load_documents(path, &Value::new(String::new(), &all.first()?.1.root), log)?;
            all.extend(documents.into_iter().map(|document| (path.as_str(), document)));
        }
        Some(all)
    }

    /// Loads the layers of an additional Compose file. Errors in opening it are logged at `at`.
    fn open(
        &mut self,
        path: &str,
        folder: &str,
        scope: &Scope<'_>,
        at: &Value<'_>,
        log: &mut Log<'_>,
    ) -> Option<Vec<Layer>> {
        let documents = self.load_documents(path, at, log)?;
        Some(documents.into_iter().map(|document| self.layer(path, folder, document, scope, log)).collect())
    }

    /// Loads the documents of an additional Compose file, without expanding variables.
    fn load_documents(&mut self, path: &str, at: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<Document>> {
        let text = self.text(path, at, log)?;
        let file = log.register_file(path);
        tree::read(&text, file, &mut self.budget, log)
    }

    /// Removes `name` from all documents and returns the last one. Its variables are expanded first, because other
    /// values may refer to the stack name.
    fn take_name(
        &mut self,
        documents: &mut [(&str, Document)],
        variables: Variables<'_>,
        log: &mut Log<'_>,
    ) -> Option<Entry> {
        let names = documents.iter_mut().filter_map(|(_, document)| document.root.take("name"));
        let mut name = names.filter(|entry| !entry.value.is_null()).reduce(|_, last| last)?;
        interpolate::expand_tree(&mut name.value, "name", variables, &mut self.expansion_budget, log);
        if let Kind::Scalar(scalar) = &mut name.value.kind {
            scalar.text = normalize_name(&scalar.text);
            // An empty name counts as absent: Compose then uses the folder's name.
            if scalar.text.is_empty() {
                return None;
            }
        }
        Some(name)
    }

    /// Makes a layer of a document: expands its variables, and resolves its paths against `folder`.
    fn layer(&mut self, path: &str, folder: &str, document: Document, scope: &Scope<'_>, log: &mut Log<'_>) -> Layer {
        let Document { mut root, resets } = document;
        let keeps_variables = self.interpolation == Interpolation::Off;
        let is_read = |entry: &&mut Entry| {
            if keeps_variables {
                return entry.key == "include";
            }
            let is_declared = DECLARED.iter().any(|(key, _)| entry.key == *key);
            is_declared || matches!(entry.key.as_str(), "include" | "name" | "services" | "x-dunlin")
        };
        for entry in root.entries_mut().iter_mut().filter(is_read) {
            interpolate::expand_tree(&mut entry.value, &entry.key, scope.variables, &mut self.expansion_budget, log);
        }
        // A variable may hold an absolute path.
        let is_unknown = |path: &str| keeps_variables && path.starts_with('$');
        let from_here = |path: &str| {
            if is_unknown(path) {
                return path.to_string();
            }
            let home = path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/'));
            let home = home.and_then(|rest| Some(format!("{}{rest}", (scope.variables)("HOME")?)));
            join(folder, home.as_deref().unwrap_or(path))
        };
        // Mount sources must be absolute, because other hosts do not know the working directory.
        let absolute = |path: &str| {
            if is_unknown(path) {
                return path.to_string();
            }
            join(&(scope.variables)("PWD").unwrap_or_else(|| "/".to_string()), &from_here(path))
        };
        let services = root.entries_mut().iter_mut().filter(|entry| entry.key == "services");
        let keys = services.flat_map(|entry| entry.value.entries_mut()).flat_map(|entry| entry.value.entries_mut());
        for entry in keys {
            match entry.key.as_str() {
                "build" if keeps_variables => build::normalize(&mut entry.value, &from_here, &|_| None),
                "build" => build::normalize(&mut entry.value, &from_here, scope.variables),
                "env_file" | "label_file" => rebase(&mut entry.value, &from_here),
                "security_opt" => seccomp::rebase_profiles(&mut entry.value, &from_here),
                "volumes" => binds::resolve(&mut entry.value, &absolute, &mut self.paths),
                _ => {}
            }
        }
        for declared in root.entries_mut() {
            for entry in declared.value.entries_mut() {
                match declared.key.as_str() {
                    "volumes" => rebase_bind_device(&mut entry.value, &absolute),
                    "configs" | "secrets" => {
                        let files = entry.value.entries_mut().iter_mut().filter(|field| field.key == "file");
                        files.for_each(|file| rebase(&mut file.value, &from_here));
                    }
                    _ => {}
                }
            }
        }
        Layer { path: path.to_string(), folder: folder.to_string(), root, resets }
    }

    /// Charges a cost to the size budget. Logs an error at `at` and returns `None` if the budget is exceeded.
    fn charge(&mut self, cost: Cost, at: &Value<'_>, log: &mut Log<'_>) -> Option<()> {
        self.budget.charge(cost).map_err(|what| at.error(log, what, TOO_MUCH)).ok()
    }
}

/// Resolves the path of a referenced Compose file against `folder`. Logs an error for a remote address.
fn path_of(folder: &str, at: &Value<'_>, form: &str, log: &mut Log<'_>) -> Option<String> {
    let path = at.text(log, form)?;
    if path.contains("://") || path.starts_with("git@") {
        // The message does not quote the address, which may contain a password.
        at.error(log, "remote files are not supported", "download the file and use its local path");
        return None;
    }
    Some(join(folder, path))
}

/// Returns the items of a list, or a single value as a list of one.
fn items<'t>(value: &Value<'t>) -> Vec<Value<'t>> {
    match &value.node.kind {
        Kind::List(items) => value.items(items),
        Kind::Scalar(_) | Kind::Map(_) => vec![value.clone()],
    }
}

/// Rewrites a single path, or the paths in any form of `env_file` or `label_file`.
fn rebase(node: &mut Node, from_here: &dyn Fn(&str) -> String) {
    match &mut node.kind {
        Kind::Scalar(scalar) if scalar_type(&scalar.text, scalar.plain) == ScalarType::Null => {}
        Kind::Scalar(scalar) => scalar.text = from_here(&scalar.text),
        Kind::List(items) => {
            for item in items {
                rebase(item, from_here);
            }
        }
        Kind::Map(entries) => {
            entries.iter_mut().filter(|e| e.key == "path").for_each(|e| rebase(&mut e.value, from_here));
        }
    }
}

/// Makes `driver_opts.device` absolute if a top-level volume is a local bind mount.
fn rebase_bind_device(volume: &mut Node, absolute: &dyn Fn(&str) -> String) {
    let is_local = volume.get("driver").is_none_or(|driver| driver.text() == "local");
    let options = volume.get("driver_opts").and_then(|options| options.get("o")).map_or("", Node::text);
    if !is_local || !options.split(',').any(|option| matches!(option, "bind" | "rbind")) {
        return;
    }
    let options = volume.entries_mut().iter_mut().filter(|entry| entry.key == "driver_opts");
    let device = options.flat_map(|entry| entry.value.entries_mut()).filter(|entry| entry.key == "device");
    device.for_each(|entry| rebase(&mut entry.value, absolute));
}

/// The folder of a file.
fn folder(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) => "/",
        Some((folder, _)) => folder,
        None => "",
    }
}

/// Joins a path to a folder and normalizes it, so that a file has one name however it is reached.
fn join(folder: &str, path: &str) -> String {
    let whole = if path.starts_with('/') || folder.is_empty() { path.to_string() } else { format!("{folder}/{path}") };
    let is_absolute = whole.starts_with('/');
    let mut parts: Vec<&str> = Vec::new();
    for part in whole.split('/') {
        match (part, parts.last()) {
            ("" | ".", _) => {}
            ("..", Some(last)) if *last != ".." => {
                parts.pop();
            }
            ("..", None) if is_absolute => {}
            _ => parts.push(part),
        }
    }
    format!("{}{}", if is_absolute { "/" } else { "" }, parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_resolves_and_normalizes_relative_paths() {
        for (at, path, expect) in [
            ("compose.yaml", "a.env", "a.env"),
            ("compose.yaml", "./x/../a.env", "a.env"),
            ("compose.yaml", "../a.env", "../a.env"),
            ("../compose.yaml", "../a.env", "../../a.env"),
            ("x/compose.yaml", "../x/./a.env", "x/a.env"),
            ("/compose.yaml", "a.env", "/a.env"),
            ("/x/compose.yaml", "../../a.env", "/a.env"),
            ("x/compose.yaml", "/a.env", "/a.env"),
            ("-", "a.env", "a.env"),
        ] {
            assert_eq!(join(folder(at), path), expect, "{path} of {at}");
        }
    }
}
