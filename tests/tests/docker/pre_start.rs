//! Tests the steps of `pre_start` on a volume, and that volume at another target.

use dunlin_tests::cluster::text;

use super::Fixture;

const STACK: &str = r#"
name: shop
services:
  app:
    image: ${IMAGE}
    command: [/bin/sh, -c, "echo app >> ${DATA}/log; exec sleep 600"]
    stop_signal: SIGKILL
    volumes: ["data:${DATA}"]
    pre_start:
      - command: [/bin/sh, -c, "echo first >> ${DATA}/log"]
      - command: [/bin/sh, -c, "echo second >> ${DATA}/log; echo the last step; exit ${CODE}"]
volumes:
  data: {name: "${VOLUME}"}
"#;

#[test]
fn steps_run_before_the_service_and_again_with_the_volume_at_another_target() {
    let test = "steps_run_before_the_service_and_again_with_the_volume_at_another_target";
    let Some(fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let node = &fixture.cluster.nodes[0];
    let volume = format!("dunlin-test-steps-{}", std::process::id());
    let project = tempfile::tempdir().expect("a folder");
    std::fs::write(project.path().join("compose.yaml"), STACK).expect("a file");
    let run = |target: &str, code: &str, args: &[&str]| {
        let variables = [("IMAGE", &*fixture.image.name), ("VOLUME", &volume), ("DATA", target), ("CODE", code)];
        let output = node.dunlin(args).envs(variables).current_dir(project.path()).output().expect("dunlin starts");
        (output.status.success(), text(&output.stderr))
    };
    let read = |path: &str| text(&node.run(&["exec", "-T", "shop/app", "--", "cat", path]).stdout).replace('\n', " ");

    let (is_ready, said) = run("/data", "3", &["deploy", "--wait"]);
    assert!(!is_ready && said.contains("shop/app-pre-start-2 has failed"), "{said}");
    assert!(said.contains("the last step"), "{said}");
    for _ in 0..2 {
        let (is_ready, said) = run("/data", "0", &["deploy", "--wait"]);
        assert!(is_ready, "{said}");
        assert_eq!(read("/data/log"), "first second second app ");
    }

    let (is_ready, said) = run("/srv", "0", &["deploy"]);
    assert!(!is_ready && said.contains("in /srv, and no longer in /data"), "{said}");
    let (is_ready, said) = run("/srv", "0", &["compose", "up", "--wait", "--no-deps", "app", "--switch-data", &volume]);
    assert!(is_ready, "{said}");
    assert!(!said.contains("no longer used") && !said.contains("not in the file"), "{said}");
    assert_eq!(read("/srv/log"), "first second second app first second app ");

    let (is_removed, said) = run("/srv", "0", &["compose", "down", "--volumes"]);
    assert!(is_removed && said.contains("removed stack shop"), "{said}");
}
