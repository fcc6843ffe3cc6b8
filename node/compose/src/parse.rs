//! The whole file: its top level, its services, and what no two services can both have.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::images::PullPolicy;
use dunlin_core::requests::contradictions::{Part, exclude, never, unanswered_service, unanswered_stack};
use dunlin_core::storage::PathUse;
use dunlin_gossip::limits::MAX_SERVICES;
use dunlin_gossip::model::{
    Constraint, Mode, NameError, Protocol, RolloutPolicy, Service, ServiceName, StackName, Waves,
};

use crate::build::Build;
use crate::fields::{self, Given, Order, Places, Port, Read};
use crate::files::{self, Idle, Proxies, Whole};
use crate::interpolate::Variables;
use crate::problem::{Log, Mark, Problem};
use crate::schema::{self, Fields};
use crate::tree::Node;
use crate::value::{Member, Place, Value, quoted};

/// A file's text, and its name for messages.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// Name as the author knows it.
    pub file: &'a str,
    /// The whole text.
    pub text: &'a str,
}

/// What counts for a file without standing in it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Beside<'a> {
    /// What the stack is called if neither the variable `COMPOSE_PROJECT_NAME` nor the file says it.
    pub stack: Option<&'a str>,
    /// The paths of the files that are merged into it, in order, such as `compose.override.yaml`.
    pub over: &'a [String],
    /// The project directory, to which the paths in all these files are relative. By default the first file's folder.
    pub folder: Option<&'a str>,
    /// The proxy settings for containers.
    pub proxies: Option<&'a Proxies>,
}

/// What a file asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Project {
    /// `name`, if the file has one.
    pub name: Option<StackName>,
    /// The project directory, if the caller named one.
    pub folder: Option<String>,
    /// The services, by name.
    pub services: BTreeMap<ServiceName, Service>,
    /// The replicated services for which the file states no number of replicas. They have 1 in `services`.
    pub uncounted: BTreeSet<ServiceName>,
    /// Whether some nodes act on it before the others.
    pub waves: Option<Waves>,
    /// How each goes over to a new revision, where the file says so.
    pub policies: BTreeMap<ServiceName, RolloutPolicy>,
    /// How each mounted path of the host is written, by its normalized form.
    pub paths: BTreeMap<String, PathUse>,
    /// When a deploy asks the registry for each service's image, where the file says so.
    pub pulls: BTreeMap<ServiceName, PullPolicy>,
    /// How to build the image of each service that has `build`, and of the inactive services that those need.
    pub builds: BTreeMap<ServiceName, Build>,
    /// What the author should know of a file that is accepted, sorted by place.
    pub warnings: Vec<Problem>,
}

/// Reads a Compose file. `variables` answers for `${V}`, for variables of `environment` that have no value, for
/// `COMPOSE_PROFILES` and `COMPOSE_PROJECT_NAME`. `reader` answers for the files that it names, by their paths from
/// where its own name leads to it: with their text, nothing if there is no such file, or why it cannot be read.
///
/// # Errors
/// All problems of the file and of those that it names, sorted by place, at least one.
pub fn parse(
    source: Source<'_>,
    variables: &dyn Fn(&str) -> Option<String>,
    reader: &dyn Fn(&str) -> Result<Option<String>, String>,
) -> Result<Project, Vec<Problem>> {
    parse_with(source, Beside::default(), variables, reader)
}

