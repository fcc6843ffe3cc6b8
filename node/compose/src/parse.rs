//! The entry points. Parses the top level and the services of a file, and checks for conflicts between services.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_core::contract::secrets::ExternalUse;
use dunlin_core::data::deploy::PathUse;
use dunlin_core::images::PullPolicy;
use dunlin_core::port_variable;
use dunlin_core::validate::contradictions::{
    Part, are_exclusive, find_contradictions, service_name_error, stack_name_error,
};
use dunlin_gossip::limits::MAX_SERVICES;
use dunlin_gossip::model::{
    Constraint, Mode, NameError, ProtectionLevel, Protocol, RolloutPolicy, Service, ServiceName, StackName, Waves,
};

use crate::build::Build;
use crate::diagnostic::{Diagnostic, Log, Mark};
use crate::external;
use crate::fields::templates::{self, DataSettings};
use crate::fields::{self, Dependencies, FileContext, ParsedService, Port, RulePlaces, UnquotedVariable};
use crate::files::{self, InactiveServices, MergedProject, Proxies};
use crate::interpolate::Variables;
use crate::pre_start;
use crate::schema::{self, Fields};
use crate::tree::Node;
use crate::value::{Member, Place, Value, quoted};

/// A file's text, and its name for messages.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The file name as the author knows it.
    pub file: &'a str,
    /// The whole text.
    pub text: &'a str,
}

/// Settings that come from the caller and not from the file.
#[derive(Clone, Copy, Debug, Default)]
pub struct ParseOptions<'a> {
    /// The default stack name, used if neither `COMPOSE_PROJECT_NAME` nor the file sets one.
    pub stack: Option<&'a str>,
    /// The paths of the files to merge into the main file, in order, such as `compose.override.yaml`.
    pub overrides: &'a [String],
    /// The project directory, to which the paths in all these files are relative. By default the first file's folder.
    pub folder: Option<&'a str>,
    /// The proxy settings for containers.
    pub proxies: Option<&'a Proxies>,
}

/// A parsed and validated Compose project.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Project {
    /// `name`, if the file has one.
    pub name: Option<StackName>,
    /// The project directory, if the caller named one.
    pub folder: Option<String>,
    /// The services, by name.
    pub services: BTreeMap<ServiceName, Service>,
    /// The replicated services for which the file states no number of replicas. They have 1 in `services`.
    pub without_count: BTreeSet<ServiceName>,
    /// `x-dunlin.waves`: set if some nodes apply a deploy before the others.
    pub waves: Option<Waves>,
    /// The rollout policy of each service that sets one.
    pub policies: BTreeMap<ServiceName, RolloutPolicy>,
    /// How the file uses each mounted host path, keyed by the normalized path.
    pub paths: BTreeMap<String, PathUse>,
    /// The local file or folder that has the content of a mounted path, if it is not at that path.
    pub stand_ins: BTreeMap<String, String>,
    /// `x-dunlin.protect` of volumes and folders. `VolumeName::resolve` turns a key into the name of the data.
    pub protect: BTreeMap<String, ProtectionLevel>,
    /// The pull policy of each service that sets one: when a deploy checks the registry for its image.
    pub pulls: BTreeMap<ServiceName, PullPolicy>,
    /// How to build the image of each service that has `build`, and of the inactive services that those need.
    pub builds: BTreeMap<ServiceName, Build>,
    /// The external secrets and configs that services mount, by the key that a warning about each has.
    pub externals: BTreeMap<String, ExternalUse>,
    /// The file of each config or secret that has one, by service and target. A path may be relative.
    pub declared_files: BTreeMap<(ServiceName, String), String>,
    /// The variables that Docker Compose would rewrite. Their warnings are not in `warnings`: the caller chooses one.
    pub unquoted: Vec<UnquotedVariable>,
    /// The labels of each service that its key `labels` lacks, so that Docker Compose gives them to no container: those
    /// of `deploy.labels`, and those that stand for other keys.
    pub added_labels: BTreeMap<ServiceName, BTreeSet<String>>,
    /// The warnings, sorted by position.
    pub warnings: Vec<Diagnostic>,
}

