//! Joins the routes that services declare into those that the cluster serves.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Service, ServiceKey, ServiceName, StackName};
use dunlin_network::http::{HTTP, HTTPS};
use dunlin_routes::{Declared, DeclaredRoute, Definition, HostName, Origin, Refusal, Route, Source};

use crate::contract::{Rejection, RouteRejection};
use crate::text::listed;
use crate::view::View;
use crate::view::headers::live_headers;

/// The most middlewares that one router names, with those of its chains.
const MAX_REFERENCES: usize = 64;

/// An enabled route: it is dunlin's own, or the cluster reads labels.
#[derive(Debug)]
pub(crate) struct ClusterRoute<'a> {
    pub(crate) service: &'a ServiceKey,
    pub(crate) source: Source,
    /// The route with all its middlewares.
    pub(crate) route: Route,
    pub(crate) refusal: Option<Refusal>,
    /// The authentication servers that are services of the cluster.
    pub(crate) auth_servers: Vec<(Origin, &'a ServiceKey)>,
}

impl<'a> ClusterRoute<'a> {
    fn new(service: &'a ServiceKey, declared: &DeclaredRoute) -> Self {
        Self {
            service,
            source: declared.source,
            route: declared.route.clone(),
            refusal: None,
            auth_servers: Vec::new(),
        }
    }

    /// False if its requests belong to another route.
    pub(crate) const fn has_requests(&self) -> bool {
        !matches!(self.refusal, Some(Refusal::NameTaken(_) | Refusal::NameNotShared(_) | Refusal::Duplicate(_)))
    }
}

pub(crate) fn is_enabled(view: &View, source: Source) -> bool {
    source == Source::Dunlin || view.http().settings.reads_labels
}

/// All declared routes, whether or not they are enabled.
pub(crate) fn declared(view: &View) -> impl Iterator<Item = (&ServiceKey, &DeclaredRoute)> {
    view.http().declared.iter().flat_map(|(key, declared)| declared.routes.iter().map(move |route| (key, route)))
}

/// Records the stacks whose host names a deploy joins, and keeps the earlier records of its stack.
///
/// Only an admin may give a stack a name that another one has, or deploy a route that lacks consent. So such a deploy
/// is the consent. Any other name that the stack declares already proves nothing.
pub(crate) fn record_shared_names(view: &View, stack: &StackName, services: &mut BTreeMap<ServiceName, Service>) {
    let list_names = |service: &Service| -> BTreeSet<HostName> {
        Declared::read(&service.spec).routes.into_iter().map(|declared| declared.route.host).collect()
    };
    let mut earlier: BTreeSet<HostName> = BTreeSet::new();
    let mut shared: BTreeSet<(String, StackName)> = BTreeSet::new();
    for (_, service) in view.deployed_specs().filter(|(key, _)| key.stack == *stack) {
        earlier.extend(list_names(service));
        shared.extend(service.spec.shared_names.iter().cloned());
    }
    let routes = resolve(view);
    shared
        .extend(list_missing_consents(view, &routes, stack).into_iter().map(|(name, owner)| (name.to_string(), owner)));
    for other in routes {
        if other.has_requests() && !earlier.contains(&other.route.host) {
            shared.insert((other.route.host.to_string(), other.service.stack.clone()));
        }
    }

    for service in services.values_mut() {
        let names = list_names(service);
        service.spec.shared_names = shared.iter().filter(|(name, _)| names.contains(name.as_str())).cloned().collect();
    }
}