/// Reads a project of one or more Compose files, as [`parse`] does. `reader` may answer with undecoded bytes.
///
/// # Errors
/// As [`parse`].
pub fn parse_with<Content: Into<Vec<u8>>>(
    source: Source<'_>,
    beside: Beside<'_>,
    variables: &dyn Fn(&str) -> Option<String>,
    reader: &dyn Fn(&str) -> Result<Option<Content>, String>,
) -> Result<Project, Vec<Problem>> {
    let reader = &|path: &str| Ok(reader(path)?.map(Into::into));
    let mut log = Log::new(source.file);
    let folder = beside.folder.map(ToString::to_string);
    let found = files::read(source, beside, variables, reader, &mut log);
    let project = found.and_then(|whole| {
        let builds = fields::builds(&whole, &mut log);
        let Whole { root, stack, idle, paths, .. } = whole;
        Some((document(&root, &files::named(stack, variables), &idle, &mut log)?, paths, builds))
    });
    if project.is_none() && log.is_clean() {
        let remedy = "add 'services:' with at least one service";
        log.error(Mark::start(0), "", "the file is empty", remedy);
    }
    let clean = log.is_clean();
    let (errors, warnings) = log.finish();
    match project {
        Some(((name, (services, uncounted), waves, pulls), paths, builds)) if clean => {
            let stated = services.iter().filter(|(_, (_, policy))| *policy != RolloutPolicy::default());
            let policies = stated.map(|(name, (_, policy))| (name.clone(), *policy)).collect();
            let services = services.into_iter().map(|(name, (service, _))| (name, service)).collect();
            Ok(Project { name, folder, services, uncounted, waves, policies, paths, pulls, builds, warnings })
        }
        Some(_) | None => Err(errors),
    }
}

/// Services, and how they are updated.
pub(crate) type Services = BTreeMap<ServiceName, (Service, RolloutPolicy)>;
/// All services, and the names of the replicated ones without a number of replicas.
type All = (Services, BTreeSet<ServiceName>);
type Found = (Option<StackName>, All, Option<Waves>, BTreeMap<ServiceName, PullPolicy>);

fn document(root: &Node, variables: Variables<'_>, idle: &Idle, log: &mut Log<'_>) -> Option<Found> {
    let root = Value::new(String::new(), root);
    if root.is_null() {
        return None;
    }
    let fields = Fields::read(&schema::TOP, &root, log)?;
    let name = fields.get("name").and_then(|v| {
        let text = v.text(log, "write a name")?;
        stack_name(text).map_err(|(what, remedy)| v.error(log, what, remedy)).ok()
    });
    let Some(services) = fields.get("services") else {
        // Why there are none from elsewhere is told already.
        if fields.get("include").is_none() || log.is_clean() {
            let remedy = "add 'services:' with at least one service";
            log.error(root.mark(), "services", "the file has no services", remedy);
        }
        return None;
    };
    let dunlin = fields.get("x-dunlin").and_then(|v| Fields::read(&schema::DUNLIN_TOP, v, log));
    let waves = dunlin.and_then(|fields| fields::waves(fields.get("waves")?, log));
    let volumes = fields.get("volumes").map(|v| fields::declared(v, log)).unwrap_or_default();
    let networks = fields::Networks::read(fields.get("networks"), log);
    let order = Order::read(services, idle, log);
    let pulls = fields::pull_policies(services, log);
    let services = all(services, name.as_ref(), (variables, &volumes, &order, &networks), log);
    Some((name, services, waves, pulls))
}

/// The name of a stack, by the rules for `name`.
///
/// # Errors
/// What is wrong with it, and what to do.
pub fn stack_name(text: &str) -> Result<StackName, (String, String)> {
    name(text, StackName::new(text), unanswered_stack(text))
}

