//! `extends`: a service laid over another one, of the same file or of a further one.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Files, Layer, Scope, folder, merge, path_of};
use crate::problem::Log;
use crate::schema::{Fields, Table, Verdict::Used};
use crate::tree::{Entry, Kind, Node, cost};
use crate::value::{Value, quoted};

/// `extends`, in its long form.
const EXTENDS: Table = Table { name: "'extends'", extensible: false, keys: &[("file", Used), ("service", Used)] };
const FORM: &str = "write the name of a service of this file, or 'service' and the 'file' that has it";
/// So many services may extend each other in a row.
const MAX_LINKS: usize = 32;

/// Follows `extends` through the files of one application.
struct Links<'a, 'r> {
    files: &'a mut Files<'r>,
    scope: &'a Scope<'a>,
    /// The file whose services are resolved, and the services that it includes.
    included: (&'a str, &'a [Entry]),
    /// Files whose services others extend, by path.
    known: BTreeMap<String, Rc<Layer>>,
    /// The services that extend each other down to the one that is looked at, each with its file.
    chain: Vec<(String, String)>,
}

impl Files<'_> {
    /// The services of a file, each with what it extends below it.
    pub(super) fn extended(
        &mut self,
        layer: &Layer,
        included: &[Entry],
        scope: &Scope<'_>,
        log: &mut Log<'_>,
    ) -> Vec<Entry> {
        let included = (layer.path.as_str(), included);
        let mut links = Links { files: self, scope, included, known: BTreeMap::new(), chain: Vec::new() };
        let whole = |service: &Entry| {
            // One that lacks what it extends keeps the key: what else is missing follows from that.
            let value = links.whole(layer, service, log).unwrap_or_else(|| service.value.clone());
            Entry { key: service.key.clone(), mark: service.mark, value }
        };
        layer.root.get("services").map_or(&[][..], Node::entries).iter().map(whole).collect()
    }
}

impl Links<'_, '_> {
    /// A service with what it extends below it; none if that cannot be had, and the log says why.
    fn whole(&mut self, layer: &Layer, service: &Entry, log: &mut Log<'_>) -> Option<Node> {
        let mut own = service.value.clone();
        own.take("extends");
        let Some(extends) = service.value.get("extends") else { return Some(own) };
        let at = Value::new(format!("services.{}.extends", service.key), extends);
        let link = (layer.path.clone(), service.key.clone());
        if self.chain.contains(&link) {
            let circle = self.chain.iter().skip_while(|known| **known != link).chain([&link]);
            let names: Vec<&str> = circle.map(|(_, name)| name.as_str()).collect();
            at.error(
                log,
                format!("services extend each other in a circle: {}", names.join(", ")),
                "remove one of these 'extends'",
            );
            return None;
        }
        if self.chain.len() >= MAX_LINKS {
            at.error(log, format!("more than {MAX_LINKS} services extend each other in a row"), "extend fewer");
            return None;
        }
        self.chain.push(link);
        let base = self.base(layer, &at, log);
        self.chain.pop();
        let mut base = base?;
        if let Some(resets) = layer.resets.below("services").and_then(|resets| resets.below(&service.key)) {
            resets.apply(&mut base);
        }
        Some(merge::service(base, own))
    }

    /// What `extends` names, with what that one extends.
    fn base(&mut self, layer: &Layer, at: &Value<'_>, log: &mut Log<'_>) -> Option<Node> {
        let fields = if let Kind::Map(_) = at.node.kind { Some(Fields::read(&EXTENDS, at, log)?) } else { None };
        let named = fields.as_ref().map_or(Some(at), |fields| fields.get("service"));
        let Some(named) = named else {
            at.error(log, "'extends' names no service", FORM);
            return None;
        };
        let name = named.text(log, FORM)?;
        let other = match fields.as_ref().and_then(|fields| fields.get("file")) {
            Some(file) => Some(self.file(layer, file, log)?),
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
        self.whole(layer, base, log)
    }

    /// The file that is named beside the service.
    fn file(&mut self, from: &Layer, at: &Value<'_>, log: &mut Log<'_>) -> Option<Rc<Layer>> {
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
