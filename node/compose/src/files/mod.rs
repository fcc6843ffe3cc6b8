//! What a Compose file takes from others: one that is laid over it, applications that it includes, services that it
//! extends, variables and labels.
//!
//! All of it becomes one tree of services before any service is read, so that the rest of this package knows one file; each
//! value keeps the place that it came from. Files are asked for by path, once each. How many there are, what they hold
//! together and how deep they lead is bounded: whatever they say, reading them ends soon.
//!
//! Reading order: `texts`, `extends`, `merge` (one service over another), `listed` (`env_file` and `label_file`),
//! `include`, `contents` (`configs` and `secrets`), `build`, `canonical`, `proxy`.

mod binds;
mod build;
mod canonical;
mod contents;
mod extends;
mod include;
mod listed;
mod merge;
mod proxy;
mod seccomp;
mod texts;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

pub use proxy::Proxies;

use self::binds::PathUses;
use self::texts::{Format, Loaded, Unreadable};
use crate::interpolate::{self, MAX_EXPANDED, Variables};
use crate::parse::{Beside, Source, normalize_name};
use crate::problem::Log;
use crate::resets::Resets;
use crate::tree::{self, Cost, Document, Entry, Held, Kind, Node, TOO_MUCH};
use crate::value::{Look, Value, look, quoted};

/// Asks for a file by its path: its bytes, none if there is none, or why it cannot be read.
type Reader<'r> = &'r dyn Fn(&str) -> Result<Option<Vec<u8>>, String>;

/// The variable that names the stack, or else is given its name.
const STACK: &str = "COMPOSE_PROJECT_NAME";

const PROFILES: &str = "write a list of names, as in [debug]";
pub(crate) const SERVICES: &str = "write 'NAME:' lines, each with the keys of a service below it";
pub(crate) const NETWORKS: &str = "write 'NAME:' lines, each with what is to be said of a network below it";
pub(crate) const VOLUMES: &str = "write 'NAME:' lines, each with what is to be said of a volume below it";
/// What a file declares for its services, and how.
const DECLARED: [(&str, &str); 4] =
    [("configs", contents::FORM), ("networks", NETWORKS), ("secrets", contents::FORM), ("volumes", VOLUMES)];

/// Everything that is named, and how much more there may be.
struct Files<'r> {
    reader: Reader<'r>,
    /// What has been asked for: each service sees the same text.
    texts: BTreeMap<(String, Format), Loaded>,
    /// How often one was named.
    named: usize,
    held: Held,
    /// Bytes that variables may still expand to.
    left: usize,
    /// A service that has profiles needs one of these.
    profiles: Vec<String>,
    /// What all applications declare at the top level, by key and name.
    declared: BTreeMap<&'static str, BTreeMap<String, Entry>>,
    /// How the mounted paths of the host are written.
    paths: PathUses,
}

/// What holds for all files of one application: the one that was asked for, or one that is included.
struct Scope<'a> {
    variables: Variables<'a>,
    /// The files that include each other down to this one.
    chain: Vec<String>,
}

