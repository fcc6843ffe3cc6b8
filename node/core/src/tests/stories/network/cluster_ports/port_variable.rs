//! `PORT` stays off once a deploy has turned it off.

use super::*;
use crate::port_variable::{choose, is_off};

fn with_choice(mut service: Service, is_on: bool) -> Service {
    choose(&mut service.spec, is_on);
    service
}

fn has_port_variables(run: &StartSpec) -> bool {
    run.environment.keys().any(|name| name.starts_with("PORT"))
}

#[test]
fn port_variables_stay_off_until_a_file_turns_them_on() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, with_choice(web(1), false), 1);
    assert!(!has_port_variables(runs(&cluster)[0]));

    let revision = view(&cluster).services()[&key("web")].revision;
    deploy_and_wait(&mut cluster, web(1), 1);
    assert_eq!(view(&cluster).services()[&key("web")].revision, revision);

    written(&cluster.deploy(0, &[("web", with_choice(web(1), true))]));
    cluster.until("PORT is back", 60, |cluster| runs(cluster).into_iter().any(has_port_variables));
}

#[test]
fn new_service_has_no_port_variables_only_if_no_container_of_its_stack_has() {
    for is_other_on in [false, true] {
        let mut cluster = cluster_opening(1, 1);
        let other = with_choice(containers(1), is_other_on);
        written(&cluster.deploy(0, &[("web", with_choice(web(1), false)), ("other", other)]));
        written(&cluster.deploy(0, &[("web", web(1)), ("other", containers(1)), ("new", containers(1))]));
        assert_eq!(is_off(&view(&cluster).services()[&key("new")].service.spec), !is_other_on);
    }
}
