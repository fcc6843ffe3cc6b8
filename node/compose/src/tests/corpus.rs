//! Compares real projects with the model that `docker compose config` prints for each (the reference).
//!
//! Both sides become lists of facts, one per line. A key of the model that no fact covers fails the test.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dunlin_gossip::model::{ContainerOption, Image, Mount, MountSource, StackName, StartCondition, VolumeName};
use serde_json::{Value, json};

use super::*;
use crate::{Build, BuildContext, Dockerfile};

/// The project directory in which the reference model was generated.
const PROJECT: &str = "/project";
/// Keys of the model that dunlin's specification does not hold, or holds in another form that other tests check.
const NOT_COMPARED: [&str; 6] = ["container_name", "expose", "networks", "platform", "profiles", "pull_policy"];

type Facts = BTreeSet<String>;

/// The folders that hold a file of this name.
fn folders_with(name: &str) -> Option<Vec<PathBuf>> {
    let children = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let root = Path::new(&std::env::var_os("DUNLIN_DATA")?).join("compose");
    Some(children(root).flat_map(children).filter(|folder| folder.join(name).is_file()).collect())
}

/// The Compose files of a folder: its only one, or those that a name like `base+full` lists.
fn compose_files(folder: &Path) -> Vec<String> {
    let name = folder.file_name().and_then(|name| name.to_str()).expect("a name");
    if let Some(further) = name.strip_prefix("base") {
        return further.split('+').map(|part| format!("{PROJECT}/compose.{part}.yaml").replace("..", ".")).collect();
    }
    let names =
        fs::read_dir(folder).expect("a folder").flatten().filter_map(|entry| entry.file_name().into_string().ok());
    names
        .filter(|name| name.ends_with(".yaml") || name.ends_with(".yml"))
        .map(|name| format!("{PROJECT}/{name}"))
        .collect()
}

/// Reads a project as the reference did. `extra` holds files that the folder lacks.
fn read_project(folder: &Path, extra: &BTreeMap<String, String>) -> Result<Project, Vec<Diagnostic>> {
    let reader = |path: &str| {
        let on_disk = || fs::read_to_string(folder.join(Path::new(path).strip_prefix(PROJECT).ok()?)).ok();
        Ok::<_, String>(on_disk().or_else(|| extra.get(path).cloned()))
    };
    let text_of = |path: &str| reader(path).ok().flatten().unwrap_or_default();
    let given = [("HOME", "/root"), ("PWD", PROJECT), ("COMPOSE_PROFILES", "*"), ("COMPOSE_PROJECT_NAME", "proj")];
    let given = |key: &str| BTreeMap::from(given).get(key).map(ToString::to_string);
    let dotenv = crate::dotenv(&[Source { file: ".env", text: &text_of("/project/.env") }], &given)?.variables;
    let files = compose_files(folder);
    let source = Source { file: &files[0], text: &text_of(&files[0]) };
    let options = ParseOptions::default();
    parse_with(
        source,
        ParseOptions { overrides: &files[1..], ..options },
        &|key| given(key).or_else(|| dotenv.get(key).cloned()),
        &reader,
    )
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The text of a scalar in the model, with `$$` unescaped.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.replace("$$", "$"),
        other => other.to_string(),
    }
}

fn words(value: &Value) -> Vec<String> {
    items(value).map(text).collect()
}

/// A duration as Go prints it, in whole seconds: `1m30s`.
fn seconds(value: &Value, default: u64) -> u64 {
    let part = |part: &str| {
        let (number, unit) = part.split_at(part.len() - 1);
        number.parse::<u64>().expect("whole seconds") * BTreeMap::from([("h", 3_600), ("m", 60), ("s", 1)])[unit]
    };
    value.as_str().map_or(default, |text| text.split_inclusive(['h', 'm', 's']).map(part).sum())
}

