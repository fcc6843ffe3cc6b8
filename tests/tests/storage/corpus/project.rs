//! Chooses projects of the Compose corpus, and replaces their programs with stand-ins.
//!
//! A stand-in keeps its service's mounts, TCP ports and dependencies. No other key is copied, so a project gets no
//! privilege, device or path of a host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

/// With these limits, all projects fit on a test machine with two cores.
const MAX_SERVICES: usize = 3;
const MAX_PORTS: usize = 5;
/// Many projects publish the same numbers, so the test assigns new ones, from here on.
const FIRST_PORT: u16 = 10_000;

/// A project with stand-ins.
pub(crate) struct Project {
    pub(crate) stack: String,
    /// The content of each file, by its path in the project's folder.
    pub(crate) files: BTreeMap<String, String>,
    /// The published ports. Each answers with its service's name and tokens.
    pub(crate) ports: Vec<u16>,
}

/// Chooses `count` of the suitable projects, evenly spaced in the order of their paths.
pub(crate) fn choose(corpus: &Path, count: usize) -> Vec<Project> {
    let children = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let folders: BTreeSet<PathBuf> = children(corpus.to_owned()).flat_map(children).collect();
    let mut suitable = Vec::new();
    for folder in folders.iter().filter(|folder| folder.join("expected.json").is_file()) {
        // The file is the output of `docker compose config`.
        let config: Value = serde_json::from_slice(&fs::read(folder.join("expected.json")).unwrap()).unwrap();
        if is_suitable(&config) {
            suitable.push((folder.file_name().unwrap().to_string_lossy().to_lowercase(), config));
        }
    }
    assert!(suitable.len() >= count, "only {} suitable projects", suitable.len());

    let mut projects = Vec::new();
    let mut next_port = FIRST_PORT;
    for index in 0..count {
        let (name, config) = &suitable[index * suitable.len() / count];
        let stack = format!("p{index}-{}", name.replace(|c: char| !c.is_ascii_alphanumeric(), "-"));
        projects.push(Project::new(stack, config, &mut next_port));
    }
    projects
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The source of a bind mount as a relative path, if it belongs to the project and not to a host.
fn find_own_source(mount: &Value) -> Option<&str> {
    let source = mount["source"].as_str().filter(|source| !source.contains(".."))?;
    source.strip_prefix("/project/").or_else(|| source.strip_prefix("/files/"))
}

/// True for a small project that has mounts, and none of a host's path.
fn is_suitable(config: &Value) -> bool {
    let Some(services) = config["services"].as_object() else { return false };
    let mounts: Vec<&Value> = services.values().flat_map(|service| items(&service["volumes"])).collect();
    services.len() <= MAX_SERVICES
        && services.values().all(|service| items(&service["ports"]).count() <= MAX_PORTS)
        && !mounts.is_empty()
        && mounts.iter().all(|mount| mount["type"] == "volume" || find_own_source(mount).is_some())
}

impl Project {
    fn new(stack: String, config: &Value, next_port: &mut u16) -> Self {
        let mut compose = json!({"name": stack, "services": {}, "volumes": {}});
        let mut project = Self { stack, files: BTreeMap::new(), ports: Vec::new() };
        for (name, service) in config["services"].as_object().unwrap() {
            let mut script = format!("busybox mkdir -p /stand-in; echo {name} >/stand-in/tokens; ");
            let mut mounts = Vec::new();
            for mount in items(&service["volumes"]) {
                let (entry, file) = project.add_mount(mount, &mut compose["volumes"]);
                mounts.push(entry);
                if mount["read_only"] != true {
                    // Several services may share a mount, so each has its own line.
                    let token = format!("{name} $$(cat /proc/sys/kernel/random/uuid)");
                    script += &format!("grep -qs '^{name} ' '{file}' || echo {token} >>'{file}'; ");
                    script += &format!("grep -H '^{name} ' '{file}' >>/stand-in/tokens; ");
                }
            }

            let tcp = items(&service["ports"]).filter(|port| port["protocol"] != "udp");
            let mut modes: BTreeMap<u64, &str> = tcp
                .map(|port| (port["target"].as_u64().unwrap(), port["mode"].as_str().unwrap_or("ingress")))
                .collect();
            if modes.is_empty() {
                // The test reads the tokens through a port.
                modes.insert(80, "ingress");
            }
            let mut ports = Vec::new();
            for (target, mode) in modes {
                script += &format!("httpd -p {target} -h /stand-in; ");
                ports.push(json!({"target": target, "published": *next_port, "mode": mode}));
                project.ports.push(*next_port);
                *next_port += 1;
            }

            script += "trap exit TERM; sleep 86400 & wait";
            let depends_on: Vec<&String> =
                service["depends_on"].as_object().into_iter().flat_map(|it| it.keys()).collect();
            compose["services"][name] = json!({
                "image": "busybox",
                "pull_policy": "never",
                "command": ["sh", "-ec", script],
                "volumes": mounts,
                "ports": ports,
                "depends_on": depends_on,
            });
        }
        project.files.insert("compose.yaml".to_owned(), format!("{compose:#}"));
        project
    }

    /// Creates or declares the source of a mount. Returns its entry for the service, and the path of its tokens.
    fn add_mount(&mut self, mount: &Value, volumes: &mut Value) -> (String, String) {
        let target = mount["target"].as_str().unwrap();
        let mode = if mount["read_only"] == true { ":ro" } else { "" };
        let mut tokens = format!("{target}/tokens");
        let entry = if let Some(source) = find_own_source(mount) {
            // The corpus lacks the mounted files, so the name tells a file from a folder.
            let mut file = source.to_owned();
            if Path::new(source).extension().is_some() {
                tokens = target.to_owned();
            } else {
                file += "/README";
            }
            self.files.insert(file, "shipped\n".to_owned());
            format!("./{source}:{target}{mode}")
        } else if let Some(volume) = mount["source"].as_str() {
            volumes[volume] = json!({});
            format!("{volume}:{target}{mode}")
        } else {
            target.to_owned()
        };
        (entry, tokens)
    }
}
