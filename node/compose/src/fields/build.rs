//! Reads `build`. At this point files are merged, paths are resolved, and every service with `build` has an `image`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Content, ServiceName};

use super::{amounts, container, is_reference, labels};
use crate::build::{Build, BuildContext, BuildSecret, Dockerfile, is_address};
use crate::diagnostic::Log;
use crate::files::MergedProject;
use crate::schema::{Fields, KeySupport::Used, Table};
use crate::tree::{Entry, Kind, Node};
use crate::value::{Value, quoted};

const BUILD: Table = Table {
    name: "'build'",
    extensible: true,
    keys: &[
        ("additional_contexts", Used),
        ("args", Used),
        ("cache_from", Used),
        ("cache_to", Used),
        ("context", Used),
        ("dockerfile", Used),
        ("dockerfile_inline", Used),
        ("entitlements", Used),
        ("extra_hosts", Used),
        ("isolation", Used),
        ("labels", Used),
        ("network", Used),
        ("no_cache", Used),
        ("no_cache_filter", Used),
        ("platforms", Used),
        ("privileged", Used),
        ("provenance", Used),
        ("pull", Used),
        ("sbom", Used),
        ("secrets", Used),
        ("shm_size", Used),
        ("ssh", Used),
        ("tags", Used),
        ("target", Used),
        ("ulimits", Used),
    ],
};
const SECRET: Table = Table {
    name: "a build secret",
    extensible: true,
    keys: &[("gid", Used), ("mode", Used), ("source", Used), ("target", Used), ("uid", Used)],
};
const SECRET_FORM: &str = "write the name of a secret, or 'source' and 'target'";

/// The builds of the services that run, and of the services whose images those builds need.
pub(crate) fn builds(merged: &MergedProject, log: &mut Log<'_>) -> BTreeMap<ServiceName, Build> {
    let active = merged.root.get("services").map_or(&[][..], Node::entries);
    let buildable =
        active.iter().chain(&merged.inactive_entries).filter(|service| service.value.get("build").is_some());
    let buildable: BTreeMap<&str, &Entry> = buildable.map(|service| (service.key.as_str(), service)).collect();
    let reader = Reader { merged, buildable };
    let mut found = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut queue: Vec<&Entry> = active.iter().collect();
    while let Some(service) = queue.pop() {
        let Some(node) = service.value.get("build").filter(|_| seen.insert(&service.key)) else { continue };
        let at = Value::new(format!("services.{}.build", service.key), node);
        let before = log.error_count();
        let build = reader.build(service, &at, log);
        if log.error_count() == before {
            let Some((name, build)) = ServiceName::new(&service.key).ok().zip(build) else { continue };
            queue.extend(build.base_services().filter_map(|base| reader.buildable.get(base.as_str()).copied()));
            found.insert(name, build);
        } else if !merged.default_images.contains(&service.key) {
            // The service names an `image`, so it can run without being built.
            log.soften_errors(before, "so 'build' is ignored, and nodes pull the 'image'");
        }
    }
    found
}

struct Reader<'a> {
    merged: &'a MergedProject,
    /// All services that have `build`, whatever their profiles.
    buildable: BTreeMap<&'a str, &'a Entry>,
}

