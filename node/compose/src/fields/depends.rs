//! `depends_on`, and `links`: the services that go first, and how far they have to be.
//!
//! It is read of all services before anything else of them is: what others wait to see complete is a job, though nothing in
//! that service may say so.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{Dependency, RevisionId, Service, ServiceName, Until};
use dunlin_gossip::wire::codec;

use crate::files::Idle;
use crate::parse::Services;
use crate::problem::Log;
use crate::schema::{Fields, Table, Verdict::Used, near};
use crate::tree::{Entry, Kind};
use crate::value::{Member, Place, Value, quoted};

/// One of `depends_on`, in its long form.
const DEPENDENCY: Table = Table {
    name: "a dependency",
    extensible: true,
    keys: &[("condition", Used), ("required", Used), ("restart", Used)],
};
const FORM: &str = "write a list of services, or 'NAME:' lines, each with a 'condition' below it";
const LINKS: &str = "write a list of services";
const CONDITION: &str = "write service_started, service_healthy or service_completed_successfully";
/// So many names are compared in search of those that were meant: enough for ten slips in the largest stack.
const COMPARED: usize = 10_000;

/// A service that another one waits for.
#[derive(Debug)]
struct Awaited<'t> {
    name: &'t str,
    /// Where it is named.
    place: Place,
    until: Until,
    /// Where it is said how far it has to be.
    condition: Place,
    /// Whether the other does not begin without it.
    is_required: bool,
    /// Whether a new revision of it makes a new one of the other.
    renews: bool,
}

/// Which services wait for which.
#[derive(Debug)]
pub(crate) struct Order<'t> {
    /// What each waits for, by name.
    after: BTreeMap<&'t str, Vec<Awaited<'t>>>,
    /// Those that are to be complete.
    ends: BTreeSet<&'t str>,
    /// All, each behind those that it waits for.
    sequence: Vec<&'t str>,
}

impl<'t> Order<'t> {
    /// Reads it of all services of a file, of which others are not to run.
    pub(crate) fn read(services: &Value<'t>, idle: &Idle, log: &mut Log<'_>) -> Self {
        let services = services.node.entries();
        let names: BTreeSet<&str> = services.iter().map(|service| service.key.as_str()).collect();
        let mut compared = 0;
        let mut after = BTreeMap::new();
        for service in services {
            let mut awaited = awaited(service, log);
            awaited.retain(|next| {
                let is_there = names.contains(next.name);
                if next.name == service.key {
                    let Place { mark, path } = &next.place;
                    log.error(*mark, path, "a service cannot wait for itself", "remove it");
                } else if !is_there && next.is_required {
                    absent(next, (&names, idle), &mut compared, log);
                }
                is_there && next.name != service.key
            });
            after.insert(service.key.as_str(), awaited);
        }
        let sequence = sequence(&after, log);
        let ended = after.values().flatten().filter(|next| next.until == Until::Finished);
        let ends = ended.map(|next| next.name).collect();
        Self { after, ends, sequence }
    }

    fn after(&self, service: &str) -> &[Awaited<'t>] {
        self.after.get(service).map_or(&[][..], Vec::as_slice)
    }

    /// True if another service waits until this one is complete.
    pub(crate) fn is_awaited_to_end(&self, service: &str) -> bool {
        self.ends.contains(service)
    }

