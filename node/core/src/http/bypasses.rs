//! Finds the ways around a guard that a deploy leaves open. Each may be intended, so it is only a warning.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{ServiceSpec, StackName};
use dunlin_routes::{Declared, Route, Source};

use super::routes::ClusterRoute;
use crate::view::View;

/// The warnings for the services of a stack that differ between `view` and `after`. `routes` are those of `after`.
pub(super) fn warn(view: &View, after: &View, stack: &StackName, routes: &[ClusterRoute<'_>]) -> BTreeSet<String> {
    let mut by_service: BTreeMap<_, Vec<&ClusterRoute<'_>>> = BTreeMap::new();
    for joined in routes.iter().filter(|it| it.service.stack == *stack && it.refusal.is_none()) {
        by_service.entry(joined.service).or_default().push(joined);
    }
    let mut warnings = BTreeSet::new();
    for (key, routes) in by_service {
        let Some(spec) = after.services().get(key).map(|current| &current.service.spec) else { continue };
        let is_unchanged = view.http().declared.get(key) == after.http().declared.get(key)
            && view.services().get(key).is_some_and(|current| current.service.spec.ports == spec.ports);
        if !is_unchanged {
            warnings.extend(list_bypasses(spec, &routes).into_iter().map(|text| format!("{key}: {text}")));
        }
    }
    warnings
}

fn list_bypasses(spec: &ServiceSpec, routes: &[&ClusterRoute<'_>]) -> Vec<String> {
    let mut texts = Vec::new();
    let guarded: Vec<&Route> = routes.iter().map(|it| &it.route).filter(|route| route.has_guard()).collect();
    let native = routes.iter().filter(|it| it.source == Source::Dunlin).map(|it| &it.route);
    for open in native.filter(|route| !route.has_guard() && !route.is_redirect()) {
        if let Some(outer) =
            guarded.iter().find(|it| it.host == open.host && it.path != open.path && it.path.covers(&open.path))
        {
            texts.push(format!("{} is open to all; it does not inherit the guard of {}", open.name(), outer.name()));
        }
    }
    if guarded.is_empty()
        && !spec.http.is_empty()
        && Declared::read(&ServiceSpec { http: Vec::new(), ..spec.clone() }).has_guards()
    {
        texts.push("x-dunlin.http replaces its labels, so their middlewares do not guard it".into());
    }
    let targets: Vec<u16> = spec.ports.iter().filter_map(|port| port.target).collect();
    for port in spec.ports.iter().filter(|port| spec.host_ips.exclusive(&port.name).is_none()) {
        if let Some(published) = port.published
            && let Some(route) = guarded.iter().find(|route| route.choose_port(&targets) == port.target)
        {
            texts.push(format!("port {published} does not have the guard of {}; remove it from 'ports'", route.name()));
        }
    }
    texts
}
