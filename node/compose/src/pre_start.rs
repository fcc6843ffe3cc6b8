//! `pre_start`: turns each step into a job, for which the next step and then the service wait.
//!
//! Jobs run once for all replicas, as steps do. Every version of dunlin knows them, so no node can skip a step.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::limits::{MAX_NAME, MAX_SERVICES};
use dunlin_gossip::model::{RevisionId, ServiceName};
use dunlin_gossip::wire::codec;

use crate::diagnostic::{Log, Mark};
use crate::files::{self, MergedProject, dependency_entries, overlay, pair};
use crate::parse::Services;
use crate::schema::{Fields, KeySupport::Used, Table};
use crate::tree::{Entry, Kind, Node, SizeBudget, TOO_MUCH, cost};
use crate::value::{Value, quoted};

const FORM: &str = "write '- command: ...' items";
/// The text between the name of a service and the number of its step.
const INFIX: &str = "-pre-start-";
/// The key that tells a generated job from one that the file has.
const GENERATED: &str = "x-pre-start";

const STEP: Table = Table {
    name: "a step of 'pre_start'",
    extensible: true,
    keys: &[
        ("command", Used),
        ("environment", Used),
        ("image", Used),
        ("per_replica", Used),
        ("privileged", Used),
        ("user", Used),
        ("working_dir", Used),
    ],
};

/// The keys that each step has of its service: what it mounts and reaches, and where it may run.
const SHARED: [&str; 21] = [
    "configs",
    "deploy.placement.constraints",
    "dns",
    "dns_opt",
    "dns_search",
    "environment",
    "external_links",
    "extra_hosts",
    "links",
    "network_mode",
    "platform",
    "pull_refresh_after",
    "secrets",
    "userns_mode",
    "volumes",
    "volumes_from",
    "working_dir",
    "x-dunlin.cache",
    "x-dunlin.constraints",
    "x-dunlin.docker",
    "x-dunlin.tolerations",
];
/// The keys that a step has of its service only if it names no image.
const WITH_IMAGE: [&str; 5] = ["build", "image", "pull_policy", "user", "x-dunlin.pinned_from"];

/// The service to which a job belongs, if its name is that of a step of `pre_start`.
#[must_use]
pub fn find_step_owner(job: &str) -> Option<&str> {
    job.rsplit_once(INFIX).filter(|(_, number)| number.parse::<u32>().is_ok()).map(|(service, _)| service)
}

/// Adds a job to the project for each step.
pub(crate) fn add_jobs(merged: &mut MergedProject, log: &mut Log<'_>) {
    let section = merged.root.entries_mut().iter_mut().find(|entry| entry.key == "services");
    let Some(Kind::Map(services)) = section.map(|entry| &mut entry.value.kind) else { return };
    let names: Vec<String> = services.iter().map(|service| service.key.clone()).collect();
    let mut budget = SizeBudget::default();
    let mut jobs = Vec::new();
    for service in services.iter_mut() {
        let Some(steps) = service.value.take("pre_start").filter(|entry| !entry.value.is_null()) else { continue };
        let steps = Value::new(format!("services.{}.pre_start", service.key), &steps.value);
        let mut awaited = service.value.get("depends_on").cloned();
        let mut last = None;
        for (step, number) in steps.list(log, FORM).unwrap_or_default().iter().zip(1..=MAX_SERVICES) {
            let key = format!("{}{INFIX}{number}", service.key);
            if names.contains(&key) || key.len() > MAX_NAME {
                let what = format!("the step runs as the job {}, but that name is taken or too long", quoted(&key));
                step.error(log, what, "rename the service");
                break;
            }
            let Some(value) = make_job(&service.value, step, awaited.take(), log) else { break };
            if let Err(what) = budget.charge(cost(&value)) {
                return step.error(log, what, TOO_MUCH);
            }
            if merged.default_images.contains(&service.key) {
                merged.default_images.insert(key.clone());
            }

            let dependency = wait_for(&key, step.mark());
            awaited = Some(mapping(vec![dependency.clone()], step.mark()));
            last = Some(dependency);
            jobs.push(Entry { key, mark: step.mark(), value });
        }
        if let Some(last) = last {
            add_dependency(&mut service.value, last);
        }
    }
    services.extend(jobs);
}

