//! Tests an image whose inner server reads `PORT`, behind another server on the published port.

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::wait::until;

use super::Fixture;

const STACK: &str = r#"
services:
  app:
    image: ${IMAGE}
    command: [/bin/sh, -c, "httpd -p 7575; httpd -p $${PORT:-3000} && echo serves $${PORT:-3000}; exec sleep 600"]
    stop_signal: SIGKILL
    ports: [{target: 7575}]
"#;

#[test]
fn log_with_a_taken_address_names_the_key_that_turns_port_off() {
    let test = "log_with_a_taken_address_names_the_key_that_turns_port_off";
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
    wait_for_log("add `x-dunlin: {port_variable: false}`");
    deploy(&format!("{compose}x-dunlin: {{port_variable: false}}\n"));
    wait_for_log("serves 3000");
}