/// The facts about a service in the reference model, where they differ from the defaults.
fn expected_facts(service: &Value, model: &Value) -> Facts {
    let mut facts = Facts::new();
    for (key, value) in
        members(service).filter(|(key, value)| !value.is_null() && !NOT_COMPARED.contains(&key.as_str()))
    {
        let each = |fact: &dyn Fn(&Value) -> String| items(value).map(fact).collect::<Vec<_>>();
        let found = match key.as_str() {
            "command" | "entrypoint" => vec![format!("{:?}", words(value))],
            "environment" => {
                let unset = members(value).filter(|(_, value)| value.is_null()).map(|(name, _)| name.clone());
                unset.chain(pairs(value)).collect()
            }
            "build" => expected_build(value),
            "labels" | "sysctls" => pairs(value),
            "ports" => each(&|port| {
                let published = Some(text(&port["published"])).filter(|published| published != "0").unwrap_or_default();
                let is_local = port["host_ip"] == "127.0.0.1";
                format!("{published}:{}/{} local={is_local}", port["target"], text(&port["protocol"]))
            }),
            "volumes" => each(&|mount| expected_mount(mount, model)),
            "configs" | "secrets" => each(&|file| {
                let folder = if key == "configs" { "/" } else { "/run/secrets" };
                Path::new(folder)
                    .join(text(file.get("target").unwrap_or_else(|| &file["source"])))
                    .display()
                    .to_string()
            }),
            "depends_on" => members(value).map(|(name, how)| format!("{name} {}", text(&how["condition"]))).collect(),
            "healthcheck" => Vec::from_iter(expected_check(value)),
            "logging" => pairs(&value["options"]).into_iter().chain(value.get("driver").map(text)).collect(),
            "ulimits" => {
                let part = |limit: &Value, key: &str| text(limit.get(key).unwrap_or(limit));
                members(value)
                    .map(|(name, limit)| format!("{name} {} {}", part(limit, "soft"), part(limit, "hard")))
                    .collect()
            }
            "extra_hosts" => each(&|host| text(host).replacen('=', ":", 1)),
            "security_opt" => each(&|option| text(option).replacen(':', "=", 1)),
            "stop_grace_period" => Vec::from_iter(Some(seconds(value, 0).to_string()).filter(|grace| grace != "10")),
            "deploy" | "restart" => Vec::new(),
            _ if value.is_array() => words(value),
            _ => vec![text(value)],
        };
        facts.extend(found.iter().filter(|fact| !fact.is_empty()).map(|fact| format!("{key}: {fact}")));
    }
    facts.extend(expected_deploy(service));
    facts
}

fn expected_build(build: &Value) -> Vec<String> {
    let facts = members(build).flat_map(|(key, value)| {
        let found = if value.is_string() { vec![text(value)] } else { [words(value), pairs(value)].concat() };
        found.into_iter().map(move |fact| format!("{key} {fact}"))
    });
    facts.collect()
}

fn actual_build(build: &Build) -> Vec<String> {
    let (BuildContext::Folder(context) | BuildContext::Address(context)) = &build.context else { panic!("{build:?}") };
    let dockerfile = match &build.dockerfile {
        Dockerfile::Default => "dockerfile Dockerfile".to_owned(),
        Dockerfile::Path(path) => format!("dockerfile {path}"),
        Dockerfile::Inline(text) => format!("dockerfile_inline {text}"),
    };
    let mut facts = vec![format!("context {context}"), dockerfile];
    facts.extend(build.target.iter().map(|target| format!("target {target}")));
    facts.extend(build.args.iter().map(|(name, value)| format!("args {name}={value}")));
    facts.extend(build.cache_from.iter().map(|cache| format!("cache_from {cache}")));
    facts
}

fn pairs(value: &Value) -> Vec<String> {
    members(value)
        .filter(|(_, value)| !value.is_null())
        .map(|(name, value)| format!("{name}={}", text(value)))
        .collect()
}

fn expected_mount(mount: &Value, model: &Value) -> String {
    let source = text(&mount["source"]);
    let source = if mount["type"] == "volume" { text(&model["volumes"][&source]["name"]) } else { source };
    let source = source.trim_end_matches('/');
    let target = text(&mount["target"]);
    format!("{} {source}:{} ro={}", text(&mount["type"]), target.trim_end_matches('/'), mount["read_only"] == true)
}

fn expected_check(check: &Value) -> Option<String> {
    let mut argv = words(&check["test"]);
    match argv.first().filter(|_| check["disable"] != true)?.as_str() {
        "CMD" => {
            argv.remove(0);
        }
        "CMD-SHELL" => {
            argv.splice(..1, ["/bin/sh".to_owned(), "-c".to_owned()]);
        }
        _ => return None,
    }
    let times = [seconds(&check["interval"], 30), seconds(&check["timeout"], 30), seconds(&check["start_period"], 0)];
    Some(format!("{argv:?} {times:?} {}", check["retries"].as_u64().unwrap_or(3)))
}

fn expected_deploy(service: &Value) -> Vec<String> {
    let deploy = &service["deploy"];
    let mut facts: Vec<String> = pairs(&deploy["labels"]).iter().map(|pair| format!("labels: {pair}")).collect();
    let count = if deploy["mode"] == "global" { None } else { Some(deploy["replicas"].as_u64().unwrap_or(1)) };
    facts.push(format!("replicas: {count:?}"));
    let limits = &deploy["resources"]["limits"];
    facts.extend(limits["cpus"].as_f64().map(|cpus| format!("cpu limit: {:.0}", cpus * 1_000.0)));
    facts.extend(limits.get("memory").map(|bytes| format!("memory limit: {}", text(bytes))));
    let reserved = deploy["resources"]["reservations"].get("memory").or_else(|| limits.get("memory"));
    facts.push(format!(
        "memory: {}",
        reserved.map_or_else(|| Resources::DEFAULT_REQUEST.memory_bytes.to_string(), text)
    ));
    let constraints = words(&deploy["placement"]["constraints"]).into_iter().filter(|text| !text.contains("node.role"));
    facts.extend(constraints.map(|constraint| format!("constraint: {}", constraint.replace(' ', ""))));
    // A file that names no policy gets dunlin's own default, which the reference page states.
    let restart = deploy["restart_policy"].get("condition").or_else(|| service.get("restart")).map(text);
    facts.extend(restart.map(|restart| match restart.split(':').next() {
        Some("no" | "none") => "restart: None".to_owned(),
        Some("on-failure") => "restart: OnFailure".to_owned(),
        _ => "restart: Any".to_owned(),
    }));
    facts
}

