//! Legacy Compose keys, `platform`, `endpoint_mode` and `expose`.

use super::*;

#[test]
fn legacy_keys_equal_their_deploy_counterparts() {
    let old = "scale: 2\ncpus: 0.5\nmem_limit: 1g\npids_limit: 50\nmem_reservation: 64m";
    let new =
        "deploy: {replicas: 2, resources: {limits: {cpus: 0.5, memory: 1g, pids: 50}, reservations: {memory: 64m}}}";
    assert_eq!(image(old), image(new));
    assert_eq!(image(&format!("{old}\n{new}")), image(new), "both keys are allowed if they agree");
    assert_eq!(
        image("cpus: 0\nmem_limit: 0\nmem_reservation: 0\npids_limit: -1"),
        image(""),
        "0 and -1 mean unlimited"
    );
    check(&[
        (
            "scale: 2\ndeploy: {replicas: 3}",
            &["4:12: services.s.scale: this conflicts with services.s.deploy.replicas at 5:24"],
        ),
        ("mem_limit: 1m", &["4:16: services.s.mem_limit: the memory limit is below Docker's minimum"]),
        (
            "mem_limit: 1g\nmem_reservation: 2g",
            &["5:22: services.s.mem_reservation: the reservation exceeds the limit"],
        ),
    ]);
}

#[test]
fn platform_becomes_architecture_constraint() {
    for platform in ["linux/arm64", "linux/arm64/v8", "linux/aarch64"] {
        let spec = image(&format!("platform: {platform}")).spec;
        let constraints: Vec<String> = spec.constraints.iter().map(ToString::to_string).collect();
        assert_eq!(constraints, ["node.platform.arch==arm64"], "{platform}");
    }
    check(&[(
        "platform: linux/arm64\ndeploy: {placement: {constraints: [node.platform.arch == amd64]}}",
        &["4:15: services.s.platform: no node can meet these constraints together"],
    )]);
}

#[test]
fn unknown_endpoint_mode_is_refused() {
    check(&[(
        "deploy: {endpoint_mode: x}",
        &["4:29: services.s.deploy.endpoint_mode: \"x\" is not a valid endpoint mode"],
    )]);
}

#[test]
fn expose_that_is_not_a_list_is_refused() {
    check(&[("expose: 80", &["4:13: services.s.expose: expected a list"])]);
}
