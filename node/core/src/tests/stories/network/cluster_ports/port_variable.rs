//! The choice of `x-dunlin.port_variable`.

use super::*;
use crate::port_variable::choose;

fn without_variables(mut service: Service) -> Service {
    choose(&mut service.spec, false);
    service
}

fn has_port_variables(run: &StartSpec) -> bool {
    run.environment.keys().any(|name| name.starts_with("PORT"))
}

#[test]
fn port_variables_follow_the_last_deploy() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, without_variables(web(1)), 1);
    assert!(!has_port_variables(runs(&cluster)[0]));

    written(&cluster.deploy(0, &[("web", web(1))]));
    cluster.until("PORT is there", 60, |cluster| runs(cluster).into_iter().any(has_port_variables));
}

#[test]
fn service_without_ports_keeps_its_revision_if_its_choice_is_left_out() {
    let mut cluster = cluster_opening(1, 1);
    written(&cluster.deploy(0, &[("web", without_variables(containers(1)))]));
    let revision = view(&cluster).services()[&key("web")].revision;

    written(&cluster.deploy(0, &[("web", containers(1))]));
    assert_eq!(view(&cluster).services()[&key("web")].revision, revision);
}