fn make_job(service: &Node, step: &Value<'_>, awaited: Option<Node>, log: &mut Log<'_>) -> Option<Node> {
    let fields = Fields::read(&STEP, step, log)?;
    if let Some(at) = fields.get("per_replica").filter(|at| at.boolean(log) == Some(true)) {
        at.error(log, "a step runs once for all replicas", "remove the key, or run it in the entrypoint");
    }
    let mark = step.mark();
    let text = |text: &str| pair(String::new(), Some(text.to_string()), mark).value;
    // An unset variable leaves an empty string, which Docker Compose takes for no value.
    let stated = |key: &str| {
        fields.get(key).filter(|value| !matches!(&value.node.kind, Kind::Scalar(scalar) if scalar.text.is_empty()))
    };

    let mut job = mapping(Vec::new(), mark);
    let of_image: &[&str] = match service.get("pull_policy").map(Node::text) {
        _ if stated("image").is_none() => &WITH_IMAGE,
        Some("build") => &[],
        _ => &["pull_policy"],
    };
    for path in SHARED.iter().chain(of_image) {
        if let Some(value) = path.split('.').try_fold(service, |node, key| node.get(key)) {
            set(&mut job, path, value.clone());
        }
    }
    // The service's aliases and fixed addresses lead to its replicas only.
    if let Some(networks) = service.get("networks").and_then(files::pairs) {
        let names = networks.into_iter().map(|network| pair(network.key, None, network.mark));
        set(&mut job, "networks", mapping(names.collect(), mark));
    }

    for key in ["command", "image", "privileged", "user", "working_dir"] {
        if let Some(value) = stated(key) {
            set(&mut job, key, value.node.clone());
        }
    }
    if let Some(own) = stated("environment") {
        // A malformed value stays as it is, and its reader reports it.
        let inherited = service.get("environment").and_then(files::pairs).unwrap_or_default();
        let merged = files::pairs(own.node).map(|own| mapping(overlay(inherited, own), mark));
        set(&mut job, "environment", merged.unwrap_or_else(|| own.node.clone()));
    }
    if let Some(awaited) = awaited {
        set(&mut job, "depends_on", awaited);
    }
    let mode = service.get("deploy").and_then(|deploy| deploy.get("mode")).map_or("", Node::text);
    set(&mut job, "deploy.mode", text(if mode.starts_with("global") { "global-job" } else { "replicated-job" }));
    set(&mut job, "restart", text("no"));
    set(&mut job, GENERATED, text("true"));
    Some(job)
}

/// An entry of `depends_on` that waits for a job, and gives a new revision when the job has one.
fn wait_for(job: &str, mark: Mark) -> Entry {
    let settings = [("condition", "service_completed_successfully"), ("restart", "true")];
    let settings = settings.map(|(key, text)| pair(key.to_string(), Some(text.to_string()), mark));
    Entry { key: job.to_string(), mark, value: mapping(settings.into(), mark) }
}

fn add_dependency(service: &mut Node, dependency: Entry) {
    let mark = dependency.mark;
    // The first step has a copy of a malformed `depends_on`, so that is reported.
    let mut all = service.get("depends_on").and_then(dependency_entries).unwrap_or_default();
    all.push(dependency);
    set(service, "depends_on", mapping(all, mark));
}

const fn mapping(entries: Vec<Entry>, mark: Mark) -> Node {
    Node { mark, kind: Kind::Map(entries) }
}

/// Sets the value at a dotted path of a mapping.
fn set(node: &mut Node, path: &str, value: Node) {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    let mark = value.mark;
    let mut inner = node.take(key).map_or_else(|| mapping(Vec::new(), mark), |entry| entry.value);
    if rest.is_empty() {
        inner = value;
    } else {
        set(&mut inner, rest, value);
    }
    if let Kind::Map(entries) = &mut node.kind {
        entries.push(Entry { key: key.to_string(), mark, value: inner });
    }
}

/// Marks each job with the hash of its service, so that the steps run again when the file changes the service.
pub(crate) fn mark_jobs(written: &Value<'_>, services: &mut Services) {
    for job in written.node.entries().iter().filter(|entry| entry.value.get(GENERATED).is_some()) {
        let owner = find_step_owner(&job.key).and_then(|name| services.get(&ServiceName::new(name).ok()?));
        let Some(revision) = owner.map(|(service, _)| RevisionId(hash64(&codec::encode(&service.spec)))) else {
            continue;
        };
        if let Some((job, _)) = ServiceName::new(&job.key).ok().and_then(|name| services.get_mut(&name)) {
            job.spec.pre_start_for = Some(revision);
        }
    }
}
