//! `depends_on` and `links`: the services that a service waits for, and the state that each must reach.
//!
//! Dependencies are read for all services before any other key, because a service becomes a job if another one waits
//! for it to complete.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{Dependency, RevisionId, Service, ServiceName, StartCondition};
use dunlin_gossip::wire::codec;

use crate::diagnostic::Log;
use crate::files::InactiveServices;
use crate::parse::Services;
use crate::schema::{Fields, KeySupport::Used, Table, nearest_name};
use crate::tree::{Entry, Kind};
use crate::value::{Member, Place, Value, quoted};

/// An entry of `depends_on`, in its long form.
const DEPENDENCY: Table = Table {
    name: "a dependency",
    extensible: true,
    keys: &[("condition", Used), ("required", Used), ("restart", Used)],
};
const FORM: &str = "write a list of services, or 'NAME:' lines, each with a 'condition' below it";
const LINKS: &str = "write a list of services";
const CONDITION: &str = "write service_started, service_healthy or service_completed_successfully";
/// Maximum number of names compared for "did you mean" suggestions: enough for ten typos in the largest stack.
const MAX_COMPARED: usize = 10_000;

/// A service that another one waits for.
#[derive(Debug)]
struct DependencyEntry<'t> {
    name: &'t str,
    /// The position of the name.
    place: Place,
    until: StartCondition,
    /// The position of the condition.
    condition: Place,
    /// `required`: true if a missing or inactive dependency is an error.
    is_required: bool,
    /// `restart`: true if a new revision of the dependency makes a new revision of the dependent service.
    restart: bool,
}

/// The dependencies between the services of a file.
#[derive(Debug)]
pub(crate) struct Dependencies<'t> {
    /// The dependencies of each service, by service name.
    after: BTreeMap<&'t str, Vec<DependencyEntry<'t>>>,
    /// The services that another service waits for with `service_completed_successfully`.
    awaited_to_end: BTreeSet<&'t str>,
    /// All services in topological order, dependencies first.
    sequence: Vec<&'t str>,
}

impl<'t> Dependencies<'t> {
    /// Reads the dependencies of all active services. `inactive` lists the services whose profiles are off.
    pub(crate) fn read(services: &Value<'t>, inactive: &InactiveServices, log: &mut Log<'_>) -> Self {
        let services = services.node.entries();
        let names: BTreeSet<&str> = services.iter().map(|service| service.key.as_str()).collect();
        let mut compared = 0;
        let mut after = BTreeMap::new();
        for service in services {
            let mut awaited = read_entries(service, log);
            awaited.retain(|next| {
                let is_there = names.contains(next.name);
                if next.name == service.key {
                    let Place { mark, path } = &next.place;
                    log.error(*mark, path, "a service cannot wait for itself", "remove it");
                } else if !is_there && next.is_required {
                    report_missing(next, &names, inactive, &mut compared, log);
                }
                is_there && next.name != service.key
            });
            after.insert(service.key.as_str(), awaited);
        }
        let sequence = sort_topologically(&after, log);
        let ended = after.values().flatten().filter(|next| next.until == StartCondition::Finished);
        let awaited_to_end = ended.map(|next| next.name).collect();
        Self { after, awaited_to_end, sequence }
    }

    fn after(&self, service: &str) -> &[DependencyEntry<'t>] {
        self.after.get(service).map_or(&[][..], Vec::as_slice)
    }

    /// True if another service waits until this one is complete.
    pub(crate) fn is_awaited_to_end(&self, service: &str) -> bool {
        self.awaited_to_end.contains(service)
    }