/// What Docker Compose keeps of a `name` or a folder's name: lower-case letters, digits, and `-` or `_` after the first.
#[must_use]
pub fn normalize_name(text: &str) -> String {
    let kept: String = text.to_lowercase().matches(|c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_')).collect();
    kept.trim_start_matches(['-', '_']).to_string()
}

/// A name for which DNS can answer.
fn name<N>(text: &str, made: Result<N, NameError>, unanswered: Option<&'static str>) -> Result<N, (String, String)> {
    let refused = |why: String| {
        (format!("{} {why}", quoted(text)), "choose another, of letters, digits, '-' and '_'".to_string())
    };
    let found = made.map_err(|error| refused(format!("is no name: {error}")))?;
    unanswered.map_or(Ok(found), |why| Err(refused(why.into())))
}

fn all(services: &Value<'_>, stack: Option<&StackName>, given: Given<'_>, log: &mut Log<'_>) -> All {
    let members = services.map(log, files::SERVICES);
    let Some(members) = members else { return All::default() };
    if members.is_empty() {
        services.error(log, "the file has no services", "add a service");
    }
    if members.len() > MAX_SERVICES {
        let what = format!("the file has {} services, more than the {MAX_SERVICES} of a stack", members.len());
        services.error(log, what, "split it into several stacks");
    }
    let mut folded: BTreeMap<String, Mark> = BTreeMap::new();
    let (mut found, mut uncounted) = All::default();
    let mut held: BTreeMap<(u16, Protocol), Vec<Holder>> = BTreeMap::new();
    let mut written = BTreeMap::new();
    let mut broken = false;
    for member in members {
        let name = service_name(&member, &mut folded, log);
        let read = fields::service(&member, given, log);
        broken |= name.is_none() || read.is_none();
        let Some(Read { service, has_count, ports, rollout, places }) = read else { continue };
        for port in &ports {
            conflict(&member, &service, port, &mut held, log);
        }
        if let Some(name) = name {
            let whole = Place { mark: member.mark, path: member.value.path.clone() };
            written.insert(name.clone(), Written { whole, places, ports });
            if !has_count && matches!(service.mode, Mode::Replicated(_)) {
                uncounted.insert(name.clone());
            }
            found.insert(name, (service, rollout));
        }
    }
    fields::link_peers(services, &mut found, log);
    let (_, _, order, _) = given;
    order.settle(&mut found, log);
    // What names a service that could not be read would be refused for that alone.
    if !broken {
        impossible(stack, &found, &written, log);
    }
    (found, uncounted)
}

/// Where a service was written.
struct Written {
    whole: Place,
    places: Places,
    ports: Vec<Port>,
}

/// What no flock could ever run.
fn impossible(
    stack: Option<&StackName>,
    found: &Services,
    written: &BTreeMap<ServiceName, Written>,
    log: &mut Log<'_>,
) {
    let services = found.iter().map(|(name, (service, _))| (name.clone(), service.clone())).collect();
    for fault in never(stack, &services) {
        let Some(Written { whole, places, ports }) = written.get(&fault.service) else { continue };
        let port = |number: usize| ports.get(number).map(|port| Place { mark: port.mark, path: port.path.clone() });
        let place = match fault.part {
            Part::Constraint(number) => places.constraints.get(number).cloned(),
            Part::Affinity(number) => places.affinities.get(number).cloned(),
            Part::Port(number) => port(number),
            Part::PerNode => places.per_node.clone(),
        };
        let place = place.as_ref().unwrap_or(whole);
        log.error(place.mark, &place.path, fault.what, fault.remedy);
    }
}

fn service_name(member: &Member<'_>, folded: &mut BTreeMap<String, Mark>, log: &mut Log<'_>) -> Option<ServiceName> {
    let Member { name: text, mark, value } = member;
    let found = name(text, ServiceName::new(text), unanswered_service(text));
    let found = found.map_err(|(what, remedy)| log.error(*mark, &value.path, what, remedy));
    if let Some(first) = folded.insert(text.to_ascii_lowercase(), *mark) {
        let first = log.place(first);
        let what = format!("two services differ only in case, the other at {first}: DNS cannot tell them apart");
        log.error(*mark, &value.path, what, "choose another name");
    }
    found.ok()
}

/// A service that publishes a port of the host.
struct Holder {
    service: String,
    mark: Mark,
    constraints: Vec<Constraint>,
}

/// Warns about two services that publish the same port, unless their constraints keep them apart anyway.
fn conflict(
    member: &Member<'_>,
    service: &Service,
    port: &Port,
    held: &mut BTreeMap<(u16, Protocol), Vec<Holder>>,
    log: &mut Log<'_>,
) {
    let Some(published) = port.spec.published else { return };
    if service.mode.count() == Some(0) {
        return;
    }
    let holders = held.entry((published, port.spec.protocol)).or_default();
    let constraints = &service.spec.constraints;
    let other = holders.iter().find(|h| h.service != member.name && !exclude(&h.constraints, constraints));
    if let Some(Holder { service: other, mark, .. }) = other {
        let protocol = port.spec.protocol.as_str();
        let mark = log.place(*mark);
        let what = format!("port {published}/{protocol} is also published by the service '{other}', at {mark}");
        let remedy = "the two need a node each; publish another port to let them share one";
        log.warn(port.mark, &port.path, what, remedy);
    }
    holders.push(Holder { service: member.name.to_string(), mark: port.mark, constraints: constraints.clone() });
}
