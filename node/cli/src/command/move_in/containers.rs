//! Lists, parks, restores and removes the containers of a Compose project in the local engine.
//!
//! A *parked* container is stopped, has no restart policy that a reboot could act on, and has left its name to dunlin's
//! container. Its new name records how it was before, so a command that is killed needs no other journal.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dunlin_api::percent_encode;
use dunlin_core::own_files;
use dunlin_core::view::mounts::normalize;
use serde_json::{Value, json};

use crate::command::image::engine;
use crate::failure::{Failure, Kind};
use crate::render::progress::print_note;

/// The prefix of Compose's labels.
const LABEL: &str = "com.docker.compose.";
/// Separates the name of a parked container from the record of its earlier state.
const MARK: &str = ".moving-in.";
/// The repository of the images that keep the files which removed containers had outside their volumes.
pub(super) const KEPT_FILES: &str = "dunlin-moved-in";

/// The timeout for a request, beyond the time that a container may take to stop.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for turning a container into an image, which copies all its changes.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long a start is retried. The agent releases a stack's ports only after its containers have gone.
const START_PATIENCE: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A container that Docker Compose has created.
#[derive(Clone, Debug, Default)]
pub(super) struct Container {
    pub(super) id: String,
    /// Its name, without the record of a parked container.
    pub(super) name: String,
    /// Compose's labels, without their common prefix.
    pub(super) labels: BTreeMap<String, String>,
    /// The name of its image when it was created.
    pub(super) image: String,
    pub(super) image_id: String,
    pub(super) environment: BTreeMap<String, String>,
    /// Its volumes and host paths, by normalized target.
    pub(super) mounts: BTreeMap<String, Mount>,
    /// The targets that it has through `volumes_from`.
    pub(super) borrowed: BTreeSet<String>,
    pub(super) networks: BTreeSet<String>,
    pub(super) state: State,
    /// True if it runs and passes its health check.
    pub(super) is_healthy: bool,
    /// Its state before it was parked, if it is.
    pub(super) parked: Option<State>,
    /// The time that it gets to stop, if its service sets one.
    pub(super) grace: Duration,
    /// Times in RFC 3339, which sort as text.
    pub(super) created_at: String,
    pub(super) finished_at: String,
    /// The engine's whole description of it.
    pub(super) description: Value,
}

/// The part of a container that parking changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct State {
    /// True also while it is paused or restarting.
    pub(super) is_running: bool,
    /// The name of its restart policy. Empty if it has none.
    pub(super) policy: String,
    pub(super) max_retries: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Mount {
    /// A volume's name, or a normalized path of the host.
    pub(super) source: String,
    pub(super) is_writable: bool,
}

impl Mount {
    pub(super) fn is_volume(&self) -> bool {
        !self.source.starts_with('/')
    }