/// Parses a Compose file.
///
/// `variables` looks up `${V}`, the entries of `environment` that have no value, `COMPOSE_PROFILES` and
/// `COMPOSE_PROJECT_NAME`. `reader` loads a referenced file, whose path is already joined to the folder of
/// `source.file`. It returns the text, `None` if the file does not exist, or the reason why it is unreadable.
///
/// # Errors
/// Returns all errors in the file and in the files that it references, sorted by position. The list is never empty.
pub fn parse(
    source: Source<'_>,
    variables: &dyn Fn(&str) -> Option<String>,
    reader: &dyn Fn(&str) -> Result<Option<String>, String>,
) -> Result<Project, Vec<Diagnostic>> {
    parse_with(source, ParseOptions::default(), variables, reader)
}

/// Parses a project of one or more Compose files, like [`parse`]. `reader` may return undecoded bytes.
///
/// # Errors
/// Returns all errors in the project's files, sorted by position. The list is never empty.
pub fn parse_with<Content: Into<Vec<u8>>>(
    source: Source<'_>,
    options: ParseOptions<'_>,
    variables: &dyn Fn(&str) -> Option<String>,
    reader: &dyn Fn(&str) -> Result<Option<Content>, String>,
) -> Result<Project, Vec<Diagnostic>> {
    let reader = &|path: &str| Ok(reader(path)?.map(Into::into));
    let mut log = Log::new(source.file);
    let folder = options.folder.map(ToString::to_string);
    let found = files::read(source, options, variables, reader, files::Interpolation::On, &mut log);
    let project = found.and_then(|mut merged| {
        pre_start::add_jobs(&mut merged, &mut log);
        let builds = fields::builds(&merged, &mut log);
        let MergedProject { root, stack, inactive, mut paths, .. } = merged;
        let variables = files::with_stack_name(stack, variables);
        let document = read_document(&root, &variables, &inactive, &mut paths.uses, &mut log)?;
        Some((document, paths, builds, root))
    });
    if project.is_none() && log.is_clean() {
        let remedy = "add 'services:' with at least one service";
        log.error(Mark::start(0), "", "the file is empty", remedy);
    }
    let unquoted =
        project.as_ref().map(|((_, (services, _), ..), .., root)| fields::find_unquoted(root, services, &log));
    let clean = log.is_clean();
    let (errors, warnings) = log.finish();
    match project {
        Some(((name, (services, without_count), waves, pulls, protect), paths, builds, root)) if clean => {
            let stated = services.iter().filter(|(_, (_, policy))| *policy != RolloutPolicy::default());
            let policies = stated.map(|(name, (_, policy))| (name.clone(), *policy)).collect();
            let services = services.into_iter().map(|(name, (service, _))| (name, service)).collect();
            Ok(Project {
                externals: external::find_uses(&root, &services),
                declared_files: external::find_files(&root, &services),
                added_labels: fields::find_added_labels(&root, &services),
                name,
                folder,
                services,
                without_count,
                waves,
                policies,
                paths: paths.uses,
                stand_ins: paths.stand_ins,
                protect,
                pulls,
                builds,
                unquoted: unquoted.unwrap_or_default(),
                warnings,
            })
        }
        Some(_) | None => Err(errors),
    }
}

/// Services with their rollout policies.
pub(crate) type Services = BTreeMap<ServiceName, (Service, RolloutPolicy)>;
/// All services, and the names of the replicated ones without a number of replicas.
type ParsedServices = (Services, BTreeSet<ServiceName>);
type ParsedDocument = (
    Option<StackName>,
    ParsedServices,
    Option<Waves>,
    BTreeMap<ServiceName, PullPolicy>,
    BTreeMap<String, ProtectionLevel>,
);

