//! `dunlin restart`: replicas start anew, by the rules of their services' rollouts.

use std::time::Instant;

use dunlin_agent::api::types::{RestartBody, Restarted};

use super::awaited::Awaited;
use super::{Done, write};
use crate::args::Restart;
use crate::client::Client;
use crate::render;

pub(super) fn run(client: &Client, args: &Restart) -> Done {
    let (started, within) = (Instant::now(), write::timeout(&args.durability));
    let body = RestartBody {
        services: args.services.clone(),
        ack: write::ack(&args.durability)?,
        timeout_ms: write::timeout_ms(&args.durability),
    };
    let restarted: Restarted = client.post("restart", &body, within)?;
    let (services, written) = (&restarted.services, &restarted.written);
    let code = if args.json {
        render::json(&restarted)?;
        write::code(written)
    } else {
        write::report(written, &format!("restart of {} accepted", services.join(", ")), false)?
    };
    if args.wait {
        for awaited in Awaited::restarted(client, written.hlc, services)? {
            awaited.wait(client, written, started, within)?;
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
    fn a_restart_is_waited_for_in_every_stack_and_may_still_fail() {
        let dir = std::env::temp_dir().join(format!("dunlin-restart-{}", std::process::id()));
        let mut looks = 0;
        let _asked = agent(&dir, move |asked| {
            let document = if asked.starts_with("POST") {
                json!({"services": ["a/web", "b/db"], "hlc": 7, "durable_on": ["n1"], "wanted": 1, "warnings": []})
            } else if asked.contains("services") {
                json!([{"service": "a/web", "kind": "service"}, {"service": "b/db", "kind": "service"}])
            } else if asked.contains("rollouts") {
                looks += 1;
                // The second stack's is ready, until it crashes.
                let state = if looks < 5 { "done" } else { "rolled-back" };
                let row = |service, state, monitor_ms| json!({"service": service, "state": state, "updated": 1, "replicas": 1, "monitor_ms": monitor_ms});
                json!([row("a/web", "done", 0), row("b/db", state, 60_000)])
            } else {
                json!([])
            };
            Some(document.to_string())
        });
        let args = Restart {
            services: vec!["a".to_owned(), "db".to_owned()],
            wait: true,
            durability: Durability { ack: None, timeout: 60 },
            json: false,
        };
        let failure = run(&Client::new(&dir), &args).expect_err("it went back");
        assert!(failure.what().starts_with("b/db rolled-back"), "{}", failure.what());
        std::fs::remove_dir_all(&dir).expect("it was made");
    }
}