/// The names that a stack is refused because no admin has shared them, each with a stack that has it.
pub(crate) fn list_missing_consents(
    view: &View,
    routes: &[ClusterRoute<'_>],
    stack: &StackName,
) -> BTreeSet<(HostName, StackName)> {
    let mut missing = BTreeSet::new();
    for own in routes.iter().filter(|it| it.service.stack == *stack && !it.has_requests()) {
        for owner in routes.iter().filter(|it| it.has_requests() && lacks_consent(view, it, own)) {
            missing.insert((own.route.host.clone(), owner.service.stack.clone()));
        }
    }
    missing
}

fn are_in_conflict(view: &View, one: &ClusterRoute<'_>, other: &ClusterRoute<'_>) -> bool {
    claim_same_path(one, other) || lacks_consent(view, one, other)
}

/// True if routes of two stacks have one path of one name. `/api` equals `/api/`.
fn claim_same_path(one: &ClusterRoute<'_>, other: &ClusterRoute<'_>) -> bool {
    one.service.stack != other.service.stack
        && one.route.host == other.route.host
        && one.route.path.as_str().trim_end_matches('/') == other.route.path.as_str().trim_end_matches('/')
}

/// True if routes of two stacks have one name without an admin's consent.
fn lacks_consent(view: &View, one: &ClusterRoute<'_>, other: &ClusterRoute<'_>) -> bool {
    if one.service.stack == other.service.stack || one.route.host != other.route.host {
        return false;
    }
    let has_joined = |key: &ServiceKey, owner: &ServiceKey| {
        let mut shared = view.services().get(key).into_iter().flat_map(|it| &it.service.spec.shared_names);
        shared.any(|(name, stack)| name == one.route.host.as_str() && *stack == owner.stack)
    };
    !has_joined(one.service, other.service) && !has_joined(other.service, one.service)
}

/// The enabled routes, in the order of their claims.
///
/// A deploy cannot cause a conflict. If there is one anyway, after a partition or `route labels on`, dunlin's own key
/// wins over labels, and then the older service.
pub(crate) fn resolve(view: &View) -> Vec<ClusterRoute<'_>> {
    resolve_claims(view, declared(view).filter(|(_, declared)| is_enabled(view, declared.source)).collect())
}

/// The routes that are off, as they would be after `route labels on`.
pub(crate) fn predict_dormant(view: &View) -> Vec<ClusterRoute<'_>> {
    if view.http().settings.reads_labels {
        return Vec::new();
    }
    let mut routes = resolve_claims(view, declared(view).collect());
    routes.retain(|it| !is_enabled(view, it.source));
    routes
}

fn resolve_claims<'a>(view: &'a View, mut claims: Vec<(&'a ServiceKey, &'a DeclaredRoute)>) -> Vec<ClusterRoute<'a>> {
    claims.sort_by_cached_key(|(key, declared)| {
        let since = view.addressing().addresses.claims().get(*key).map_or(u64::MAX, |claim| claim.since.0);
        (declared.source != Source::Dunlin, since)
    });
    let mut linker = Linker::new(view);
    // The places in `routes` of those that have each name, by stack. The routes of one stack never conflict.
    let mut owners: BTreeMap<&HostName, BTreeMap<&StackName, Vec<usize>>> = BTreeMap::new();
    let page_name = view.http().page_name();
    let mut holders = BTreeMap::new();
    let mut routes: Vec<ClusterRoute<'_>> = Vec::new();
    for (service, declared @ DeclaredRoute { route, references, refusal, .. }) in claims {
        let mut joined = ClusterRoute::new(service, declared);
        let stacks = owners.entry(&route.host).or_default();
        let places = stacks.iter().filter(|(stack, _)| ***stack != service.stack).flat_map(|(_, places)| places);
        let rivals = places.copied().filter(|place| are_in_conflict(view, &routes[*place], &joined));
        let place = rivals.min_by_key(|place| (!claim_same_path(&routes[*place], &joined), *place));
        let owner = place.map(|place| &routes[place]);
        if owner.is_none() {
            stacks.entry(&service.stack).or_default().push(routes.len());
        }
        let requests = (&service.stack, &route.host, &route.path, route.scheme, route.priority);
        let holder = *holders.entry(requests).or_insert(service);
        joined.refusal = if let Some(owner) = owner {
            let stack = owner.service.stack.to_string();
            Some(if claim_same_path(owner, &joined) {
                Refusal::NameTaken(stack)
            } else {
                Refusal::NameNotShared(stack)
            })
        } else if page_name.as_ref() == Some(&route.host) {
            Some(Refusal::NameTaken("dunlin (its page)".to_string()))
        } else if holder != service {
            Some(Refusal::Duplicate(holder.to_string()))
        } else {
            refusal.clone().or_else(|| linker.link(&mut joined, references).err())
        };
        routes.push(joined);
    }
    routes
}