fn read_document(
    root: &Node,
    variables: Variables<'_>,
    inactive: &InactiveServices,
    paths: &mut BTreeMap<String, PathUse>,
    log: &mut Log<'_>,
) -> Option<ParsedDocument> {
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
        // If an `include` failed, its error already explains why there are no services.
        if fields.get("include").is_none() || log.is_clean() {
            let remedy = "add 'services:' with at least one service";
            log.error(root.mark(), "services", "the file has no services", remedy);
        }
        return None;
    };
    let dunlin = fields.get("x-dunlin").and_then(|v| Fields::read(&schema::DUNLIN_TOP, v, log));
    let waves = dunlin.as_ref().and_then(|fields| fields::waves(fields.get("waves")?, log));
    let has_port_variable = dunlin.and_then(|fields| fields.get("port_variable")?.boolean(log));
    let volumes = fields.get("volumes").map(|v| fields::declarations(v, log)).unwrap_or_default();
    let networks = fields::Networks::read(fields.get("networks"), log);
    let order = Dependencies::read(services, inactive, log);
    let pulls = fields::pull_policies(services, log);
    let mut protect = fields::protection_levels(services, &volumes, log);
    let given = (variables, &volumes, &order, &networks);
    let mut data = DataSettings { paths, levels: &mut protect };
    let services = read_services(services, name.as_ref(), given, has_port_variable, &mut data, log);
    Some((name, services, waves, pulls, protect))
}

/// Validates a stack name by the rules for the top-level `name`.
///
/// # Errors
/// Returns the problem and its remedy.
pub fn stack_name(text: &str) -> Result<StackName, (String, String)> {
    check_name(text, StackName::new(text), stack_name_error(text))
}