    /// The services that a service waits for. Revisions follow once all services are read.
    pub(crate) fn depends_on(&self, service: &str) -> Vec<Dependency> {
        let dependency = |next: &Awaited<'_>| {
            let service = ServiceName::new(next.name).ok()?;
            Some(Dependency { service, until: next.until, revision: None })
        };
        self.after(service).iter().filter_map(dependency).collect()
    }

    /// Once all services are read: refuses what nobody could wait for, and says which revisions make new ones.
    pub(crate) fn settle(&self, services: &mut Services, log: &mut Log<'_>) {
        for next in self.after.values().flatten() {
            let service = ServiceName::new(next.name).ok().and_then(|name| services.get(&name));
            // One that could not be read was refused for that.
            if let Some((service, _)) = service {
                check(next, service, log);
            }
        }
        let mut revisions: BTreeMap<&str, RevisionId> = BTreeMap::new();
        for name in self.sequence.iter().copied() {
            let Ok(key) = ServiceName::new(name) else { continue };
            let Some((service, _)) = services.get_mut(&key) else { continue };
            for (dependency, next) in service.spec.depends_on.iter_mut().zip(self.after(name)) {
                dependency.revision = revisions.get(next.name).copied().filter(|_| next.renews);
            }
            revisions.insert(name, RevisionId(hash64(&codec::encode(&service.spec))));
        }
    }
}

/// What a service waits for, by name. Of what is linked too, `depends_on` says how far it has to be.
fn awaited<'t>(service: &'t Entry, log: &mut Log<'_>) -> Vec<Awaited<'t>> {
    let mut found = depended(service, log);
    found.extend(linked(service, log));
    found.sort_by_key(|next| next.name);
    found.dedup_by_key(|next| next.name);
    found
}

/// `depends_on`.
fn depended<'t>(service: &'t Entry, log: &mut Log<'_>) -> Vec<Awaited<'t>> {
    let Some(node) = service.value.get("depends_on") else { return Vec::new() };
    let at = Value::new(format!("services.{}.depends_on", service.key), node);
    let mut found: Vec<Awaited<'t>> = match &node.kind {
        Kind::List(items) => at.items(items).iter().filter_map(|item| short(item, log)).collect(),
        Kind::Map(_) => at.map(log, FORM).unwrap_or_default().iter().filter_map(|member| long(member, log)).collect(),
        Kind::Scalar(_) => {
            at.wrong(log, "a list or a mapping", FORM);
            Vec::new()
        }
    };
    found.sort_by_key(|next| next.name);
    found.dedup_by(|again, first| {
        let is_same = again.name == first.name;
        if is_same {
            let Place { mark, path } = &again.place;
            log.error(*mark, path, format!("{} is named twice", quoted(again.name)), "keep one of the two");
        }
        is_same
    });
    found
}

/// `links`: each is a dependency. The other name that it may give a service is a matter of `networks`.
fn linked<'t>(service: &'t Entry, log: &mut Log<'_>) -> Vec<Awaited<'t>> {
    let Some(node) = service.value.get("links") else { return Vec::new() };
    let links = Value::new(format!("services.{}.links", service.key), node).list(log, LINKS).unwrap_or_default();
    let link = |item: &Value<'t>| {
        let text = item.text(log, LINKS)?;
        Some(begun(text.split_once(':').map_or(text, |(name, _)| name), item))
    };
    links.iter().filter_map(link).collect()
}

/// It is enough that it has begun.
fn begun<'t>(name: &'t str, at: &Value<'t>) -> Awaited<'t> {
    let (place, condition) = (at.place(), at.place());
    Awaited { name, place, until: Until::Started, condition, is_required: true, renews: false }
}

fn short<'t>(item: &Value<'t>, log: &mut Log<'_>) -> Option<Awaited<'t>> {
    item.text(log, FORM).map(|name| begun(name, item))
}

fn long<'t>(member: &Member<'t>, log: &mut Log<'_>) -> Option<Awaited<'t>> {
    let fields = Fields::read(&DEPENDENCY, &member.value, log)?;
    let condition = fields.get("condition");
    let until = condition.map_or(Some(Until::Started), |at| until(at, log))?;
    let mut flag = |key: &str| fields.get(key).and_then(|value| value.boolean(log));
    Some(Awaited {
        name: member.name,
        place: Place { mark: member.mark, path: member.value.path.clone() },
        until,
        condition: condition.unwrap_or(&member.value).place(),
        is_required: flag("required").unwrap_or(true),
        renews: flag("restart").unwrap_or(false),
    })
}

