//! Tests `x-dunlin.port_variable`.

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::wait::until;

use super::Fixture;

const STACK: &str = r#"
services:
  app:
    image: ${IMAGE}
    command: [/bin/sh, -c, "echo PORT is $${PORT:-unset}; exec sleep 600"]
    stop_signal: SIGKILL
    ports: [{target: 7575}]
"#;

#[test]
fn container_gets_port_only_if_its_file_asks_for_it() {
    let test = "container_gets_port_only_if_its_file_asks_for_it";
    let Some(fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let compose = STACK.replace("${IMAGE}", &fixture.image.name);
    let deploy = |compose: &str| {
        let deployed = fixture.cluster.deploy(0, compose, &["--wait"]);
        assert!(deployed.status.success(), "{deployed:?}");
    };
    let wait_for_log = |words: &str| {
        until(words, TIMEOUT, || {
            let logs = fixture.cluster.nodes[0].run(&["logs", "shop/app"]);
            let all = text(&logs.stdout) + &text(&logs.stderr);
            if all.contains(words) { Ok(()) } else { Err(all) }
        });
    };

    deploy(&compose);
    wait_for_log("PORT is unset");
    deploy(&format!("{compose}x-dunlin: {{port_variable: true}}\n"));
    wait_for_log("PORT is 7575");
}
