//! The forecasts that run in the agent's loop place a bounded number of replicas.

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Service, ServiceKey, ServiceName};

use super::*;
use crate::forecast::{deploy_warnings, plan};
use crate::projection::budget::{has_few_waiting, needs_own_forecast, select_open};
use crate::view::View;

const NODES: usize = 200;

/// A large cluster whose nodes can run nothing, and in which another stack has this many replicas.
fn view_with_waiting(replicas: u32) -> View {
    let mut view = View::new(id(0));
    for n in 1..NODES {
        view.set_member(id(n), MemberState::Alive);
    }
    view.suppose(&ServiceKey::parse("other/web").expect("a service"), Some(service(replicas)));
    view
}

fn project(replicas: u32) -> BTreeMap<ServiceName, Service> {
    [(key("web").service, service(replicas))].into()
}

#[test]
fn deploy_places_waiting_replicas_of_other_stacks_only_if_they_are_few() {
    let count_open = |waiting| {
        let mut view = view_with_waiting(waiting);
        view.suppose(&key("web"), Some(service(2)));
        select_open(&view, &stack(), [].into_iter()).map(|open| open.len())
    };
    assert_eq!(count_open(10), Some(12));
    assert_eq!(count_open(10_000), Some(2));
}

#[test]
fn move_of_data_ignores_waiting_replicas_only_if_they_are_many() {
    assert!(has_few_waiting(&view_with_waiting(10)));
    assert!(!has_few_waiting(&view_with_waiting(10_000)));
}

#[test]
fn small_deploy_has_the_warnings_of_its_plan() {
    let view = view_with_waiting(1_000);
    let planned = plan(&view, &[], &stack(), &project(3), &BTreeMap::new()).expect("a plan");
    assert_eq!(deploy_warnings(&view, &[], &stack(), &project(3), &BTreeMap::new()), Ok(planned.warnings));
    assert!(!needs_own_forecast(NODES, &project(3)));
}

#[test]
fn large_deploy_leaves_its_placement_to_the_caller() {
    let view = view_with_waiting(0);
    let is_about_room = |warning: &String| warning.contains("have no node now");
    let warnings = deploy_warnings(&view, &[], &stack(), &project(5_000), &BTreeMap::new()).expect("no refusal");
    assert!(!warnings.iter().any(is_about_room));
    assert!(needs_own_forecast(NODES, &project(5_000)));

    let planned = plan(&view, &[], &stack(), &project(5_000), &BTreeMap::new()).expect("a plan");
    assert!(planned.warnings.iter().any(is_about_room));
}