fn until(value: &Value<'_>, log: &mut Log<'_>) -> Option<Until> {
    match value.text(log, CONDITION)? {
        "service_started" => Some(Until::Started),
        "service_healthy" => Some(Until::Healthy),
        "service_completed_successfully" => Some(Until::Finished),
        other => {
            value.error(log, format!("{} is no condition", quoted(other)), CONDITION);
            None
        }
    }
}

/// Says why there is no such service, or which one was probably meant.
fn absent(next: &Awaited<'_>, known: (&BTreeSet<&str>, &Idle), compared: &mut usize, log: &mut Log<'_>) {
    let (names, idle) = known;
    let (what, remedy) = if let Some(profile) = idle.get(next.name) {
        let what = format!("{} has profiles, and none of these is active", quoted(next.name));
        (what, format!("activate it with --profile {profile}, or write 'required: false' to do without it"))
    } else {
        let meant = near(next.name, names.iter().copied().take(COMPARED.saturating_sub(*compared)));
        *compared = compared.saturating_add(names.len());
        let remedy = meant.map_or_else(
            || "name a service of this file, or remove it".to_string(),
            |name| format!("did you mean '{name}'?"),
        );
        (format!("there is no service {}", quoted(next.name)), remedy)
    };
    log.error(next.place.mark, &next.place.path, what, remedy);
}

/// All services, each behind those that it waits for. Those that wait for each other are told.
fn sequence<'t>(after: &BTreeMap<&'t str, Vec<Awaited<'t>>>, log: &mut Log<'_>) -> Vec<&'t str> {
    let waits = |name: &str| after.get(name).map_or(&[][..], Vec::as_slice).iter();
    let mut sequence = Vec::new();
    // Those that the search has come to: whether it is through with them.
    let mut seen: BTreeMap<&str, bool> = BTreeMap::new();
    for first in after.keys().copied() {
        if seen.contains_key(first) {
            continue;
        }
        seen.insert(first, false);
        let mut way = vec![(first, waits(first))];
        // One circle is told at a time: there can be more of them than anybody could read.
        let mut is_told = false;
        while let Some((name, rest)) = way.last_mut() {
            let Some(next) = rest.next() else {
                seen.insert(*name, true);
                sequence.push(*name);
                way.pop();
                continue;
            };
            match seen.get(next.name).copied() {
                None => {
                    seen.insert(next.name, false);
                    way.push((next.name, waits(next.name)));
                }
                Some(false) if !is_told => {
                    is_told = true;
                    let circle = way.iter().map(|(name, _)| *name).skip_while(|name| *name != next.name);
                    let circle: Vec<&str> = circle.chain([next.name]).collect();
                    let what = format!("services wait for each other in a circle: {}", circle.join(" -> "));
                    log.error(next.place.mark, &next.place.path, what, "remove one of these 'depends_on'");
                }
                Some(_) => {}
            }
        }
    }
    sequence
}

/// What is wrong with waiting for a service, or worth knowing.
fn check(next: &Awaited<'_>, service: &Service, log: &mut Log<'_>) {
    let Awaited { name, place, until, condition, .. } = next;
    let name = quoted(name);
    if service.mode.cron().is_some() {
        let what = format!("{name} runs by the calendar, again and again: nothing can wait for it");
        log.error(place.mark, &place.path, what, "remove it");
    } else if *until == Until::Finished && service.mode.job().is_none() {
        let what = format!("{name} is meant to run on, and is never complete");
        let remedy = "write deploy.mode: global-job there, or condition: service_started here";
        log.error(condition.mark, &condition.path, what, remedy);
    } else if *until == Until::Healthy && service.spec.health.is_none() {
        let what = format!("{name} has no health check in the file, and counts as healthy once it has run for 1 s");
        log.warn(condition.mark, &condition.path, what, "add a 'healthcheck' to it: one of its image does not count");
    }
}
