//! Tests jobs on real agents: jobs in a Compose file, services that depend on a job, `dunlin run`, and cron jobs.

use std::path::Path;
use std::time::Duration;

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::wait::until;
use serde_json::Value;

const JOBS: &str = "
services:
  sum:
    command: [sh, -c, 'echo slot $$DUNLIN_REPLICA']
    deploy: {mode: replicated-job, replicas: 3}
    x-dunlin: {job: {parallelism: 1}}
  each:
    command: [sh, -c, 'echo on $$DUNLIN_NODE']
    deploy: {mode: global-job}
";

const FAILING: &str = "
services:
  sum:
    command: [sh, -c, 'exit 3']
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
";

const MINUTELY: &str = "
services:
  tidy:
    command: [sh, -c, 'echo due $$DUNLIN_REPLICA']
    x-dunlin: {schedule: {cron: '* * * * *', timezone: Asia/Kolkata, overlap: forbid, history: 2}}
";

/// A job, a service that depends on its completion, and an independent service. Each appends its progress and the
/// version to the file `trace`. The job exits once the file `TRACE.VERSION` exists.
fn with_migration(trace: &Path, version: u32) -> String {
    let trace = trace.display();
    format!(
        "
services:
  free:
    command: [sh, -c, 'echo free {version} >> {trace}; exec sleep 100000']
    deploy: {{replicas: 3, update_config: {{order: start-first}}}}
  migrate:
    command:
      - sh
      - -c
      - |
        echo begin {version} >> {trace}
        until test -e {trace}.{version}; do sleep 0.1; done
        echo migrate {version} >> {trace}
  web:
    command: [sh, -c, 'echo web {version} >> {trace}; exec sleep 100000']
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{update_config: {{order: start-first}}}}
"
    )
}

fn row(cluster: &Cluster, n: usize, service: &str) -> Result<Value, String> {
    let rows = cluster.nodes[n].json(&["services"])?;
    let found = rows.as_array().and_then(|rows| rows.iter().find(|row| row["service"] == service).cloned());
    found.ok_or_else(|| rows.to_string())
}

fn deploy(cluster: &Cluster, name: &str, file: &str) -> std::process::Output {
    let path = cluster.nodes[0].dir.join(name);
    std::fs::write(&path, file).expect("a file");
    let path = path.display().to_string();
    cluster.nodes[0].run(&["deploy", "-f", &path, "--stack", "shop", "--wait"])
}

#[test]
fn compose_jobs_complete_and_deploy_waits_for_them() {
    let cluster = Cluster::start(2);
    let done = deploy(&cluster, "jobs.yaml", JOBS);
    assert!(done.status.success(), "{}", text(&done.stderr));
    for (service, kind, slots) in [("shop/sum", "job", 3), ("shop/each", "global-job", 2)] {
        until("both nodes to know", TIMEOUT, || {
            let found = row(&cluster, 1, service)?;
            let is_done = found["kind"] == kind && found["state"] == "complete" && found["succeeded"] == slots;
            if is_done { Ok(()) } else { Err(found.to_string()) }
        });
    }
    let logs = text(&cluster.nodes[1].run(&["logs", "shop/sum"]).stdout);
    for slot in 1..=3 {
        assert!(logs.contains(&format!("slot {slot}")), "{logs}");
    }
    let logs = text(&cluster.nodes[1].run(&["logs", "shop/each"]).stdout);
    for node in &cluster.nodes {
        assert!(logs.contains(&format!("shop/each.{0} | on {0}", node.name)), "{logs}");
    }
    let rows = cluster.nodes[0].json(&["ps", "shop/sum"]).expect("a listing");
    let codes: Vec<&Value> = rows.as_array().expect("rows").iter().map(|row| &row["exit_code"]).collect();
    assert_eq!(codes, [0, 0, 0]);
    let failed = deploy(&cluster, "failing.yaml", FAILING);
    let printed = text(&failed.stderr);
    assert!(failed.status.code() == Some(1) && printed.contains("shop/sum has failed"), "{printed}");
}

#[test]
fn dependent_service_keeps_old_version_until_job_completes() {
    let cluster = Cluster::start(2);
    let trace = cluster.nodes[0].dir.join("trace");
    let ready = || {
        let rows = cluster.ps(0)?;
        let web = rows.iter().find(|row| row["replica"] == "shop/web.1" && row["ready"] == true);
        web.map(|row| row["id"].clone()).ok_or_else(|| Value::from(rows.clone()).to_string())
    };
    let mut before = None;
    for version in 1..=2 {
        let done = cluster.deploy(0, &with_migration(&trace, version), &[]);
        let warned = text(&done.stderr);
        assert!(done.status.success(), "{warned}");
        let lines = || std::fs::read_to_string(&trace).unwrap_or_default();
        let count = |what: &str| lines().lines().filter(|line| *line == format!("{what} {version}")).count();
        // If `web` did not wait for the job, it would have started by the time the others have.
        until("all others to start", TIMEOUT, || {
            if count("begin") >= 1 && count("free") >= 3 { Ok(()) } else { Err(lines()) }
        });
        assert_eq!(count("web"), 0, "{}", lines());
        if before.is_some() {
            assert_eq!(ready().ok(), before, "the old version keeps running");
        }
        std::fs::write(format!("{}.{version}", trace.display()), "").expect("a file");
        until("it to start", TIMEOUT, || if count("web") >= 1 { Ok(()) } else { Err(lines()) });
        assert!(count("migrate") >= 1, "{}", lines());
        before = Some(until("it to be ready", TIMEOUT, || match ready() {
            Ok(id) if Some(&id) == before.as_ref() => Err("the old one is there".to_owned()),
            other => other,
        }));
    }
}