impl Reader<'_> {
    fn build(&self, service: &Entry, at: &Value<'_>, log: &mut Log<'_>) -> Option<Build> {
        let fields = Fields::read(&BUILD, at, log)?;
        let text = |key: &str, log: &mut Log<'_>| optional_text(fields.get(key)?, log);
        let list = |key: &str, log: &mut Log<'_>| fields.get(key).map(|v| texts(v, log)).unwrap_or_default();
        let flag = |key: &str, log: &mut Log<'_>| fields.get(key).and_then(|v| v.boolean(log)).unwrap_or(false);
        let map = |key: &str, log: &mut Log<'_>| fields.get(key).map(|v| named_texts(v, log)).unwrap_or_default();
        let mut entitlements = list("entitlements", log);
        entitlements.extend(flag("privileged", log).then(|| "security.insecure".to_string()));
        Some(Build {
            image: service.value.get("image").map_or("", Node::text).to_string(),
            has_image_key: !self.merged.default_images.contains(&service.key),
            is_always_built: service.value.get("pull_policy").is_some_and(|policy| policy.text() == "build"),
            context: text("context", log).map(folder_or_address).unwrap_or_default(),
            dockerfile: dockerfile(&fields, log),
            additional_contexts: self.contexts(&service.key, fields.get("additional_contexts"), log),
            args: map("args", log).into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
            labels: map("labels", log).into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect(),
            secrets: self.secrets(fields.get("secrets"), log),
            ssh: map("ssh", log),
            target: text("target", log),
            network: text("network", log),
            isolation: text("isolation", log).filter(|isolation| isolation != "default"),
            platforms: platforms(service, fields.get("platforms"), log),
            tags: fields.get("tags").map(|v| tags(v, log)).unwrap_or_default(),
            cache_from: list("cache_from", log),
            cache_to: list("cache_to", log),
            no_cache: flag("no_cache", log),
            no_cache_filter: list("no_cache_filter", log),
            pull: flag("pull", log),
            shm_size: fields.get("shm_size").and_then(|v| amounts::bytes(v, log)),
            extra_hosts: fields.get("extra_hosts").and_then(|v| container::hosts(v, log)).unwrap_or_default(),
            ulimits: fields.get("ulimits").and_then(|v| container::ulimits(v, log)).unwrap_or_default(),
            entitlements,
            provenance: text("provenance", log).filter(|setting| setting != "false"),
            sbom: text("sbom", log).filter(|setting| setting != "false"),
        })
    }

    fn contexts(&self, own: &str, value: Option<&Value<'_>>, log: &mut Log<'_>) -> BTreeMap<String, BuildContext> {
        let mut found = BTreeMap::new();
        let Some(value) = value else { return found };
        labels::each(value, log, |name, text, at, _, log| {
            let context = match text.strip_prefix("service:") {
                _ if text.is_empty() => Err(("the context is empty".to_string(), "write a path or an address")),
                None => Ok(folder_or_address(text.to_string())),
                Some(base) if self.needs(base, own) => {
                    Err((format!("build cycle: {own} needs the image of {base}, which needs {own}"), "remove one"))
                }
                Some(base) => {
                    let known = ServiceName::new(base).ok().filter(|_| self.buildable.contains_key(base));
                    let what = format!("there is no service {} with 'build'", quoted(base));
                    known.map(BuildContext::Service).ok_or((what, "name one, or write docker-image://IMAGE"))
                }
            };
            match context {
                Ok(context) => {
                    found.insert(name.to_string(), context);
                }
                Err((what, remedy)) => at.error(log, what, remedy),
            }
        });
        found
    }

    /// True if `service` is `base`, or its build needs the image of `base` directly or through others.
    fn needs(&self, service: &str, base: &str) -> bool {
        let mut queue = Vec::from([service]);
        let mut seen = BTreeSet::new();
        while let Some(name) = queue.pop() {
            if seen.insert(name) {
                let contexts =
                    self.buildable.get(name).and_then(|it| it.value.get("build")?.get("additional_contexts"));
                let contexts = contexts.map_or(&[][..], Node::entries);
                queue.extend(contexts.iter().filter_map(|context| context.value.text().strip_prefix("service:")));
            }
        }
        seen.contains(base)
    }

    fn secrets(&self, value: Option<&Value<'_>>, log: &mut Log<'_>) -> BTreeMap<String, BuildSecret> {
        let items = value.and_then(|value| value.list(log, SECRET_FORM)).unwrap_or_default();
        items.iter().filter_map(|item| self.secret(item, log)).collect()
    }

    /// Reads one build secret. Returns its id in the Dockerfile and the source of its value.
    fn secret(&self, item: &Value<'_>, log: &mut Log<'_>) -> Option<(String, BuildSecret)> {
        let (name, id) = if let Kind::Map(_) = item.node.kind {
            let fields = Fields::read(&SECRET, item, log)?;
            if let Some(at) = ["uid", "gid", "mode"].into_iter().find_map(|key| fields.get(key)) {
                let remedy = "set them in the Dockerfile: RUN --mount=type=secret,uid=...";
                at.warn_once(log, "'uid', 'gid' and 'mode' have no effect on a build's secret", remedy);
            }
            let name = fields.get("source").unwrap_or(item).text(log, SECRET_FORM)?;
            (name, fields.get("target").and_then(|target| optional_text(target, log)))
        } else {
            (item.text(log, SECRET_FORM)?, None)
        };
        let Some(declared) = self.merged.root.get("secrets").and_then(|secrets| secrets.get(name)) else {
            let what = format!("the file declares no secret {}", quoted(name));
            item.error(log, what, "declare it under 'secrets' at the top level");
            return None;
        };
        // An invalid declaration is empty, and its error has already been reported.
        let origin = declared.entries().first()?;
        let text = origin.value.text().to_string();
        let secret = match origin.key.as_str() {
            "content" => BuildSecret::Value(Content(text)),
            "environment" => BuildSecret::UnsetVariable(text),
            _ => BuildSecret::File(text),
        };
        Some((id.unwrap_or_else(|| name.to_string()), secret))
    }
}

