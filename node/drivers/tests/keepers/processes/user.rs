//! Tests processes that run as a different user than their agent.

use nix::unistd::{Uid, User};

use super::*;

/// Prints its user, groups and home directory, then writes to a new file and to /dev/stdout.
const REPORT_SCRIPT: &str = "trap 'exit 0' TERM; echo $(id -u) $(id -g) $(id -G) $HOME
touch here && echo written > /dev/stdout; while :; do sleep 0.01; done";

fn spec_as_user(attempt: u32, user: &str) -> StartSpec {
    let mut spec = spec(attempt, REPORT_SCRIPT);
    let Workload::Exec(exec) = &mut spec.workload else { panic!("no process") };
    exec.user = Some(user.to_owned());
    spec
}

pub(super) async fn process_runs_as_its_user() {
    if !Uid::effective().is_root() {
        dunlin_test_host::skip_test("process_runs_as_its_user", "only root can switch users");
        return;
    }
    let mut host = Host::new().await;
    let nobody = User::from_name("nobody").unwrap().expect("every host has nobody");
    let uid = nobody.uid;
    let gid = nobody.gid;
    let home = nobody.dir.display();
    let cases = [("nobody", format!("{uid} {gid} {gid} {home}")), ("4711:4712", "4711 4712 4712 /".to_owned())];
    for (attempt, (user, expected)) in (1..).zip(cases) {
        host.drivers.command(DriverCommand::Start(Box::new(spec_as_user(attempt, user))));
        assert_eq!(host.event().await, DriverEvent::Started { alloc: alloc(), attempt, instance: None });
        host.wait_for_log(&format!("{expected}\nwritten\n")).await;
        let uid = expected.split(' ').next().unwrap();
        let check = format!("test $(id -u) = {uid} && test -O here");
        assert_eq!(host.probe(7, &check, TIMEOUT).await, ProbeOutcome::Passed, "checks run as the same user");
        host.stop("SIGTERM", TIMEOUT);
        assert_eq!(host.exit(attempt).await, Exit::Signal(15));
        // The next attempt creates the file as its own user.
        std::fs::remove_file(host.dir.join(format!("allocs/{}/work/here", alloc()))).unwrap();
    }
    host.drivers.command(DriverCommand::Start(Box::new(spec_as_user(3, "no-such-user"))));
    match host.event().await {
        DriverEvent::StartFailed { failure: StartFailure::Other(output), .. } => {
            assert!(output.contains("there is no user no-such-user on this node"), "{output}");
        }
        other => panic!("{other:?}"),
    }
}
