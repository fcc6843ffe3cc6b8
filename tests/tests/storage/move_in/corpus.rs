//! Real projects, with stand-ins for their programs, move in and out again as the manual describes it.

use std::collections::BTreeMap;
use std::path::Path;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::skip_test;
use dunlin_tests::site::Machine;
use dunlin_tests::wait::until;
use serde_json::{Value, json};

use super::super::corpus::project::{self, Project};
use super::super::support::{inside, run};
use super::{in_compose, start_site};

const PROJECTS: usize = 10;

/// The paths to which each service may write, by service.
type Targets = BTreeMap<String, Vec<String>>;

/// Writes a project's files. Each service gets an image with a `VOLUME`, as most images of databases have one.
fn install(host: &Machine, project: &Project) -> Targets {
    let mut compose: Value = serde_json::from_str(&project.files["compose.yaml"]).unwrap();
    let mut targets = Targets::new();
    for (name, service) in compose["services"].as_object_mut().unwrap() {
        service["image"] = json!("stateful");
        service.as_object_mut().unwrap().remove("pull_policy");
        let mounts = service["volumes"].as_array().unwrap().iter().filter_map(Value::as_str);
        let written = mounts.filter(|mount| !mount.ends_with(":ro")).filter_map(|mount| mount.rsplit(':').next());
        targets.insert(name.clone(), written.chain(["/of-image"]).map(str::to_owned).collect());
    }
    for (path, content) in &project.files {
        host.write(&format!("/root/{}/{path}", project.stack), content);
    }
    host.write(&format!("/root/{}/compose.yaml", project.stack), format!("{compose:#}"));
    targets
}

/// Adds random bytes to each mount, and returns the checksums of all files. `exec` runs a script in a service.
fn write_and_sum(targets: &Targets, exec: impl Fn(&str, &str) -> String) -> Vec<String> {
    for (service, paths) in targets {
        // A stand-in has written its tokens once its server runs.
        exec(service, "until pidof httpd; do sleep 0.1; done");
        let add = |path: &String| {
            let file = format!("cat /proc/sys/kernel/random/uuid >>'{path}'");
            format!("if [ -d '{path}' ]; then head -c 200000 /dev/urandom >>'{path}/random'; else {file}; fi")
        };
        exec(service, &paths.iter().map(add).collect::<Vec<_>>().join("; "));
    }
    sum(targets, exec)
}

fn sum(targets: &Targets, exec: impl Fn(&str, &str) -> String) -> Vec<String> {
    let of_service = |(service, paths): (&String, &Vec<String>)| {
        let sums =
            exec(service, &format!("busybox find '{}' -type f -exec busybox sha256sum {{}} +", paths.join("' '")));
        let mut lines: Vec<String> = sums.lines().map(|line| format!("{service} {line}")).collect();
        assert!(lines.len() >= paths.len(), "{service}: {sums}");
        lines.sort();
        lines
    };
    targets.iter().flat_map(of_service).collect()
}

/// The rows of `dunlin volume ls`. The cluster has one project at a time.
fn list_data(host: &Machine) -> Vec<Value> {
    host.json(&["volume", "ls"]).unwrap().as_array().unwrap().clone()
}

/// Moves all data to a host.
fn move_data(host: &Machine, to: &str) {
    until(&format!("all data to be on {to}"), 4 * TIMEOUT, || {
        let Some(row) = list_data(host).into_iter().find(|row| row["node"] != to) else { return Ok(()) };
        Err(run(host, "/root", &["volume", "move", row["volume"].as_str().unwrap(), to, "--replace"])?)
    });
}

/// Follows "Go back to Compose".
fn move_out(host: &Machine, folder: &str) {
    run(host, folder, &["down"]).unwrap();
    move_data(host, &host.name);

    let rows = list_data(host);
    let mut declared = json!({"services": {}, "volumes": {}});
    for (index, row) in rows.iter().enumerate() {
        let volume = row["volume"].as_str().unwrap();
        let Some(place) = row["created_for"].as_str() else { continue };
        if place.starts_with('/') {
            if volume != place {
                host.run("cp", &[volume, place]).unwrap();
            }
            continue;
        }
        let (replica, target) = place.split_once(':').unwrap();
        let service = replica.split_once('/').unwrap().1.trim_end_matches(".1");
        let mounts = &mut declared["services"][service]["volumes"];
        let mut all = mounts.as_array().cloned().unwrap_or_default();
        all.push(json!(format!("kept{index}:{target}")));
        *mounts = json!(all);
        declared["volumes"][format!("kept{index}")] = json!({"external": true, "name": volume});
    }
    host.write(&format!("{folder}/compose.override.yaml"), format!("{declared:#}"));

    for row in &rows {
        run(host, folder, &["volume", "rm", row["volume"].as_str().unwrap(), "--forget"]).unwrap();
    }
    host.sh(&format!("cd {folder}; docker-compose up --detach"));
}

#[test]
#[ignore = "nightly: takes minutes, and needs the Compose files of DUNLIN_DATA"]
fn ten_projects_move_in_and_out_with_each_byte_of_their_data() {
    let test = "ten_projects_move_in_and_out_with_each_byte_of_their_data";
    let corpus = std::env::var_os("DUNLIN_DATA").map(|data| Path::new(&data).join("compose"));
    let Some(corpus) = corpus.filter(|folder| folder.is_dir()) else {
        return skip_test(test, "DUNLIN_DATA names no folder with real Compose files");
    };
    if std::env::var_os("DUNLIN_DOCKER_COMPOSE").is_none() {
        return skip_test(test, "version 1 of Compose cannot read the files; name a newer in DUNLIN_DOCKER_COMPOSE");
    }
    let Some(site) = start_site(test, 2) else { return };
    let host = &site.hosts[0];

    for (index, project) in project::choose(&corpus, PROJECTS).iter().enumerate() {
        let stack = &project.stack;
        let folder = format!("/root/{stack}");
        let of_compose = |service: &str, script: &str| in_compose(host, stack, service, script);
        let of_dunlin = |service: &str, script: &str| inside(host, &format!("{stack}/{service}"), script);
        let read_ports = || -> Vec<String> {
            let read = |port| until("a port", TIMEOUT, || site.laptop.get((host.address, port).into(), "/tokens"));
            project.ports.iter().copied().map(read).collect()
        };
        let targets = install(host, project);
        host.sh(&format!("cd {folder}; docker-compose up --detach"));
        let sums = write_and_sum(&targets, of_compose);
        let tokens = read_ports();

        run(host, &folder, &["move-in", "--yes"]).unwrap();
        assert_eq!(sum(&targets, of_dunlin), sums, "{stack} has moved in");
        assert_eq!(read_ports(), tokens, "{stack} has moved in");
        let planned = run(host, &folder, &["plan"]).unwrap();
        assert!(planned.contains("nothing would change"), "{stack}: {planned}");

        // Some projects have to fetch their data from the other host, with the writes that it got there.
        if index % 3 == 0 {
            move_data(host, &site.hosts[1].name);
        }
        let sums = write_and_sum(&targets, of_dunlin);
        move_out(host, &folder);
        assert_eq!(sum(&targets, of_compose), sums, "{stack} has moved out");
        assert_eq!(read_ports(), tokens, "{stack} has moved out");
        println!("{stack}: {} files are the same", sums.len());
        host.sh(&format!("cd {folder}; docker-compose down"));
    }
}