/// Resolves the names by which a route refers to other services.
struct Linker<'a> {
    view: &'a View,
    definitions: BTreeMap<&'a str, Vec<(&'a ServiceKey, &'a Definition)>>,
    /// The services that have each name that was asked for.
    namesakes: BTreeMap<HostName, Vec<&'a ServiceKey>>,
}

impl<'a> Linker<'a> {
    fn new(view: &'a View) -> Self {
        let mut definitions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (key, declared) in &view.http().declared {
            for (name, definition) in &declared.definitions {
                definitions.entry(name.as_str()).or_default().push((key, definition));
            }
        }
        Self { view, definitions, namesakes: BTreeMap::new() }
    }

    fn link(&mut self, joined: &mut ClusterRoute<'a>, references: &'a [String]) -> Result<(), Refusal> {
        self.link_auth_servers(joined, joined.service)?;
        let mut open: Vec<(&ServiceKey, &String)> = references.iter().rev().map(|it| (joined.service, it)).collect();
        let mut count = 0;
        while let Some((user, name)) = open.pop() {
            count += 1;
            if count + open.len() > MAX_REFERENCES {
                return Err(Refusal::LongChain(name.clone()));
            }
            match self.find_definition(user, name)? {
                (author, Definition::Chain(names)) => open.extend(names.iter().rev().map(|name| (author, name))),
                (author, Definition::Steps(steps)) => {
                    joined.route.middlewares.extend(steps.iter().cloned());
                    self.link_auth_servers(joined, author)?;
                }
                (_, Definition::Refused(refusal)) => return Err(refusal.clone()),
            }
        }
        Ok(())
    }

    /// The service's own definition wins, then that of its stack. Equally close ones must agree.
    fn find_definition(&self, user: &ServiceKey, name: &str) -> Result<(&'a ServiceKey, &'a Definition), Refusal> {
        if let Some((key, declared)) = self.view.http().declared.get_key_value(user)
            && let Some(own) = declared.definitions.get(name)
        {
            return Ok((key, own));
        }
        let all = self.definitions.get(name).map_or(&[][..], Vec::as_slice);
        let is_in_stack = all.iter().any(|(author, _)| author.stack == user.stack);
        let mut closest = all.iter().filter(|(author, _)| !is_in_stack || author.stack == user.stack);
        let first = closest.next().ok_or_else(|| Refusal::UndefinedMiddleware(name.to_string()))?;
        if closest.any(|(_, other)| *other != first.1) {
            return Err(Refusal::AmbiguousMiddleware(name.to_string()));
        }
        Ok(*first)
    }

    /// Finds the servers that are not linked yet, as a container of `author` would. A name with a dot that no service
    /// has is a server outside the cluster.
    fn link_auth_servers(&mut self, joined: &mut ClusterRoute<'a>, author: &ServiceKey) -> Result<(), Refusal> {
        let view = self.view;
        for origin in joined.route.auth_servers() {
            if joined.auth_servers.iter().any(|(linked, _)| linked == origin) {
                continue;
            }
            let name = &origin.host;
            let namesakes = self.namesakes.entry(name.clone()).or_insert_with(|| list_namesakes(view, name));
            let is_in_stack = namesakes.iter().any(|key| key.stack == author.stack);
            let mut closest = namesakes.iter().filter(|key| match is_in_stack {
                true => key.stack == author.stack,
                false => is_full_name(key, name) || shares_network(view, key, author),
            });
            match (closest.next(), closest.next()) {
                (Some(only), None) => joined.auth_servers.push((origin.clone(), only)),
                (None, _) if name.as_str().contains('.') => {}
                _ => return Err(Refusal::UnknownAuthServer(name.to_string())),
            }
        }
        Ok(())
    }
}

