//! `extends`: merges a service over a base service from the same file or from another one.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Files, Layer, Scope, folder, merge, path_of};
use crate::diagnostic::Log;
use crate::schema::{Fields, KeySupport::Used, Table};
use crate::tree::{Entry, Kind, Node, cost};
use crate::value::{Value, quoted};

/// `extends`, in its long form.
const EXTENDS: Table = Table { name: "'extends'", extensible: false, keys: &[("file", Used), ("service", Used)] };
const FORM: &str = "write the name of a service in this file, or 'service' and 'file'";
/// Maximum length of a chain of `extends`.
const MAX_LINKS: usize = 32;

/// Follows `extends` through the files of one application.
struct ExtendsResolver<'a, 'r> {
    files: &'a mut Files<'r>,
    scope: &'a Scope<'a>,
    /// The file whose services are resolved, and the services that it includes.
    included: (&'a str, &'a [Entry]),
    /// The files that were opened for `extends`, by path.
    known: BTreeMap<String, Rc<Layer>>,
    /// The chain of services that is being resolved, as pairs of file and service name.
    chain: Vec<(String, String)>,
}

impl Files<'_> {
    /// Returns the services of a file, each merged over the service that it extends.
    pub(super) fn resolve_extends(
        &mut self,
        layer: &Layer,
        included: &[Entry],
        scope: &Scope<'_>,
        log: &mut Log<'_>,
    ) -> Vec<Entry> {
        let included = (layer.path.as_str(), included);
        let mut links = ExtendsResolver { files: self, scope, included, known: BTreeMap::new(), chain: Vec::new() };
        let resolved = |service: &Entry| {
            // On failure the service keeps its `extends` key, which suppresses follow-up errors about a missing image.
            let value = links.resolve(layer, service, log).unwrap_or_else(|| service.value.clone());
            Entry { key: service.key.clone(), mark: service.mark, value }
        };
        layer.root.get("services").map_or(&[][..], Node::entries).iter().map(resolved).collect()
    }
}

impl ExtendsResolver<'_, '_> {
    /// Merges a service over its base. Logs an error and returns `None` if the base cannot be resolved.
    fn resolve(&mut self, layer: &Layer, service: &Entry, log: &mut Log<'_>) -> Option<Node> {
        let mut own = service.value.clone();
        own.take("extends");
        let Some(extends) = service.value.get("extends") else { return Some(own) };
        let at = Value::new(format!("services.{}.extends", service.key), extends);
        let link = (layer.path.clone(), service.key.clone());
        if self.chain.contains(&link) {
            let cycle = self.chain.iter().skip_while(|known| **known != link).chain([&link]);
            let names: Vec<&str> = cycle.map(|(_, name)| name.as_str()).collect();
            at.error(log, format!("'extends' cycle: {}", names.join(" -> ")), "remove one of these 'extends'");
            return None;
        }
        if self.chain.len() >= MAX_LINKS {
            at.error(log, format!("more than {MAX_LINKS} services extend each other in a row"), "shorten the chain");
            return None;
        }
        self.chain.push(link);
        let base = self.resolve_base(layer, &at, log);
        self.chain.pop();
        let mut base = base?;
        if let Some(resets) = layer.resets.below("services").and_then(|resets| resets.below(&service.key)) {
            resets.apply(&mut base);
        }
        Some(merge::service(base, own))
    }

    /// Finds the service that `extends` names, and resolves that service's own `extends`.
    fn resolve_base(&mut self, layer: &Layer, at: &Value<'_>, log: &mut Log<'_>) -> Option<Node> {
        let fields = if let Kind::Map(_) = at.node.kind { Some(Fields::read(&EXTENDS, at, log)?) } else { None };
        let named = fields.as_ref().map_or(Some(at), |fields| fields.get("service"));
        let Some(named) = named else {
            at.error(log, "'extends' names no service", FORM);
            return None;
        };
        let name = named.text(log, FORM)?;
        let other = match fields.as_ref().and_then(|fields| fields.get("file")) {
            Some(file) => Some(self.open_file(layer, file, log)?),
            None => None,
        };
        let layer = other.as_deref().unwrap_or(layer);
        let services = layer.root.get("services").map_or(&[][..], Node::entries);
        let included = if self.included.0 == layer.path { self.included.1 } else { &[] };
        let Some(base) = services.iter().chain(included).find(|service| service.key == name) else {
            let what = format!("there is no service {} in {}", quoted(name), layer.path);
            named.error(log, what, "name a service that this file defines");
            return None;
        };
        self.files.charge(cost(&base.value), at, log)?;
        self.resolve(layer, base, log)
    }

    /// Opens the file that `extends.file` names, or returns it from the cache.
    fn open_file(&mut self, from: &Layer, at: &Value<'_>, log: &mut Log<'_>) -> Option<Rc<Layer>> {
        let path = path_of(&from.folder, at, "write the path of a Compose file", log)?;
        if let Some(known) = self.known.get(&path) {
            return Some(Rc::clone(known));
        }
        let documents = self.files.open(&path, folder(&path), self.scope, at, log)?;
        let layer = Rc::new(documents.into_iter().reduce(Layer::merge)?);
        self.known.insert(path, Rc::clone(&layer));
        Some(layer)
    }
}
