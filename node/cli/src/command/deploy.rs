//! `dunlin deploy`: reads a Compose project, builds and pushes its images, and sends it to the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_api::{
    DeployBody, DeployStack, InspectService, ListLocations, ListUnnamedVolumes, LocationRow, WrittenBody,
    default_timeout_ms,
};
use dunlin_compose::Project;
use dunlin_core::contract::{Ack, DeployOptions};
use dunlin_gossip::model::{ServiceName, StackName, VolumeName};
use serde::Serialize;

use super::pulls::{self, Marks};
use super::wait::{Deadline, StackWait};
use super::{CommandResult, build, image, local_paths, locations, project, rollback, secret, volume, write};
use crate::args::{BuildFlags, Deploy, StackSource};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;

/// The document of `deploy --json`.
#[derive(Serialize)]
struct Deployed<'a> {
    #[serde(flatten)]
    written: &'a WrittenBody,
    locations: &'a [LocationRow],
}

pub(super) fn run(client: &Client, args: &Deploy) -> CommandResult {
    let (stack, mut project) = read_project(&args.source)?;
    let marks = Marks::find(client, &stack)?;
    let pulled = marks.apply(&mut project);
    let reused_builds = provide_inputs(client, &stack, &mut project, args.builds)?;
    let mut deadline = Deadline::of_flag(&args.durability);
    let stack_wait = args.wait.then(|| StackWait::new(&stack, &project));
    let mut body = build_body(stack.clone(), project, &args.source, client, Some(client))?;
    body.waves = body.waves.filter(|_| !args.activate);
    body.reused_builds = reused_builds;
    body.required_pulls.extend(pulled.iter().cloned());
    body.ack = write::ack(&args.durability)?;
    body.timeout_ms = write::timeout_ms(&args.durability);
    let within = write::timeout(&args.durability);
    let earlier = client.get(ListLocations { stack: Some(stack.clone()) }).unwrap_or_default();
    let written = client.send(DeployStack, &body, within)?;
    marks.clear(pulled.iter());
    if !args.json {
        write::print_result(&written, &format!("stack {stack} accepted"), false)?;
    }
    let waited = stack_wait.map_or(Ok(()), |stack_wait| stack_wait.wait(client, &written, &mut deadline));
    if args.wait {
        rollback::print_advice(client, &stack, &written, waited.is_err());
    }
    if args.wait && waited.is_ok() {
        print_late_notes(client, &stack, &written);
    }
    if args.json {
        let locations = &locations::fetch_placed(client, &stack, written.hlc);
        render::json(&Deployed { written: &written, locations })?;
    } else if waited.is_ok() {
        let placed = locations::fetch_placed(client, &stack, written.hlc);
        locations::print_table(&placed)?;
        locations::warn_of_unseen_nat(&placed, &earlier);
        if !args.wait {
            eprintln!("watch it with: dunlin ps {stack}");
        }
    }
    waited.map(|()| write::code(&written))
}

/// Makes sure that the cluster has the secrets and the images of a project's services. Returns the services that got an
/// earlier build.
pub(super) fn provide_inputs(
    client: &Client,
    stack: &str,
    project: &mut Project,
    flags: BuildFlags,
) -> Result<BTreeSet<ServiceName>, Failure> {
    secret::require_values(client, project)?;
    retain_new_unquoted(client, stack, project);
    print_warnings(project);
    let reused_builds = build::build_images(client, stack, project, flags)?;
    image::push_local_images(client, stack, project)?;
    Ok(reused_builds)
}

/// Prints the notes on the `VOLUME` paths of images that the nodes did not have at the time of the deploy.
fn print_late_notes(client: &Client, stack: &str, written: &WrittenBody) {
    if written.unknown_images.is_empty() {
        return;
    }
    // The deploy has succeeded, so a failure to get the notes is no error.
    let rows = client.get(ListUnnamedVolumes { stack: stack.to_string() }).unwrap_or_default();
    let notes = rows.iter().filter(|row| written.unknown_images.contains(&row.service)).flat_map(|row| &row.notes);
    for note in notes.filter(|note| !written.notes.contains(note)) {
        eprintln!("note: {note}");
    }
}

/// Reads the Compose files of a deploy or a plan. Returns the stack's name and the project.
pub(super) fn read_project(source: &StackSource) -> Result<(String, Project), Failure> {
    let (stack, mut project) = project::read(&source.file, &source.project, source.stack.as_ref(), &source.profile)?;
    pulls::apply_flag(&mut project, source.pull);
    Ok((stack, project))
}