fn is_full_name(key: &ServiceKey, name: &HostName) -> bool {
    name.as_str().split_once('.').is_some_and(|(service, stack)| {
        key.service.as_str().eq_ignore_ascii_case(service) && key.stack.as_str().eq_ignore_ascii_case(stack)
    })
}

fn list_namesakes<'a>(view: &'a View, name: &HostName) -> Vec<&'a ServiceKey> {
    let named = view.services().iter().filter(|(key, current)| {
        let networks = &current.service.spec.networks;
        let aliases = networks.attachments.iter().flat_map(|it| &it.aliases).chain(&networks.container_name);
        let mut names = aliases.map(String::as_str).chain([key.service.as_str()]);
        is_full_name(key, name) || names.any(|own| own.eq_ignore_ascii_case(name.as_str()))
    });
    named.map(|(key, _)| key).collect()
}

fn shares_network(view: &View, one: &ServiceKey, other: &ServiceKey) -> bool {
    let networks = |key: &ServiceKey| {
        let service =
            view.services().get(key).map(|it| dunlin_network::Service::new(&key.stack, &it.service.spec.networks));
        service.unwrap_or_default().networks
    };
    let of_other = networks(other);
    networks(one).keys().any(|name| of_other.contains_key(name))
}

/// Explains each enabled route and router that is not served, by its service and its name.
pub(crate) fn list_refusals<'a>(
    view: &'a View,
    routes: &[ClusterRoute<'a>],
) -> BTreeMap<(&'a ServiceKey, String), String> {
    let refused = routes.iter().filter_map(|it| Some((it.service, it.route.url(), it.refusal.as_ref()?)));
    let unusable = view.http().declared.iter().flat_map(|(key, declared)| {
        let enabled = declared.unusable.iter().filter(|(source, ..)| is_enabled(view, *source));
        enabled.map(move |(_, name, refusal)| (key, name.clone(), refusal))
    });
    let texts = refused
        .chain(unusable)
        .map(|(key, name, refusal)| ((key, name.clone()), format!("{name} is not served: {refusal}")));
    let mut refusals: BTreeMap<_, _> = texts.collect();
    if !routes.is_empty() && !has_proxy(view) {
        let text = "its routes are not served: no live node has the service network";
        refusals.extend(routes.iter().map(|it| ((it.service, String::new()), text.to_string())));
    }
    refusals
}

pub(crate) fn has_proxy(view: &View) -> bool {
    live_headers(view).any(|(_, header)| header.ingress.is_some())
}

/// A service that publishes port 80 or 443 on hosts.
pub(crate) struct Rival<'a> {
    pub(crate) service: &'a ServiceKey,
    pub(crate) port: u16,
    /// True if it had the port before the first route, and so keeps it on all nodes.
    pub(crate) is_older: bool,
}

impl core::fmt::Display for Rival<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let place = if self.is_older { "on any host" } else { "on its hosts" };
        write!(f, "publishes port {}, so routes do not get it {place}; remove it from 'ports'", self.port)
    }
}

pub(crate) fn list_rivals(view: &View) -> Vec<Rival<'_>> {
    let mut rivals = Vec::new();
    for (service, current) in view.services() {
        let spec = &current.service.spec;
        for port in spec.ports.iter().filter(|port| spec.host_ips.exclusive(&port.name).is_none()) {
            let is_same =
                |it: &dunlin_gossip::model::Port| (it.protocol, Some(it.number)) == (port.protocol, port.published);
            let Some(taken) = [HTTP, HTTPS].into_iter().find(is_same) else { continue };
            let is_older = spec.each_cluster_port().any(|(own, cluster, _)| own == taken && cluster.rank == 0);
            rivals.push(Rival { service, port: taken.number, is_older });
        }
    }
    rivals
}