/// Normalizes a `name` or a folder name like Docker Compose: keeps lower-case letters and digits, and `-` or `_` except
/// at the start.
#[must_use]
pub fn normalize_name(text: &str) -> String {
    let kept: String = text.to_lowercase().matches(|c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_')).collect();
    kept.trim_start_matches(['-', '_']).to_string()
}

/// Accepts a parsed name only if it is also usable in DNS. `dns_error` is the reason why it is not.
fn check_name<N>(
    text: &str,
    parsed: Result<N, NameError>,
    dns_error: Option<&'static str>,
) -> Result<N, (String, String)> {
    let refused =
        |why: String| (format!("{} {why}", quoted(text)), "choose a name of letters, digits, '-' and '_'".to_string());
    let found = parsed.map_err(|error| refused(format!("is not a valid name: {error}")))?;
    dns_error.map_or(Ok(found), |why| Err(refused(why.into())))
}

fn read_services(
    services: &Value<'_>,
    stack: Option<&StackName>,
    given: FileContext<'_>,
    has_port_variable: Option<bool>,
    data: &mut DataSettings<'_>,
    log: &mut Log<'_>,
) -> ParsedServices {
    let members = services.map(log, files::SERVICES);
    let Some(members) = members else { return ParsedServices::default() };
    if members.is_empty() {
        services.error(log, "the file has no services", "add a service");
    }
    if members.len() > MAX_SERVICES {
        let what = format!("the file has {} services, and the limit per stack is {MAX_SERVICES}", members.len());
        services.error(log, what, "split it into several stacks");
    }
    let mut folded: BTreeMap<String, Mark> = BTreeMap::new();
    let mut without_restart = BTreeSet::new();
    let (mut found, mut without_count) = ParsedServices::default();
    let mut publishers: BTreeMap<(u16, Protocol), Vec<PortPublisher>> = BTreeMap::new();
    let mut written = BTreeMap::new();
    let mut broken = false;
    for member in members {
        let name = read_service_name(&member, &mut folded, log);
        let read = fields::service(&member, given, log);
        broken |= name.is_none() || read.is_none();
        let Some(ParsedService { mut service, has_count, has_restart, ports, rollout, places }) = read else {
            continue;
        };
        if let Some(is_on) = has_port_variable {
            port_variable::choose(&mut service.spec, is_on);
        }
        for port in &ports {
            warn_port_conflict(&member, &service, port, &mut publishers, log);
        }
        if let Some(name) = name {
            let place = Place { mark: member.mark, path: member.value.path.clone() };
            written.insert(name.clone(), ServicePlaces { service: place, places, ports });
            if !has_count && matches!(service.mode, Mode::Replicated(_)) {
                without_count.insert(name.clone());
            }
            if !has_restart {
                without_restart.insert(name.clone());
            }
            found.insert(name, (service, rollout));
        }
    }
    let (variables, _, order, _) = given;
    templates::fill_in(services, variables(files::STACK).as_deref(), &mut found, data, log);
    fields::set_docker_views(services, &mut found, log);
    fields::link_peers(services, &mut found, log);
    templates::mark(&mut found);
    fields::mark_together(&mut found);
    let port_requests = fields::take_port_requests(&mut found);
    let stated_times = fields::take_stated_times(&mut found);
    pre_start::mark_jobs(services, &mut found);
    fields::apply_compose_defaults(&mut found, &port_requests, &stated_times, &without_restart);
    order.check_and_link(&mut found, log);
    // A reference to an unreadable service would cause a misleading second error.
    if !broken {
        report_contradictions(stack, &found, &written, log);
    }
    (found, without_count)
}

/// The positions of a service and of its parts in the file.
struct ServicePlaces {
    service: Place,
    places: RulePlaces,
    ports: Vec<Port>,
}

/// Reports the services that no cluster could ever run.
fn report_contradictions(
    stack: Option<&StackName>,
    found: &Services,
    written: &BTreeMap<ServiceName, ServicePlaces>,
    log: &mut Log<'_>,
) {
    let services = found.iter().map(|(name, (service, _))| (name.clone(), service.clone())).collect();
    for contradiction in find_contradictions(stack, &services) {
        let Some(ServicePlaces { service, places, ports }) = written.get(&contradiction.service) else { continue };
        let port = |number: usize| ports.get(number).map(|port| Place { mark: port.mark, path: port.path.clone() });
        // Several replicas on a node can have a port at a floating address, so the deploy decides.
        if matches!(contradiction.part, Part::Port(number) if ports.get(number).is_some_and(Port::may_be_floating)) {
            continue;
        }
        let place = match contradiction.part {
            Part::Constraint(number) => places.constraints.get(number).cloned(),
            Part::Affinity(number) => places.affinities.get(number).cloned(),
            Part::Port(number) => port(number),
            Part::PerNode => places.per_node.clone(),
            Part::Autoscale => places.autoscale.clone(),
        };
        let place = place.as_ref().unwrap_or(service);
        log.error(place.mark, &place.path, contradiction.what, contradiction.remedy);
    }
}

fn read_service_name(
    member: &Member<'_>,
    folded: &mut BTreeMap<String, Mark>,
    log: &mut Log<'_>,
) -> Option<ServiceName> {
    let Member { name: text, mark, value } = member;
    let found = check_name(text, ServiceName::new(text), service_name_error(text));
    let found = found.map_err(|(what, remedy)| log.error(*mark, &value.path, what, remedy));
    if let Some(first) = folded.insert(text.to_ascii_lowercase(), *mark) {
        let first = log.format_mark(first);
        let what = format!("two services differ only in case, which DNS ignores (the other is at {first})");
        log.error(*mark, &value.path, what, "choose another name");
    }
    found.ok()
}

/// A service that publishes a host port.
struct PortPublisher {
    service: String,
    mark: Mark,
    constraints: Vec<Constraint>,
    /// The addresses of its port, if those may be floating addresses.
    floating: Option<Vec<IpAddr>>,
}

/// Warns about two services that publish the same port, unless their constraints keep them apart anyway, or one
/// may have a floating address of its own.
fn warn_port_conflict(
    member: &Member<'_>,
    service: &Service,
    port: &Port,
    publishers: &mut BTreeMap<(u16, Protocol), Vec<PortPublisher>>,
    log: &mut Log<'_>,
) {
    let Some(published) = port.spec.published else { return };
    if service.mode.count() == Some(0) {
        return;
    }
    let holders = publishers.entry((published, port.spec.protocol)).or_default();
    let constraints = &service.spec.constraints;
    let floating = port.may_be_floating().then(|| port.host_ips.clone());
    let other = holders
        .iter()
        .find(|h| h.service != member.name && h.floating == floating && !are_exclusive(&h.constraints, constraints));
    if let Some(PortPublisher { service: other, mark, .. }) = other {
        let protocol = port.spec.protocol.as_str();
        let mark = log.format_mark(*mark);
        let what = format!("port {published}/{protocol} is also published by the service '{other}', at {mark}");
        let remedy = "publish another port, or the two services cannot share a node";
        log.warn(port.mark, &port.path, what, remedy);
    }
    holders.push(PortPublisher {
        service: member.name.to_string(),
        mark: port.mark,
        constraints: constraints.clone(),
        floating,
    });
}
