//! `dunlin deploy`: a Compose file to a stack, and with `--wait` until every replica is ready and every job complete.

use std::path::Path;
use std::time::Instant;

use dunlin_agent::api::types::{DeployBody, WrittenBody};
use dunlin_compose::Project;
use dunlin_core::contract::DeployOptions;

use super::awaited::Awaited;
use super::{Done, local_paths, project, secret, write};
use crate::args::Deploy;
use crate::client::Client;

pub(super) fn run(client: &Client, args: &Deploy) -> Done {
    let started = Instant::now();
    let (stack, project) = project::read(&args.file, &args.project, args.stack.as_ref(), &args.profile)?;
    secret::require_values(&project)?;
    for warning in &project.warnings {
        eprintln!("warning: {warning}");
    }
    let awaited = args.wait.then(|| Awaited::new(&stack, &project));
    let body = DeployBody {
        stack: stack.clone(),
        paths: local_paths::read(&project)?,
        options: options(&project, args.replace),
        services: project.services,
        waves: project.waves.filter(|_| !args.activate),
        policies: project.policies,
        pulls: project.pulls,
        ack: write::ack(&args.durability)?,
        timeout_ms: write::timeout_ms(&args.durability),
    };
    let within = write::timeout(&args.durability);
    let written: WrittenBody = client.post("deploy", &body, within)?;
    let code = write::report(&written, &format!("stack {stack} accepted"), args.json)?;
    if let Some(awaited) = awaited {
        awaited.wait(client, &written, started, within)?;
    } else if !args.json {
        eprintln!("watch it with: dunlin ps {stack}");
    }
    Ok(code)
}

/// How the deploy of a project, or its plan, treats the stack that it replaces.
pub(super) fn options(project: &Project, replace: bool) -> DeployOptions {
    let folder = project.folder.as_ref().and_then(|folder| Path::new(folder).join(".").canonicalize().ok());
    let folder = folder.map(|folder| folder.display().to_string());
    DeployOptions { folder, replace, keep_replicas: project.uncounted.clone() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;
    use crate::args::{Durability, ProjectOptions};
    use crate::command::tests::agent;

    #[test]
    fn the_same_deploy_again_waits_for_what_may_still_fail() {
        let dir = std::env::temp_dir().join(format!("dunlin-again-{}", std::process::id()));
        let (mut looks, mut heard) = (0, BTreeSet::new());
        let _asked = agent(&dir, move |asked| {
            // The agent is started anew meanwhile: whatever is read, once nobody answers.
            if asked.starts_with("GET") && heard.insert(asked.to_owned()) {
                return None;
            }
            let document = if asked.starts_with("POST") {
                json!({"hlc": 7, "durable_on": ["n1"], "wanted": 1, "warnings": []})
            } else if asked.contains("services") {
                json!([{"service": "s/web", "kind": "service"}])
            } else if asked.contains("rollouts") {
                looks += 1;
                // All replicas are ready, until one crashes.
                let state = if looks < 3 { "done" } else { "rolled-back" };
                json!([{"service": "s/web", "state": state, "asked": "2", "from": "1", "updated": 1, "replicas": 1}])
            } else {
                json!([])
            };
            Some(document.to_string())
        });
        let file = dir.join("compose.yaml");
        let update = "{failure_action: rollback, monitor: 60s}";
        let text = format!("services: {{web: {{image: i, deploy: {{update_config: {update}}}}}}}");
        std::fs::write(&file, text).expect("a file");
        let args = Deploy {
            file: vec![file],
            project: ProjectOptions::default(),
            stack: Some("s".to_owned()),
            profile: Vec::new(),
            wait: true,
            activate: false,
            replace: false,
            durability: Durability { ack: None, timeout: 60 },
            json: false,
        };
        let failure = run(&Client::new(&dir), &args).expect_err("it went back");
        assert!(failure.what().starts_with("s/web rolled-back"), "{}", failure.what());
        std::fs::remove_dir_all(&dir).expect("it was made");
    }
}