/// Checks the routes of a deploy that turns `view` into `after`, and returns its warnings.
pub(crate) fn check_deploy(view: &View, after: &View, stack: &StackName) -> Result<Vec<String>, RouteRejection> {
    let before = resolve(view);
    let routes = resolve(after);
    let own: Vec<_> = routes.iter().filter(|it| it.service.stack == *stack).collect();
    let names: BTreeSet<&HostName> = own.iter().map(|it| &it.route.host).collect();
    let mut owners = before.iter().filter(|it| it.has_requests() && it.service.stack != *stack);
    if let Some(owner) = owners.find(|it| own.iter().any(|new| are_in_conflict(after, it, new))) {
        return Err(RouteRejection::NameTaken { name: owner.route.name(), owner: owner.service.clone() });
    }
    // A deploy that removes a shared middleware refuses the routes of other stacks.
    let known = list_refusals(view, &before);
    let refusals =
        list_refusals(after, &routes).into_iter().filter(|(id, _)| id.0.stack == *stack || !known.contains_key(id));
    let mut warnings: Vec<String> = refusals.map(|((key, _), text)| format!("{key}: {text}")).collect();
    warnings.extend(super::bypasses::warn(view, after, stack, &routes));

    let mut earlier: BTreeSet<_> =
        before.iter().filter(|it| it.service.stack == *stack).map(|it| &it.route.host).collect();
    for (name, _) in list_missing_consents(view, &before, stack) {
        earlier.retain(|it| **it != name);
    }
    let shared = routes.iter().filter(|it| it.has_requests() && it.service.stack != *stack);
    let shared = shared.filter(|it| names.contains(&it.route.host) && !earlier.contains(&it.route.host));
    warnings.extend(BTreeSet::from_iter(shared.map(|it| {
        let key = it.service;
        format!("{} is a route of {key}; stacks with one name share its cookies, but no guards", it.route.name())
    })));

    if !routes.is_empty() {
        let rivals = list_rivals(after).into_iter().filter(|rival| !names.is_empty() || rival.service.stack == *stack);
        warnings.extend(rivals.map(|rival| format!("{} {rival}", rival.service)));
    }
    let dormant = |view| -> BTreeSet<String> {
        let of_stack = declared(view).filter(|(key, it)| key.stack == *stack && !is_enabled(view, it.source));
        of_stack.map(|(_, it)| it.route.host.to_string()).collect()
    };
    let new: Vec<String> = dormant(after).difference(&dormant(view)).cloned().collect();
    if !new.is_empty() && list_rivals(after).is_empty() {
        warnings.push(format!("labels name {}; to let dunlin serve that: dunlin route labels on", listed(new)));
    }
    Ok(warnings)
}

/// Refuses a rollback that causes a conflict with another stack's route. One that exists already does not count.
pub(crate) fn check_rollback(
    view: &View,
    stack: &StackName,
    earlier: impl IntoIterator<Item = (ServiceKey, Service)>,
) -> Result<(), Rejection> {
    let before = resolve(view);
    if before.is_empty() {
        return Ok(());
    }
    let mut after = view.clone();
    for (key, service) in earlier {
        after.suppose(&key, Some(service));
    }
    let routes = resolve(&after);
    for owner in before.iter().filter(|it| it.has_requests() && it.service.stack != *stack) {
        let mut rivals = routes.iter().filter(|it| it.service.stack == *stack && are_in_conflict(&after, owner, it));
        let is_new = rivals.any(|new| {
            !before
                .iter()
                .any(|old| old.service == new.service && old.source == new.source && are_in_conflict(view, owner, old))
        });
        if is_new {
            return Err(RouteRejection::NameTaken { name: owner.route.name(), owner: owner.service.clone() }.into());
        }
    }
    Ok(())
}

/// The route from the page's name to the API's port. With it, the proxy also answers that name's ACME challenges.
pub(crate) fn redirect_to_page(view: &View) -> Option<Route> {
    let name = view.http().page_name()?;
    let target = format!("https://{name}:{}", view.http().open_access()?.port);
    let item = serde_json::json!({"host": name.as_str(), "redirect": target});
    Some(dunlin_routes::native::read(&item).ok()?.pop()?.route)
}