/// Drops the warnings about unquoted values that their services run with already.
pub(super) fn retain_new_unquoted(client: &Client, stack: &str, project: &mut Project) {
    let mut deployed = BTreeMap::new();
    project.unquoted.retain(|variable| {
        let Some(service) = project.services.get(&variable.service) else { return false };
        let document = deployed.entry(variable.service.clone()).or_insert_with(|| {
            let request = InspectService { service: Some(format!("{stack}/{}", variable.service)), revision: None };
            client.get(request).map(|found| found.compose).unwrap_or_default()
        });
        let old = &document["services"][variable.service.as_str()]["environment"][&variable.name];
        old.as_str() != service.spec.environment.get(&variable.name).map(String::as_str)
    });
}

/// Prints the project's warnings that are not printed yet.
pub(super) fn print_warnings(project: &mut Project) {
    project.warnings.extend(project.unquoted.drain(..).next().map(|first| first.warning));
    project.warnings.drain(..).for_each(|warning| eprintln!("warning: {warning}"));
}

/// Prints the project's warnings, reads the paths that it mounts, and builds the request of a deploy or a plan.
/// Large read-only paths are pushed to `push_to`; a plan passes none.
pub(super) fn build_body(
    stack: String,
    mut project: Project,
    source: &StackSource,
    client: &Client,
    push_to: Option<&Client>,
) -> Result<DeployBody, Failure> {
    print_warnings(&mut project);
    let folder = project.folder.as_ref().and_then(|folder| Path::new(folder).join(".").canonicalize().ok());
    let mut folder = folder.map(|folder| folder.display().to_string());
    if client.transport().remote_address().is_some() {
        local_paths::warn_of_unsent(&project);
        // The agent records the folder as its own, where the same path may hold another project.
        folder = folder.map(|folder| format!("{}:{folder}", dunlin_host::name()));
    }
    let switch_data = source.switch_data.iter().map(|name| volume::parse_name(name)).collect();
    // The agent refuses an invalid name of a stack.
    let protect = StackName::new(&stack)
        .map(|stack| project.protect.iter().map(|(name, level)| (VolumeName::resolve(name, &stack), *level)).collect())
        .unwrap_or_default();
    Ok(DeployBody {
        stack,
        paths: local_paths::read(&project, push_to)?,
        options: DeployOptions {
            declared_files: local_paths::list_declared(&project),
            folder,
            replace: source.replace,
            keep_replicas: project.without_count,
            switch_data,
            protect,
            ..DeployOptions::default()
        },
        required_pulls: pulls::list_required(&project.services, source.pull),
        services: project.services,
        waves: project.waves,
        policies: project.policies,
        pulls: project.pulls,
        reused_builds: BTreeSet::new(),
        externals: project.externals.into_values().collect(),
        ack: Ack::Default,
        timeout_ms: default_timeout_ms(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::args::Durability;
    use crate::command::tests::agent;

    #[test]
    fn levels_of_the_file_are_sent_under_the_names_of_the_volumes() {
        let text = "services: {db: {image: i, volumes: ['data:/db']}}\nvolumes: {data: {x-dunlin: {protect: off}}}";
        let source = dunlin_compose::Source { file: "compose.yaml", text };
        let project = dunlin_compose::parse(source, &|_| None, &|_| Ok(None)).expect("a valid file");
        let client = crate::client::local(Path::new("/nonexistent"));
        let body = build_body("shop".to_owned(), project, &StackSource::default(), &client, None).expect("a body");
        assert_eq!(json!(body.options.protect), json!({"shop_data": "off"}));
    }

    #[test]
    fn unchanged_deploy_waits_for_monitor_period() {
        let dir = std::env::temp_dir().join(format!("dunlin-again-{}", std::process::id()));
        let mut polls = 0;
        let mut seen = BTreeSet::new();
        let _requests = agent(&dir, move |request| {
            // Simulate agent restarts: each distinct GET fails once.
            if request.starts_with("GET") && seen.insert(request.to_owned()) {
                return None;
            }
            let document = if request.starts_with("POST") {
                json!({"hlc": 7, "durable_on": ["n1"], "wanted": 1, "warnings": []})
            } else if request.contains("services") {
                json!([{"service": "s/web", "kind": "service"}])
            } else if request.contains("rollouts") {
                polls += 1;
                // All replicas are ready, until one crashes.
                let state = if polls < 3 { "done" } else { "rolled-back" };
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
            source: StackSource { file: vec![file], stack: Some("s".to_owned()), ..StackSource::default() },
            builds: BuildFlags::default(),
            wait: true,
            activate: false,
            durability: Durability::default(),
            json: false,
        };
        let failure = run(&crate::client::local(&dir), &args).expect_err("it went back");
        assert!(failure.message().starts_with("s/web rolled-back"), "{}", failure.message());
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }
}