/// The facts about a service as dunlin parsed it.
fn actual_facts(Service { mode, spec }: &Service, has_restart: bool) -> Facts {
    let Workload::Docker(image) = &spec.workload else { panic!("every service of the reference is a container") };
    let mut facts = container_facts(image);
    facts.extend(spec.environment.iter().map(|(name, value)| format!("environment: {name}={value}")));
    facts.extend(spec.labels.iter().map(|(name, value)| format!("labels: {name}={value}")));
    for (number, port) in spec.ports.iter().enumerate() {
        let [published, target] =
            [port.published, port.target].map(|port| port.map(|n| n.to_string()).unwrap_or_default());
        facts.push(format!(
            "ports: {published}:{target}/{} local={}",
            port.protocol.as_str(),
            spec.is_local_port(number)
        ));
    }
    for next in &spec.depends_on {
        let condition = match next.until {
            StartCondition::Started => "service_started",
            StartCondition::Healthy => "service_healthy",
            StartCondition::Finished => "service_completed_successfully",
        };
        facts.push(format!("depends_on: {} {condition}", next.service));
    }
    if let Some(HealthCheck { probe: Probe::Command(argv), interval, timeout, retries, start_period }) = &spec.health {
        facts.push(format!(
            "healthcheck: {argv:?} {:?} {retries}",
            [interval, timeout, start_period].map(Duration::as_secs)
        ));
    }
    facts.push(format!("replicas: {:?}", mode.count()));
    facts.push(format!("memory: {}", spec.reservation.memory_bytes));
    let limits = [("cpu", spec.limits.cpu_milli), ("memory", spec.limits.memory_bytes)];
    facts.extend(limits.iter().filter(|(_, limit)| *limit > 0).map(|(of, limit)| format!("{of} limit: {limit}")));
    let constraints = spec.constraints.iter().filter(|constraint| constraint.attribute.starts_with("node."));
    let constraints = constraints.filter(|constraint| constraint.attribute != "node.platform.arch");
    facts.extend(constraints.map(|constraint| format!("constraint: {constraint}")));
    facts.extend(has_restart.then(|| format!("restart: {:?}", spec.restart.condition)));
    facts.extend(
        (!matches!(spec.stop.signal.as_str(), "SIGTERM" | "TERM"))
            .then(|| format!("stop_signal: {}", spec.stop.signal)),
    );
    facts
        .extend((spec.stop.grace.as_secs() != 10).then(|| format!("stop_grace_period: {}", spec.stop.grace.as_secs())));
    facts.into_iter().collect()
}

fn container_facts(image: &Image) -> Vec<String> {
    let mut facts = vec![format!("image: {}", image.image)];
    facts.extend(image.command.iter().map(|words| format!("command: {words:?}")));
    facts.extend(image.entrypoint.iter().map(|words| format!("entrypoint: {words:?}")));
    facts.extend(image.working_dir.iter().map(|folder| format!("working_dir: {folder}")));
    let assigned = |map: &BTreeMap<String, String>| map.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>();
    for option in &image.options {
        let (key, values) = match option {
            ContainerOption::User(user) => ("user", vec![user.clone()]),
            ContainerOption::Hostname(name) => ("hostname", vec![name.clone()]),
            ContainerOption::Runtime(name) => ("runtime", vec![name.clone()]),
            ContainerOption::CapAdd(names) => ("cap_add", names.clone()),
            ContainerOption::GroupAdd(names) => ("group_add", names.clone()),
            ContainerOption::SecurityOpt(options) => ("security_opt", options.clone()),
            ContainerOption::ExtraHosts(hosts) => ("extra_hosts", hosts.clone()),
            ContainerOption::ReadOnly => ("read_only", vec![true.to_string()]),
            ContainerOption::Tty => ("tty", vec![true.to_string()]),
            ContainerOption::ShmSize(bytes) => ("shm_size", vec![bytes.to_string()]),
            ContainerOption::Tmpfs(paths) => ("tmpfs", paths.keys().cloned().collect()),
            ContainerOption::Sysctls(settings) => ("sysctls", assigned(settings)),
            ContainerOption::Ulimits(limits) => (
                "ulimits",
                limits.iter().map(|(name, limit)| format!("{name} {} {}", limit.soft, limit.hard)).collect(),
            ),
            ContainerOption::Logging(logging) => {
                ("logging", assigned(&logging.options).into_iter().chain(logging.driver.clone()).collect())
            }
            ContainerOption::Configs(files) => ("configs", files.iter().map(|file| file.target.clone()).collect()),
            ContainerOption::Secrets(files) => ("secrets", files.iter().map(|file| file.target.clone()).collect()),
            ContainerOption::Mounts(mounts) => ("volumes", mounts.iter().map(actual_mount).collect()),
            ContainerOption::UnsetVariables(names) => ("environment", names.clone()),
            ContainerOption::Templates => continue,
            other => ("unexpected", vec![format!("{other:?}")]),
        };
        facts.extend(values.iter().map(|value| format!("{key}: {value}")));
    }
    facts
}