#[test]
fn run_returns_output_and_exit_code() {
    let cluster = Cluster::start(2);
    let here = &cluster.nodes[0];
    let there = &cluster.nodes[1];
    let both = here.run(&["run", "--", "sh", "-c", "echo to out; echo to err >&2; exit 7"]);
    assert_eq!(both.status.code(), Some(7), "{}", text(&both.stderr));
    let printed = text(&both.stdout);
    assert!(printed.contains("to out\n") && printed.contains("to err\n"), "{printed}");
    // Run on another node, with `--rm`: nothing is left afterwards.
    let args = ["run", "--rm", "--name", "far", "--node", &there.name, "-e", "WORD=$HOME", "--"];
    let far = here.run(&[&args[..], &["sh", "-c", "echo $DUNLIN_NODE $WORD"]].concat());
    assert!(far.status.success(), "{}", text(&far.stderr));
    assert_eq!(text(&far.stdout), format!("{} $HOME\n", there.name));
    until("it to be forgotten", TIMEOUT, || match row(&cluster, 1, "default/far") {
        Err(_) => Ok(()),
        Ok(found) => Err(found.to_string()),
    });
    // Large output is neither truncated nor duplicated.
    let much = here.run(&["run", "--rm", "--", "seq", "1", "20000"]);
    let expected: String = (1..=20_000).map(|n| format!("{n}\n")).collect();
    assert!(much.status.success() && text(&much.stdout) == expected, "{} bytes", much.stdout.len());
    let killed = here.run(&["run", "--", "sh", "-c", "kill -9 $$"]);
    assert_eq!(killed.status.code(), Some(137), "{}", text(&killed.stderr));
    let later = here.run(&["run", "-d", "--name", "later", "--", "true"]);
    assert_eq!((later.status.code(), text(&later.stdout).trim()), (Some(0), "default/later"));
    until("it to be complete", TIMEOUT, || {
        let found = row(&cluster, 1, "default/later")?;
        if found["state"] == "complete" { Ok(()) } else { Err(found.to_string()) }
    });
    let again = there.run(&["run", "-d", "--name", "later", "--", "true"]);
    let printed = text(&again.stderr);
    assert!(
        again.status.code() == Some(2) && printed.contains("there is a service default/later already"),
        "{printed}"
    );
    // The time limit passes before any node has tried the job, but it is not given up until all nodes have.
    let mistyped = here.run(&["run", "--name", "typo", "--max-time", "1ms", "--", "/no/such/program"]);
    let printed = text(&mistyped.stderr);
    assert!(
        mistyped.status.code() == Some(1) && printed.contains("within 1ms") && printed.contains("did not start"),
        "{printed}"
    );
    assert!(row(&cluster, 0, "default/typo").is_err(), "it is removed");
    let refused = here.run(&["run", "-it", "--", "sh"]);
    assert_eq!(refused.status.code(), Some(2), "{}", text(&refused.stderr));
    let removed = here.run(&["rm", "default/later"]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    assert_eq!(here.run(&["rm", "default/nothing"]).status.code(), Some(2));
}

#[test]
fn cron_job_runs_on_schedule() {
    let cluster = Cluster::start(2);
    let done = deploy(&cluster, "cron.yaml", MINUTELY);
    assert!(done.status.success(), "{}", text(&done.stderr));
    let known = row(&cluster, 0, "shop/tidy").expect("it is known at once");
    assert_eq!((known["kind"].as_str(), known["schedule"].as_str()), (Some("cron"), Some("* * * * * Asia/Kolkata")));
    let due = known["next_run_ms"].as_u64().expect("a time");
    assert_eq!(due % 60_000, 0);
    // The run is due within a minute.
    until("the run to be done", TIMEOUT + Duration::from_secs(60), || {
        let found = row(&cluster, 1, "shop/tidy")?;
        let is_done = found["runs"].as_array().is_some_and(|runs| runs.iter().any(|run| run["state"] == "succeeded"));
        if is_done { Ok(()) } else { Err(found.to_string()) }
    });
    let logs = text(&cluster.nodes[1].run(&["logs", "shop/tidy"]).stdout);
    assert!(logs.contains(&format!("due {}-1", due / 1_000)), "{logs}");
    let table = text(&cluster.nodes[0].run(&["services"]).stdout);
    assert!(table.contains("cron, ") && table.contains("next 20"), "{table}");
    let bad = MINUTELY.replace("* * * * *", "0 0 31 2 *");
    let refused = deploy(&cluster, "bad.yaml", &bad);
    let printed = text(&refused.stderr);
    let place = "bad.yaml:5:33: services.tidy.x-dunlin.schedule.cron: ";
    assert!(
        refused.status.code() == Some(2) && printed.contains(place) && printed.contains("never comes due"),
        "{printed}"
    );
}
