//! `include`: the services of other Compose applications, each read in its own folder and with variables of its own.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Files, Format, Layer, Scope, folder, items, join, merge, path_of};
use crate::dotenv::{self, Found};
use crate::problem::Log;
use crate::schema::{self, Fields, Table, Verdict::Used};
use crate::tree::{Cost, Entry, Kind};
use crate::value::{Value, quoted};

/// One of `include`, in its long form.
const INCLUDE: Table = Table {
    name: "an included file",
    extensible: false,
    keys: &[("env_file", Used), ("path", Used), ("project_directory", Used)],
};
const FORM: &str = "write the path of a Compose file, or 'path', 'project_directory' and 'env_file'";
/// So many files may include each other in a row.
const MAX_CHAIN: usize = 16;

impl Files<'_> {
    /// The services of all that a file includes.
    pub(super) fn include(&mut self, layer: &Layer, scope: &Scope<'_>, log: &mut Log<'_>) -> Vec<Entry> {
        let mut services = Vec::new();
        let Some(include) = layer.root.get("include") else { return services };
        let at = Value::new("include".to_string(), include);
        for item in at.list(log, "write '- PATH' items").unwrap_or_default() {
            for service in self.included(layer, scope, &item, log).unwrap_or_default() {
                add(service, &mut services, &item, log);
            }
        }
        services
    }

    /// The services of one item; none if they cannot be had, and the log says why.
    fn included(&mut self, from: &Layer, scope: &Scope<'_>, at: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<Entry>> {
        let fields = if let Kind::Map(_) = at.node.kind { Some(Fields::read(&INCLUDE, at, log)?) } else { None };
        let get = |key: &str| fields.as_ref().and_then(|fields| fields.get(key));
        let named = if fields.is_some() { get("path") } else { Some(at) };
        let mut paths = Vec::new();
        for item in named.map(items).unwrap_or_default() {
            paths.push((path_of(&from.folder, &item, FORM, log)?, item));
        }
        let Some((first, _)) = paths.first() else {
            at.error(log, "'path' is missing", FORM);
            return None;
        };
        if scope.chain.contains(first) {
            let circle = scope.chain.join(", ");
            at.error(log, format!("files include each other in a circle: {circle}, {first}"), "remove this one");
            return None;
        }
        if scope.chain.len() > MAX_CHAIN {
            at.error(log, format!("more than {MAX_CHAIN} files include each other in a row"), "include them here");
            return None;
        }
        let folder = match get("project_directory") {
            Some(stated) => join(&from.folder, stated.text(log, "write the path of a folder")?),
            None => folder(first).to_string(),
        };
        let own = self.variables((from, folder.as_str()), (at, get("env_file")), scope, log)?;
        // What is given to the whole comes first.
        let variables = |key: &str| (scope.variables)(key).or_else(|| own.get(key).map(|(value, _)| value.clone()));
        let chain = scope.chain.iter().chain([first]).cloned().collect();
        let inner = Scope { variables: &variables, chain };
        let mut layers = Vec::new();
        for (path, item) in &paths {
            layers.extend(self.open(path, &folder, &inner, item, log)?);
        }
        layers.iter().for_each(|layer| check(layer, log));
        Some(self.application(&layers, &inner, log))
    }

    /// The variables of an application that is included: those of the files that are named, else of `.env` in its folder.
    fn variables(
        &mut self,
        (from, folder): (&Layer, &str),
        (at, stated): (&Value<'_>, Option<&Value<'_>>),
        scope: &Scope<'_>,
        log: &mut Log<'_>,
    ) -> Option<Found> {
        let mut texts = Vec::new();
        if let Some(stated) = stated {
            for item in items(stated) {
                let path = join(&from.folder, item.text(log, "write the path of a file, or a list of such")?);
                texts.push((self.text(&path, Format::Plain, &item, log)?, path));
            }
        } else {
            let path = join(folder, ".env");
            texts.extend(self.text_if_any(&path, at, log).map(|text| (text, path)));
        }
        let mut found = Found::new();
        for (text, path) in texts {
            self.charge(Cost::of_text(&text), at, log)?;
            dotenv::read((&*text, log.file(&path)), scope.variables, &mut self.left, &mut found, log);
        }
        Some(found)
    }
}

/// Adds a service, unless it is there already by another way.
fn add(service: Entry, services: &mut Vec<Entry>, at: &Value<'_>, log: &mut Log<'_>) {
    match services.iter().find(|known| known.key == service.key) {
        None => services.push(service),
        Some(known) if merge::same(&known.value, &service.value) => {}
        Some(known) => {
            let (first, second) = (log.place(known.mark), log.place(service.mark));
            let what = format!("there are two services {}, at {first} and at {second}", quoted(&service.key));
            let remedy = "rename one, or change the included one by a further file in the list of its 'path'";
            at.error(log, what, remedy);
        }
    }
}

/// What else stands in a file that is included is refused as in any other, or means nothing there.
fn check(layer: &Layer, log: &mut Log<'_>) {
    let root = Value::new(String::new(), &layer.root);
    let Some(fields) = Fields::read(&schema::TOP, &root, log) else { return };
    if let Some(member) = fields.member("x-dunlin") {
        let remedy = "write it into the file that includes this one";
        log.warn(member.mark, &member.value.path, "'x-dunlin' of a file that is included means nothing", remedy);
    }
}