fn actual_mount(mount: &Mount) -> String {
    let (kind, source) = match &mount.source {
        MountSource::Host(host) => ("bind", host.path.clone()),
        MountSource::Volume(volume) => ("volume", volume.name.as_deref().map(engine_name).unwrap_or_default()),
        MountSource::Memory { .. } => ("tmpfs", String::new()),
    };
    format!("{kind} {}:{} ro={}", source.trim_end_matches('/'), mount.target.trim_end_matches('/'), mount.read_only)
}

/// The engine's name for a volume of the stack `proj`.
fn engine_name(name: &str) -> String {
    let stack = StackName::new("proj").expect("a name");
    VolumeName::resolve(name, &stack).to_string()
}

/// Compares one project with its model. Returns the differences, and whether it has `build`.
fn compare(folder: &Path) -> (Vec<String>, bool) {
    let mut model: Value =
        serde_json::from_slice(&fs::read(folder.join("expected.json")).expect("a model")).expect("JSON");
    // The folders lack the files of their configs and secrets, which `docker compose config` does not open.
    let files = members(&model["configs"]).chain(members(&model["secrets"])).filter_map(|(_, of)| of.get("file"));
    let extra: BTreeMap<String, String> = files.map(|file| (text(file), "text".to_owned())).collect();
    for (name, service) in model["services"].as_object_mut().into_iter().flatten() {
        // The model leaves out the name that Compose gives a built image.
        if service.get("image").is_none() {
            service["image"] = json!(format!("proj-{name}"));
        }
    }
    match read_project(folder, &extra).inspect(export::assert_round_trip) {
        Ok(project) => (differences_of(&project, &model), !project.builds.is_empty()),
        Err(problems) => (problems.iter().map(ToString::to_string).collect(), false),
    }
}

fn differences_of(project: &Project, model: &Value) -> Vec<String> {
    let mut expected = Facts::new();
    let mut actual = Facts::new();
    for (name, service) in members(&model["services"]) {
        expected.extend(expected_facts(service, model).iter().map(|fact| format!("{name}: {fact}")));
    }
    for (name, service) in &project.services {
        let has_restart = expected.iter().any(|fact| fact.starts_with(&format!("{name}: restart: ")));
        actual.extend(actual_facts(service, has_restart).iter().map(|fact| format!("{name}: {fact}")));
    }
    for (name, build) in &project.builds {
        actual.extend(actual_build(build).iter().map(|fact| format!("{name}: build: {fact}")));
    }
    let missing = expected.difference(&actual).map(|fact| format!("only Compose has {fact}"));
    missing.chain(actual.difference(&expected).map(|fact| format!("only dunlin has {fact}"))).collect()
}

#[test]
fn projects_that_compose_accepts_have_same_meaning() {
    let Some(folders) = folders_with("expected.json") else {
        return dunlin_test_host::skip_test("corpus", "DUNLIN_DATA names no folder with real Compose files");
    };
    assert!(folders.len() >= 50, "only {} projects", folders.len());
    let mut differences = Vec::new();
    let mut with_build = 0;
    for folder in &folders {
        let (found, has_build) = compare(folder);
        differences.extend(found.iter().map(|difference| format!("{}: {difference}", folder.display())));
        with_build += usize::from(has_build);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    println!("{} projects have the same meaning, {with_build} of them with build", folders.len());
}

#[test]
fn projects_that_compose_refuses_are_refused() {
    let Some(folders) = folders_with("expected-error.txt") else {
        return dunlin_test_host::skip_test("corpus", "DUNLIN_DATA names no folder with real Compose files");
    };
    assert!(!folders.is_empty());
    for folder in folders {
        assert!(read_project(&folder, &BTreeMap::new()).is_err(), "{} is accepted", folder.display());
    }
}