/// One document of a Compose file, its variables replaced.
struct Layer {
    path: String,
    /// What its paths are relative to.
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

/// Services that are not to run, each with a profile that would have it run.
pub(crate) type Idle = BTreeMap<String, String>;

/// All files of an application as one.
pub(crate) struct Whole {
    /// The tree: its variables are replaced, and its services are those that are to run.
    pub(crate) root: Node,
    /// The stack's name, if anything says it.
    pub(crate) stack: Option<String>,
    pub(crate) idle: Idle,
    /// The services that are not to run. A build may need the image of one.
    pub(crate) idle_services: Vec<Entry>,
    /// The services that have `build` and got the default name of their image.
    pub(crate) default_images: BTreeSet<String>,
    pub(crate) paths: PathUses,
}

/// The variables, with the stack's name for the one that stands for it.
pub(crate) fn named(stack: Option<String>, variables: Variables<'_>) -> impl Fn(&str) -> Option<String> {
    move |key: &str| if key == STACK { stack.clone() } else { variables(key) }
}

/// Reads a Compose file with all that it takes from others. None if it cannot be read; the log says why.
pub(crate) fn read(
    source: Source<'_>,
    beside: Beside<'_>,
    variables: Variables<'_>,
    reader: Reader<'_>,
    log: &mut Log<'_>,
) -> Option<Whole> {
    let profiles = variables("COMPOSE_PROFILES").unwrap_or_default();
    let profiles = profiles.split(',').map(|name| name.trim().to_string()).collect();
    let (texts, held, declared, paths) = Default::default();
    let mut files = Files { reader, texts, named: 0, held, left: MAX_EXPANDED, profiles, declared, paths };
    let mut documents = files.documents(source, beside.over, log)?;
    let name = files.name(&mut documents, variables, log);
    let said = name.as_ref().map(|entry| entry.value.text().to_string());
    let names = [variables(STACK), said, beside.stack.map(ToString::to_string)];
    let stack = names.into_iter().flatten().find(|name| !name.is_empty());
    let given = named(stack.clone(), variables);
    let scope = Scope { variables: &given, chain: vec![source.file.to_string()] };
    let folder = beside.folder.unwrap_or_else(|| folder(source.file));
    let layers = documents.into_iter().map(|(path, document)| files.layer(path, folder, document, &scope, log));
    let layers: Vec<Layer> = layers.collect();
    let mut services = files.application(&layers, &scope, log);
    let default_images = build::name_images(&mut services, stack.as_deref());
    let mut root = layers.into_iter().reduce(Layer::merge)?.root;
    if let Kind::Map(entries) = &mut root.kind {
        entries.extend(name);
    }
    // Without services, or with something else in their place, it stays as it is for whoever reads it.
    let Some(first) = services.first().map(|service| service.mark) else {
        return Some(Whole {
            root,
            stack,
            idle: Idle::new(),
            idle_services: Vec::new(),
            default_images,
            paths: files.paths,
        });
    };
    let (mut services, idle_services): (Vec<Entry>, Vec<Entry>) =
        services.into_iter().partition(|one| files.is_active(one, log));
    let idle = idle_services.iter().map(profiled).collect();
    let mark = root.take("services").map_or(first, |entry| entry.value.mark);
    for service in &mut services {
        canonical::canonicalize(&mut service.value);
        files.fill(service, log);
        files.read_profiles(service, log);
    }
    if let Some(proxies) = beside.proxies {
        files.add_proxies(proxies, &mut services, log);
    }
    if services.is_empty() {
        let remedy = "name a profile with --profile, or in COMPOSE_PROFILES";
        log.broken(mark, "services", "each service has profiles, and none of these is active", remedy);
    }
    let mut whole = vec![("services", (mark, mark), services)];
    for (key, of) in files.declared {
        let first = of.values().next().map_or(mark, |entry| entry.mark);
        let marks = root.take(key).map_or((first, first), |own| (own.mark, own.value.mark));
        whole.push((key, marks, of.into_values().collect()));
    }
    if let Kind::Map(entries) = &mut root.kind {
        for (key, (mark, below), of) in whole {
            entries.push(Entry { key: key.to_string(), mark, value: Node { mark: below, kind: Kind::Map(of) } });
        }
    }
    Some(Whole { root, stack, idle, idle_services, default_images, paths: files.paths })
}

/// The name of a service that has profiles, and the first of these.
fn profiled(service: &Entry) -> (String, String) {
    let first = service.value.get("profiles").and_then(|profiles| match &profiles.kind {
        Kind::List(names) => names.first(),
        Kind::Scalar(_) | Kind::Map(_) => None,
    });
    (service.key.clone(), first.map_or("", Node::text).to_string())
}

impl Files<'_> {
    /// The services of an application: those of its files, each laid over the one before, and those that it includes.
    fn application(&mut self, layers: &[Layer], scope: &Scope<'_>, log: &mut Log<'_>) -> Vec<Entry> {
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
            let own = self.extended(layer, &included, scope, log);
            services = merge::services(services, included);
            layer.resets.apply_to_section("services", &mut services);
            services = merge::services(services, own);
        }
        for service in &mut services {
            build::add_default_context(&mut service.value, layers.first().map_or("", |layer| &layer.folder));
            // Files of what does not run need not be there.
            if self.is_active(service, log) {
                self.listed(service, scope, log);
            }
        }
        services
    }

    /// Adds what an application declares under a key to what the others do.
    fn declare(&mut self, key: &'static str, layers: &[Layer], scope: &Scope<'_>, log: &mut Log<'_>) {
        let mut all = Vec::new();
        for layer in layers {
            layer.resets.apply_to_section(key, &mut all);
            all = merge::services(all, layer.root.get(key).map_or(&[][..], Node::entries).to_vec());
        }
        for mut entry in all {
            if matches!(key, "configs" | "secrets") {
                contents::settle(key, &mut entry, scope.variables, log);
            }
            let known = self.declared.entry(key).or_default();
            match known.get(&entry.key) {
                None => drop(known.insert(entry.key.clone(), entry)),
                // Networks have no effect, so two declarations of one cannot conflict.
                Some(other) if key == "networks" || merge::same(&other.value, &entry.value) => {}
                Some(other) => {
                    let (path, one) = (format!("{key}.{}", entry.key), key.trim_end_matches('s'));
                    let what = format!("there is another {one} {} at {}", quoted(&entry.key), log.place(other.mark));
                    log.error(entry.mark, &path, what, "rename one, or say the same of both");
                }
            }
        }
    }

    /// True if a service is to run: it has no profiles, or an active one.
    fn is_active(&self, service: &Entry, log: &mut Log<'_>) -> bool {
        let Some(profiles) = service.value.get("profiles") else { return true };
        let at = Value::new(format!("services.{}.profiles", service.key), profiles);
        let mut names = Vec::new();
        for item in at.list(log, PROFILES).unwrap_or_default() {
            match item.text(log, PROFILES) {
                Some(name) if name.contains(',') => {
                    item.error(log, format!("{} cannot name a profile", quoted(name)), PROFILES);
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
        let own = tree::read(source.text, 0, &mut self.held, log)?;
        let mut all: Vec<(&str, Document)> = own.into_iter().map(|document| (source.file, document)).collect();
        for path in over {
            let documents = self.tree(path, &Value::new(String::new(), &all.first()?.1.root), log)?;
            all.extend(documents.into_iter().map(|document| (path.as_str(), document)));
        }
        Some(all)
    }

    /// The layers of a further Compose file, which is named at a place.
    fn open(
        &mut self,
        path: &str,
        folder: &str,
        scope: &Scope<'_>,
        at: &Value<'_>,
        log: &mut Log<'_>,
    ) -> Option<Vec<Layer>> {
        let documents = self.tree(path, at, log)?;
        Some(documents.into_iter().map(|document| self.layer(path, folder, document, scope, log)).collect())
    }

    /// The documents of a further Compose file, their variables not yet replaced.
    fn tree(&mut self, path: &str, at: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<Document>> {
        let text = self.text(path, Format::Compose, at, log)?;
        let file = log.file(path);
        tree::read(&text, file, &mut self.held, log)
    }

    /// Takes `name` out of files that are laid over each other: the last one counts. Its variables are replaced before
    /// all others, since those may refer to it.
    fn name(
        &mut self,
        documents: &mut [(&str, Document)],
        variables: Variables<'_>,
        log: &mut Log<'_>,
    ) -> Option<Entry> {
        let names = documents.iter_mut().filter_map(|(_, document)| document.root.take("name"));
        let mut name = names.filter(|entry| !entry.value.is_null()).reduce(|_, last| last)?;
        interpolate::tree(&mut name.value, "name", variables, &mut self.left, log);
        if let Kind::Scalar(scalar) = &mut name.value.kind {
            scalar.text = normalize_name(&scalar.text);
            // Compose falls back to the folder's name.
            if scalar.text.is_empty() {
                return None;
            }
        }
        Some(name)
    }

    /// Replaces the variables of a file, and makes the paths that its services name what they are from here.
    fn layer(&mut self, path: &str, folder: &str, document: Document, scope: &Scope<'_>, log: &mut Log<'_>) -> Layer {
        let Document { mut root, resets } = document;
        let is_read = |entry: &&mut Entry| {
            let is_declared = DECLARED.iter().any(|(key, _)| entry.key == *key);
            is_declared || matches!(entry.key.as_str(), "include" | "name" | "services" | "x-dunlin")
        };
        for entry in root.entries_mut().iter_mut().filter(is_read) {
            interpolate::tree(&mut entry.value, &entry.key, scope.variables, &mut self.left, log);
        }
        let from_here = |path: &str| {
            let home = path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/'));
            let home = home.and_then(|rest| Some(format!("{}{rest}", (scope.variables)("HOME")?)));
            join(folder, home.as_deref().unwrap_or(path))
        };
        // What is mounted is looked for on other hosts, which know no folder to begin with.
        let whole = |path: &str| join(&(scope.variables)("PWD").unwrap_or_else(|| "/".to_string()), &from_here(path));
        let services = root.entries_mut().iter_mut().filter(|entry| entry.key == "services");
        let keys = services.flat_map(|entry| entry.value.entries_mut()).flat_map(|entry| entry.value.entries_mut());
        for entry in keys {
            match entry.key.as_str() {
                "build" => build::normalize(&mut entry.value, &from_here, scope.variables),
                "env_file" | "label_file" => rebase(&mut entry.value, &from_here),
                "security_opt" => seccomp::rebase_profiles(&mut entry.value, &from_here),
                "volumes" => binds::resolve(&mut entry.value, &whole, &mut self.paths),
                _ => {}
            }
        }
        for declared in root.entries_mut() {
            for entry in declared.value.entries_mut() {
                match declared.key.as_str() {
                    "volumes" => bound(&mut entry.value, &whole),
                    "configs" | "secrets" => {
                        let files = entry.value.entries_mut().iter_mut().filter(|said| said.key == "file");
                        files.for_each(|file| rebase(&mut file.value, &from_here));
                    }
                    _ => {}
                }
            }
        }
        Layer { path: path.to_string(), folder: folder.to_string(), root, resets }
    }

    /// Makes room for what is said at a place; none if there is none left, and the log says so.
    fn charge(&mut self, cost: Cost, at: &Value<'_>, log: &mut Log<'_>) -> Option<()> {
        self.held.charge(cost).map_err(|what| at.error(log, what, TOO_MUCH)).ok()
    }
}

/// The path of a Compose file that is named in a folder; none if it names none of this host, and the log says so.
fn path_of(folder: &str, at: &Value<'_>, form: &str, log: &mut Log<'_>) -> Option<String> {
    let path = at.text(log, form)?;
    if path.contains("://") || path.starts_with("git@") {
        // Not repeated: such an address can have a password in it.
        at.error(log, "remote files are not supported", "download it, and name the path of the copy");
        return None;
    }
    Some(join(folder, path))
}

/// The items of a list, or the one that stands for it.
fn items<'t>(value: &Value<'t>) -> Vec<Value<'t>> {
    match &value.node.kind {
        Kind::List(items) => value.items(items),
        Kind::Scalar(_) | Kind::Map(_) => vec![value.clone()],
    }
}

/// Replaces the paths of `env_file` or `label_file`, in any of their forms, or one alone.
fn rebase(node: &mut Node, from_here: &dyn Fn(&str) -> String) {
    match &mut node.kind {
        Kind::Scalar(scalar) if look(&scalar.text, scalar.plain) == Look::Null => {}
        Kind::Scalar(scalar) => scalar.text = from_here(&scalar.text),
        Kind::List(items) => items.iter_mut().for_each(|item| rebase(item, from_here)),
        Kind::Map(entries) => {
            entries.iter_mut().filter(|e| e.key == "path").for_each(|e| rebase(&mut e.value, from_here));
        }
    }
}

/// Replaces the host's path for which a volume of the top level stands, if it does.
fn bound(volume: &mut Node, whole: &dyn Fn(&str) -> String) {
    let is_local = volume.get("driver").is_none_or(|driver| driver.text() == "local");
    let options = volume.get("driver_opts").and_then(|options| options.get("o")).map_or("", Node::text);
    if !is_local || !options.split(',').any(|option| matches!(option, "bind" | "rbind")) {
        return;
    }
    let options = volume.entries_mut().iter_mut().filter(|entry| entry.key == "driver_opts");
    let device = options.flat_map(|entry| entry.value.entries_mut()).filter(|entry| entry.key == "device");
    device.for_each(|entry| rebase(&mut entry.value, whole));
}

/// The folder of a file.
fn folder(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) => "/",
        Some((folder, _)) => folder,
        None => "",
    }
}

/// A path as it is said in a folder, the shortest that leads there: a file has one name, however it is reached.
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
    fn paths() {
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