    /// The dependencies of a service. Their revisions are filled in after all services are read.
    pub(crate) fn depends_on(&self, service: &str) -> Vec<Dependency> {
        let dependency = |next: &DependencyEntry<'_>| {
            let service = ServiceName::new(next.name).ok()?;
            Some(Dependency { service, until: next.until, revision: None })
        };
        self.after(service).iter().filter_map(dependency).collect()
    }

    /// Runs after all services are read. Refuses conditions that can never be met, and records the revision of each
    /// dependency with `restart: true`.
    pub(crate) fn check_and_link(&self, services: &mut Services, log: &mut Log<'_>) {
        for next in self.after.values().flatten() {
            let service = ServiceName::new(next.name).ok().and_then(|name| services.get(&name));
            // An unreadable service already has its own error.
            if let Some((service, _)) = service {
                check_condition(next, service, log);
            }
        }
        let mut revisions: BTreeMap<&str, RevisionId> = BTreeMap::new();
        for name in self.sequence.iter().copied() {
            let Ok(key) = ServiceName::new(name) else { continue };
            let Some((service, _)) = services.get_mut(&key) else { continue };
            for (dependency, next) in service.spec.depends_on.iter_mut().zip(self.after(name)) {
                dependency.revision = revisions.get(next.name).copied().filter(|_| next.restart);
            }
            revisions.insert(name, RevisionId(hash64(&codec::encode(&service.spec))));
        }
    }
}

/// Reads the dependencies of a service, sorted by name. If `links` and `depends_on` name the same service, the
/// condition in `depends_on` applies.
fn read_entries<'t>(service: &'t Entry, log: &mut Log<'_>) -> Vec<DependencyEntry<'t>> {
    let mut found = read_depends_on(service, log);
    found.extend(read_links(service, log));
    found.sort_by_key(|next| next.name);
    found.dedup_by_key(|next| next.name);
    found
}

/// Reads `depends_on`.
fn read_depends_on<'t>(service: &'t Entry, log: &mut Log<'_>) -> Vec<DependencyEntry<'t>> {
    let Some(node) = service.value.get("depends_on") else { return Vec::new() };
    let at = Value::new(format!("services.{}.depends_on", service.key), node);
    let mut found: Vec<DependencyEntry<'t>> = match &node.kind {
        Kind::List(items) => at.items(items).iter().filter_map(|item| short(item, log)).collect(),
        Kind::Map(_) => at.map(log, FORM).unwrap_or_default().iter().filter_map(|member| long(member, log)).collect(),
        Kind::Scalar(_) => {
            at.type_error(log, "a list or a mapping", FORM);
            Vec::new()
        }
    };
    found.sort_by_key(|next| next.name);
    found.dedup_by(|again, first| {
        let is_same = again.name == first.name;
        if is_same {
            let Place { mark, path } = &again.place;
            log.error(*mark, path, format!("{} is listed twice", quoted(again.name)), "keep one of the two");
        }
        is_same
    });
    found
}

/// Reads `links`, each of which is a dependency. The `networks` module reads their aliases.
fn read_links<'t>(service: &'t Entry, log: &mut Log<'_>) -> Vec<DependencyEntry<'t>> {
    let Some(node) = service.value.get("links") else { return Vec::new() };
    let links = Value::new(format!("services.{}.links", service.key), node).list(log, LINKS).unwrap_or_default();
    let link = |item: &Value<'t>| {
        let text = item.text(log, LINKS)?;
        Some(started_dependency(text.split_once(':').map_or(text, |(name, _)| name), item))
    };
    links.iter().filter_map(link).collect()
}

/// Makes a required dependency with the condition `service_started`.
fn started_dependency<'t>(name: &'t str, at: &Value<'t>) -> DependencyEntry<'t> {
    let place = at.place();
    let condition = at.place();
    DependencyEntry { name, place, until: StartCondition::Started, condition, is_required: true, restart: false }
}

fn short<'t>(item: &Value<'t>, log: &mut Log<'_>) -> Option<DependencyEntry<'t>> {
    item.text(log, FORM).map(|name| started_dependency(name, item))
}

fn long<'t>(member: &Member<'t>, log: &mut Log<'_>) -> Option<DependencyEntry<'t>> {
    let fields = Fields::read(&DEPENDENCY, &member.value, log)?;
    let condition = fields.get("condition");
    let until = condition.map_or(Some(StartCondition::Started), |at| read_condition(at, log))?;
    let mut flag = |key: &str| fields.get(key).and_then(|value| value.boolean(log));
    Some(DependencyEntry {
        name: member.name,
        place: Place { mark: member.mark, path: member.value.path.clone() },
        until,
        condition: condition.unwrap_or(&member.value).place(),
        is_required: flag("required").unwrap_or(true),
        restart: flag("restart").unwrap_or(false),
    })
}