fn folder_or_address(text: String) -> BuildContext {
    if is_address(&text) { BuildContext::Address(text) } else { BuildContext::Folder(text) }
}

fn dockerfile(fields: &Fields<'_>, log: &mut Log<'_>) -> Dockerfile {
    let path = fields.get("dockerfile").and_then(|v| optional_text(v, log));
    let inline = fields.get("dockerfile_inline").and_then(|v| Some((optional_text(v, log)?, v)));
    match (path, inline) {
        (None, None) => Dockerfile::Default,
        (Some(path), None) => Dockerfile::Path(path),
        (path, Some((text, at))) => {
            if path.is_some() {
                at.error(log, "the build has both 'dockerfile' and 'dockerfile_inline'", "keep one of the two");
            }
            Dockerfile::Inline(text)
        }
    }
}

fn platforms(service: &Entry, value: Option<&Value<'_>>, log: &mut Log<'_>) -> Vec<String> {
    let listed = value.map(|value| texts(value, log)).unwrap_or_default();
    let Some(own) = service.value.get("platform").map(Node::text).filter(|own| !own.is_empty()) else { return listed };
    if let Some(at) = value.filter(|_| !listed.is_empty() && !listed.iter().any(|platform| platform == own)) {
        at.error(log, format!("the service's platform {} is not in this list", quoted(own)), "add it");
    }
    Vec::from([own.to_string()])
}

fn tags(value: &Value<'_>, log: &mut Log<'_>) -> Vec<String> {
    let found = texts(value, log);
    if let Some(tag) = found.iter().find(|tag| !is_reference(tag) || tag.contains('@')) {
        value.error(log, format!("{} is not a valid image tag", quoted(tag)), "write NAME:TAG, as in shop/web:1.4");
    }
    found
}

/// Reads a string. Returns `None` if it is empty, as after `${VARIABLE:-}`.
fn optional_text(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    value.scalar(log, "a string", "write a single string").filter(|text| !text.is_empty()).map(ToString::to_string)
}

/// Reads a list of strings, or a single string.
fn texts(value: &Value<'_>, log: &mut Log<'_>) -> Vec<String> {
    match &value.node.kind {
        Kind::List(items) => value.items(items).iter().filter_map(|item| optional_text(item, log)).collect(),
        Kind::Scalar(_) | Kind::Map(_) => Vec::from_iter(optional_text(value, log)),
    }
}

/// Reads names with optional values.
fn named_texts(value: &Value<'_>, log: &mut Log<'_>) -> BTreeMap<String, Option<String>> {
    let mut found = BTreeMap::new();
    labels::each(value, log, |name, text, at, mark, log| {
        if name.is_empty() || name.contains(['=', '\0']) {
            log.error(mark, &at.path, format!("{} is not a valid name", quoted(name)), "write NAME=value");
        }
        found.insert(name.to_string(), (!at.is_null()).then(|| text.to_string()));
    });
    found
}