    /// True for a volume to which the engine has given a random name.
    pub(super) fn is_anonymous(&self) -> bool {
        self.source.len() == 64 && self.source.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

impl Container {
    /// Reads the engine's description of a container.
    fn read(found: &Value) -> Self {
        let (name, parked) = split_name(text(&found["Name"]).trim_start_matches('/'));
        let config = &found["Config"];
        let labels = config["Labels"].as_object().into_iter().flatten();
        let variables = items(&config["Env"]).filter_map(|entry| entry.as_str()?.split_once('='));
        let networks = found["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
        let policy = &found["HostConfig"]["RestartPolicy"];
        Self {
            id: text(&found["Id"]),
            name,
            labels: labels
                .filter_map(|(key, value)| Some((key.strip_prefix(LABEL)?.to_owned(), text(value))))
                .collect(),
            image: text(&config["Image"]),
            image_id: text(&found["Image"]),
            environment: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            mounts: read_mounts(found),
            borrowed: BTreeSet::new(),
            networks: networks.map(|(name, _)| name.clone()).collect(),
            state: State {
                is_running: found["State"]["Running"] == true,
                policy: if policy["Name"] == "no" { String::new() } else { text(&policy["Name"]) },
                max_retries: policy["MaximumRetryCount"].as_u64().unwrap_or(0),
            },
            is_healthy: found["State"]["Health"]["Status"] == "healthy",
            parked,
            grace: Duration::from_secs(config["StopTimeout"].as_u64().unwrap_or(0)),
            created_at: text(&found["Created"]),
            finished_at: text(&found["State"]["FinishedAt"]),
            description: found.clone(),
        }
    }

    /// The value of one of Compose's labels. Empty if it has none.
    pub(super) fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }

    /// The service of which it is a replica. None for the container of `compose run` or of a hook.
    pub(super) fn service(&self) -> Option<&str> {
        (self.label("oneoff") == "False" && self.label("hook").is_empty()).then(|| self.label("service"))
    }

    /// True if it runs, or the engine may start it after a reboot.
    pub(super) fn may_run(&self) -> bool {
        self.state.is_running || matches!(self.state.policy.as_str(), "always" | "on-failure")
    }

    /// True if it has run, and has exited with code 0.
    pub(super) fn has_succeeded(&self) -> bool {
        let state = &self.description["State"];
        state["Status"] == "exited" && state["ExitCode"] == 0
    }

    /// Sends a request about this container. `what` says what fails if the engine refuses.
    fn call(&self, what: &str, method: &str, path: &str, body: &str) -> Result<Value, Failure> {
        engine::call(method, &format!("containers/{}{path}", self.id), body, TIMEOUT + self.grace)
            .map_err(|error| Failure::failed(format!("cannot {what} {}: {error}", self.name)))
    }

    fn rename(&self, name: &str) -> Result<(), Failure> {
        self.call("rename", "POST", &format!("/rename?name={}", percent_encode(name)), "").map(drop)
    }

    fn set_policy(&self, name: &str, max_retries: u64) -> Result<(), Failure> {
        let body = json!({"RestartPolicy": {"Name": name, "MaximumRetryCount": max_retries}});
        self.call("change the restart policy of", "POST", "/update", &body.to_string()).map(drop)
    }

    /// The files that it has written outside its mounts. Under Compose they last until the container is replaced.
    /// `provided` has the targets of its configs and secrets: Compose copies those without a `file` into the container.
    pub(super) fn list_own_files(&self, provided: &[String]) -> Result<Vec<String>, Failure> {
        Ok(select_own_files(&self.call("list the files of", "GET", "/changes", "")?, &self.description, provided))
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn read_mounts(container: &Value) -> BTreeMap<String, Mount> {
    let read = |mount: &Value| {
        let source = match mount["Type"].as_str()? {
            "volume" => text(&mount["Name"]),
            "bind" => normalize(mount["Source"].as_str()?),
            _ => return None,
        };
        Some((normalize(mount["Destination"].as_str()?), Mount { source, is_writable: mount["RW"] == true }))
    };
    items(&container["Mounts"]).filter_map(read).collect()
}

/// Selects the new and changed files among the engine's list of changes.
fn select_own_files(changes: &Value, container: &Value, provided: &[String]) -> Vec<String> {
    const DELETED: u64 = 2;
    let changes: Vec<_> = items(changes).map(|change| (text(&change["Path"]), change["Kind"] == DELETED)).collect();
    let mounts = items(&container["Mounts"]).filter_map(|mount| mount["Destination"].as_str());
    let tmpfs = container["HostConfig"]["Tmpfs"].as_object().into_iter().flatten().map(|(target, _)| target);
    let targets: Vec<String> = mounts.chain(tmpfs.chain(provided).map(String::as_str)).map(normalize).collect();
    own_files::select(&changes, &targets.iter().map(String::as_str).collect::<Vec<_>>())
}

/// The name of a parked container, such as `shop-db-1.moving-in.running.always.0`.
fn join_name(name: &str, State { is_running, policy, max_retries }: &State) -> String {
    format!("{name}{MARK}{}.{policy}.{max_retries}", if *is_running { "running" } else { "stopped" })
}

/// Reverses [`join_name`]. A name without a record stays whole.
fn split_name(name: &str) -> (String, Option<State>) {
    let split = || {
        let (plain, record) = name.rsplit_once(MARK)?;
        let (run, rest) = record.split_once('.')?;
        let (policy, retries) = rest.split_once('.')?;
        let state =
            State { is_running: run == "running", policy: policy.to_owned(), max_retries: retries.parse().ok()? };
        Some((plain.to_owned(), Some(state)))
    };
    split().unwrap_or_else(|| (name.to_owned(), None))
}

/// A line of `docker ps --all`.
pub(super) struct Summary {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) project: String,
    /// The project directory. Empty unless Compose has created the container.
    pub(super) folder: String,
    /// False for a container that has only inherited the project's label from an image that Compose has built.
    pub(super) is_of_compose: bool,
    pub(super) has_exited: bool,
    pub(super) networks: BTreeSet<String>,
}

/// All containers of the engine.
pub(super) fn list_all() -> Result<Vec<Summary>, Failure> {
    let listed = engine::call("GET", "containers/json?all=1", "", TIMEOUT).map_err(|error| {
        let remedy = "run this on Compose's host, as a user who may run `docker ps`";
        Failure::new(Kind::Failed, format!("cannot list the containers: {error}"), remedy)
    })?;
    let read = |found: &Value| {
        let label = |name: &str| text(&found["Labels"][format!("{LABEL}{name}")]);
        let networks = found["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
        // The other names are those of links, and have a second slash.
        let mut names = items(&found["Names"]).filter_map(|name| name.as_str()?.strip_prefix('/'));
        Summary {
            id: text(&found["Id"]),
            name: names.find(|name| !name.contains('/')).unwrap_or_default().to_owned(),
            project: label("project"),
            folder: label("project.working_dir"),
            is_of_compose: !label("oneoff").is_empty(),
            has_exited: matches!(found["State"].as_str(), Some("created" | "exited" | "dead")),
            networks: networks.map(|(name, _)| name.clone()).collect(),
        }
    };
    Ok(items(&listed).map(read).collect())
}

/// The containers of a stack, as opposed to those of the Compose project with its name.
pub(super) fn list_of_stack(stack: &str) -> Result<Vec<Summary>, Failure> {
    let mut all = list_all()?;
    all.retain(|summary| summary.project.strip_suffix(".dunlin") == Some(stack));
    Ok(all)
}

/// The engine's description of the container with an id or a name.
pub(super) fn inspect(id: &str) -> io::Result<Value> {
    engine::call("GET", &format!("containers/{}/json", percent_encode(id)), "", TIMEOUT)
}

/// The containers of a Compose project, by service and number.
pub(super) fn list(project: &str) -> Result<Vec<Container>, Failure> {
    let mut containers = Vec::new();
    for summary in list_all()?.iter().filter(|summary| summary.project == project && summary.is_of_compose) {
        let found = inspect(&summary.id)
            .map_err(|error| Failure::failed(format!("cannot inspect {}: {error}", summary.name)))?;
        let mut container = Container::read(&found);
        // The mounts of a lender that is gone count as the container's own.
        let lenders = items(&found["HostConfig"]["VolumesFrom"]).filter_map(|entry| entry.as_str()?.split(':').next());
        for (target, lent) in lenders.filter_map(|lender| inspect(lender).ok()).flat_map(|it| read_mounts(&it)) {
            if container.mounts.get(&target).is_some_and(|own| own.source == lent.source) {
                container.borrowed.insert(target);
            }
        }
        containers.push(container);
    }
    containers.sort_by_key(|it| (it.label("service").to_owned(), it.label("container-number").parse::<u32>().ok()));
    Ok(containers)
}

fn list_parked(project: &str) -> Result<Vec<(Container, State)>, Failure> {
    Ok(list(project)?
        .into_iter()
        .filter_map(|container| container.parked.clone().map(|was| (container, was)))
        .collect())
}

/// Parks a container. The record in its name comes first, so that each later step can be undone.
pub(super) fn park(container: &Container) -> Result<(), Failure> {
    container.rename(&join_name(&container.name, &container.state))?;
    if !container.state.policy.is_empty() {
        container.set_policy("no", 0)?;
    }
    container.call("stop", "POST", "/stop", "")?;
    if container.state.is_running {
        print_note(&format!("stopped {}", container.name));
    }
    Ok(())
}

/// Returns a project's parked containers to their earlier state. No container of its stack may run.
///
/// # Errors
/// A container is not restored. The others are restored all the same.
pub(super) fn restore(project: &str) -> Result<(), Failure> {
    let mut parked = list_parked(project)?;
    // Dependencies have stopped last, and start first.
    parked.sort_by(|(a, _), (b, _)| b.finished_at.cmp(&a.finished_at));
    let deadline = Instant::now() + START_PATIENCE;
    let mut result = Ok(());
    for (container, before) in &parked {
        let unparked = retry(deadline, || unpark(project, container, before));
        result = result.and(unparked);
    }

    // A container that cannot start yet, such as one in another's namespaces, must not hold the others up.
    parked.retain(|(_, before)| before.is_running);
    let started = retry(deadline, || {
        let mut round = Ok(());
        parked.retain(|(container, _)| match container.call("start", "POST", "/start", "") {
            Ok(_) => {
                print_note(&format!("started {}", container.name));
                false
            }
            Err(failure) => {
                round = Err(failure);
                true
            }
        });
        round
    });
    // Compose would create them anew from a tag that may have moved, and without the files outside their volumes.
    let remedy = "`docker ps --all` lists the stopped containers; start them with `docker start`";
    started.and(result).map_err(|failure| Failure::new(Kind::Failed, failure.message(), remedy))
}

/// Gives a container its restart policy and its name back.
fn unpark(project: &str, container: &Container, before: &State) -> Result<(), Failure> {
    if !before.policy.is_empty() {
        container.set_policy(&before.policy, before.max_retries)?;
    }
    // The agent removes its exited containers only later.
    for holder in list_of_stack(project)?.iter().filter(|holder| holder.name == container.name) {
        let holder = Container { id: holder.id.clone(), name: holder.name.clone(), ..Container::default() };
        holder.rename(&format!("{}-{:.12}", holder.name, holder.id))?;
    }
    container.rename(&container.name)
}

/// Repeats an attempt until it succeeds or the deadline has passed, and returns its last result.
pub(super) fn retry<T>(deadline: Instant, mut attempt: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    loop {
        let result = attempt();
        if result.is_ok() || Instant::now() > deadline {
            return result;
        }
        sleep(RETRY_INTERVAL);
    }
}

/// Removes a project's parked containers, which `docker compose up` would start on the stack's data. Their volumes
/// stay, and the files outside of those go into an image. `provided` has the targets of each service's configs and
/// secrets.
pub(super) fn remove_parked(project: &str, provided: &BTreeMap<String, Vec<String>>) -> Result<(), Failure> {
    let mut result = Ok(());
    for (container, _) in list_parked(project)? {
        let provided = provided.get(container.label("service")).map(Vec::as_slice).unwrap_or_default();
        let removed =
            keep_own_files(&container, provided).and_then(|()| container.call("remove", "DELETE", "", "").map(drop));
        if let (Ok(()), Err(failure)) = (&result, removed) {
            let what = format!("{project} has moved in, but a stopped container is left: {}", failure.message());
            result = Err(Failure::new(Kind::Failed, what, "run this command again, and not `docker compose up`"));
        }
    }
    result
}

fn keep_own_files(container: &Container, provided: &[String]) -> Result<(), Failure> {
    if container.list_own_files(provided)?.is_empty() {
        return Ok(());
    }
    let Container { id, name, .. } = container;
    // The image has the container's variables too. Its id keeps users of other stacks from guessing the name.
    let tag = format!("{name:.100}-{id:.12}");
    let path = format!("commit?container={id}&repo={KEPT_FILES}&tag={}", percent_encode(&tag));
    engine::call("POST", &path, "{}", COMMIT_TIMEOUT)
        .map_err(|error| Failure::failed(format!("cannot keep the files of {name}: {error}")))?;
    print_note(&format!("the image {KEPT_FILES}:{tag} keeps the files that {name} had outside its volumes"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_parked_container_records_its_state() {
        for (is_running, policy, max_retries) in [(true, "on-failure", 3), (false, "always", 0), (true, "", 0)] {
            let state = State { is_running, policy: policy.to_owned(), max_retries };
            assert_eq!(split_name(&join_name("shop.db-1", &state)), ("shop.db-1".to_owned(), Some(state)));
        }
    }

    #[test]
    fn name_without_a_whole_record_is_not_parked() {
        assert_eq!(split_name("a.moving-in.b"), ("a.moving-in.b".to_owned(), None));
    }

    #[test]
    fn own_files_exclude_folders_mounts_deletions_and_transient_files() {
        let changes = [("/app", 0), ("/app/db", 1), ("/app/old", 2), ("/data", 1), ("/tmp", 0), ("/tmp/pid", 1)];
        let changes = changes.map(|(path, kind)| json!({"Path": path, "Kind": kind}));
        let container = json!({"Mounts": [{"Type": "volume", "Destination": "/data"}]});
        assert_eq!(select_own_files(&json!(changes), &container, &[]), ["/app/db"]);
    }

    #[test]
    fn own_files_exclude_tmpfs_and_configs() {
        let changes = ["/app/db", "/etc/app.conf", "/long", "/short"].map(|path| json!({"Path": path, "Kind": 1}));
        let container = json!({
            "Mounts": [{"Type": "tmpfs", "Destination": "/long"}],
            "HostConfig": {"Tmpfs": {"/short/": ""}},
        });
        assert_eq!(select_own_files(&json!(changes), &container, &["/etc/app.conf".to_owned()]), ["/app/db"]);
    }
}