fn read_condition(value: &Value<'_>, log: &mut Log<'_>) -> Option<StartCondition> {
    match value.text(log, CONDITION)? {
        "service_started" => Some(StartCondition::Started),
        "service_healthy" => Some(StartCondition::Healthy),
        "service_completed_successfully" => Some(StartCondition::Finished),
        other => {
            value.error(log, format!("{} is not a valid condition", quoted(other)), CONDITION);
            None
        }
    }
}

/// Reports a dependency on an inactive or unknown service, and suggests a similar name for an unknown one.
fn report_missing(
    next: &DependencyEntry<'_>,
    names: &BTreeSet<&str>,
    inactive: &InactiveServices,
    compared: &mut usize,
    log: &mut Log<'_>,
) {
    let (what, remedy) = if let Some(profile) = inactive.get(next.name) {
        let what = format!("{} is inactive: none of its profiles is enabled", quoted(next.name));
        (what, format!("enable it with --profile {profile}, or write 'required: false'"))
    } else {
        let meant = nearest_name(next.name, names.iter().copied().take(MAX_COMPARED.saturating_sub(*compared)));
        *compared = compared.saturating_add(names.len());
        let remedy = meant.map_or_else(
            || "name a service of this file, or remove it".to_string(),
            |name| format!("did you mean '{name}'?"),
        );
        (format!("there is no service {}", quoted(next.name)), remedy)
    };
    log.error(next.place.mark, &next.place.path, what, remedy);
}

/// Sorts the services topologically, dependencies first, and reports cycles.
fn sort_topologically<'t>(after: &BTreeMap<&'t str, Vec<DependencyEntry<'t>>>, log: &mut Log<'_>) -> Vec<&'t str> {
    let waits = |name: &str| after.get(name).map_or(&[][..], Vec::as_slice).iter();
    let mut sequence = Vec::new();
    // The visited services. The value is true once all dependencies of the service are sorted.
    let mut seen: BTreeMap<&str, bool> = BTreeMap::new();
    for first in after.keys().copied() {
        if seen.contains_key(first) {
            continue;
        }
        seen.insert(first, false);
        let mut stack = vec![(first, waits(first))];
        // Report at most one cycle per starting service: a graph can have too many to read.
        let mut has_reported = false;
        while let Some((name, rest)) = stack.last_mut() {
            let Some(next) = rest.next() else {
                seen.insert(*name, true);
                sequence.push(*name);
                stack.pop();
                continue;
            };
            match seen.get(next.name).copied() {
                None => {
                    seen.insert(next.name, false);
                    stack.push((next.name, waits(next.name)));
                }
                Some(false) if !has_reported => {
                    has_reported = true;
                    let cycle = stack.iter().map(|(name, _)| *name).skip_while(|name| *name != next.name);
                    let cycle: Vec<&str> = cycle.chain([next.name]).collect();
                    let what = format!("dependency cycle: {}", cycle.join(" -> "));
                    log.error(next.place.mark, &next.place.path, what, "remove one of these 'depends_on'");
                }
                Some(_) => {}
            }
        }
    }
    sequence
}

/// Reports a condition that the dependency can never meet, and warns if a health check is missing.
fn check_condition(next: &DependencyEntry<'_>, service: &Service, log: &mut Log<'_>) {
    let DependencyEntry { name, place, until, condition, .. } = next;
    let name = quoted(name);
    if service.mode.cron().is_some() {
        let what = format!("{name} runs on a schedule, so no service can wait for it");
        log.error(place.mark, &place.path, what, "remove it");
    } else if *until == StartCondition::Finished && service.mode.job().is_none() {
        let what = format!("{name} is not a job, so it never completes");
        let remedy = "give it deploy.mode: global-job, or write condition: service_started";
        log.error(condition.mark, &condition.path, what, remedy);
    } else if *until == StartCondition::Healthy && service.spec.health.is_none() {
        let what = format!("{name} has no health check in the file, so its image's HEALTHCHECK decides");
        let remedy = "if the image has none, add a 'healthcheck', or it counts as healthy after 1 s";
        log.warn(condition.mark, &condition.path, what, remedy);
    }
}
