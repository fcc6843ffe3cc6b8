//! `dunlin restart`: restarts the replicas of services as a rollout.

pub(super) mod edits;

use dunlin_api::{RestartBody, RestartServices};

use super::wait::{Deadline, StackWait};
use super::{CommandResult, write};
use crate::args::Restart;
use crate::client::Client;
use crate::render;

pub(super) fn run(client: &Client, args: &Restart) -> CommandResult {
    if !args.keep_files {
        edits::refuse_edited(client, &args.services)?;
    }
    let mut deadline = Deadline::of_flag(&args.durability);
    let within = write::timeout(&args.durability);
    let body = RestartBody {
        recreate: false,
        services: args.services.clone(),
        ack: write::ack(&args.durability)?,
        timeout_ms: write::timeout_ms(&args.durability),
    };
    let restarted = client.send(RestartServices, &body, within)?;
    let services = &restarted.services;
    let written = &restarted.written;
    let code = if args.json {
        render::json(&restarted)?;
        write::code(written)
    } else {
        write::report(written, &format!("restart of {} accepted", services.join(", ")), false)?
    };
    if args.wait {
        for stack_wait in StackWait::for_restart(client, written.hlc, services)? {
            stack_wait.wait(client, written, &mut deadline)?;
        }
    } else if !args.json {
        eprintln!("watch it with: dunlin rollout status");
    }
    Ok(code)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::args::Durability;
    use crate::command::tests::agent;

    #[test]
    fn wait_covers_every_stack_and_fails_on_late_rollback() {
        let dir = std::env::temp_dir().join(format!("dunlin-restart-{}", std::process::id()));
        let mut polls = 0;
        let _requests = agent(&dir, move |request| {
            let document = if request.starts_with("POST") {
                // The write is so long after the replicas' start that they need no uptime.
                let hlc = 1_u64 << 40;
                json!({"services": ["a/web", "b/db"], "hlc": hlc, "durable_on": ["n1"], "wanted": 1, "warnings": []})
            } else if request.contains("services") {
                json!([{"service": "a/web", "kind": "service"}, {"service": "b/db", "kind": "service"}])
            } else if request.contains("rollouts") {
                polls += 1;
                // The service of the second stack is ready at first, then crashes.
                let state = if polls < 5 { "done" } else { "rolled-back" };
                let row = |service, state, monitor_ms| json!({"service": service, "state": state, "updated": 1, "replicas": 1, "monitor_ms": monitor_ms});
                json!([row("a/web", "done", 0), row("b/db", state, 60_000)])
            } else if request.contains("allocations") {
                let row = |service| json!({"service": service, "phase": "running", "ready": true});
                json!([row("a/web"), row("b/db")])
            } else {
                json!([])
            };
            Some(document.to_string())
        });
        let args = Restart {
            services: vec!["a".to_owned(), "db".to_owned()],
            wait: true,
            keep_files: false,
            durability: Durability::default(),
            json: false,
        };
        let failure = run(&crate::client::local(&dir), &args).expect_err("it went back");
        assert!(failure.message().starts_with("b/db rolled-back"), "{}", failure.message());
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }
}
