//! Finds the unit or job that starts Compose's containers again. They and the stack would write to the same data.
//!
//! A unit that runs `docker compose up` in the foreground shows before the move, and must: it may restart only after
//! the move has ended. Anything else shows when it starts a container.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::getuid;

use super::containers::{self, Container};
use super::source::resolve;
use crate::failure::{Failure, Kind};

/// Refuses a project whose unit would start or remove its containers once they stop.
pub(super) fn check_unit(stack: &str, containers: &[Container]) -> Result<(), Failure> {
    let Some(unit) = containers.iter().find_map(|container| find_unit(stack, container)) else { return Ok(()) };
    let Unit { name, user, .. } = &unit;
    let mut show = vec!["show".to_owned(), "--property=LoadState,Restart,ExecStop,ExecStopPost".to_owned()];
    if let Some(user) = user {
        show.push("--user".to_owned());
        show.extend((*user != getuid().to_string()).then(|| format!("--machine={user}@.host")));
    }
    let shown = Command::new("systemctl").args(show).args(["--", name]).output();
    let properties = shown.map(|shown| shown.stdout).unwrap_or_default();
    let Some(action) = predict_action(&String::from_utf8_lossy(&properties), unit.fails_at_stop) else { return Ok(()) };
    let what = format!("the unit {name} runs `docker compose up`, and {action} once they stop");
    let remedy = "disable it; with `systemctl edit`, set Restart=no and clear its stop commands";
    Err(Failure::new(Kind::Failed, what, remedy))
}

/// What a unit does when its containers stop, by the output of `systemctl show`. None if it only ends.
fn predict_action(properties: &str, fails_at_stop: bool) -> Option<&'static str> {
    let has = |property: &str| properties.lines().any(|line| line == property);
    let removes =
        |line: &str| line.starts_with("ExecStop") && line.split(' ').any(|word| matches!(word, "down" | "rm"));
    if !has("LoadState=loaded") {
        Some("`systemctl show` does not tell whether it starts its containers again")
    } else if has("Restart=always") || has("Restart=on-success") || (fails_at_stop && has("Restart=on-failure")) {
        Some("would start its containers again")
    } else if properties.lines().any(removes) {
        Some("would remove its containers")
    } else {
        None
    }
}

/// Notices a container of the project that runs or appears after all have been parked.
pub(super) struct StartWatch<'a> {
    stack: &'a str,
    /// The ids of the project's containers before the move.
    known: BTreeSet<&'a str>,
    has_seen_start: Cell<bool>,
}

impl<'a> StartWatch<'a> {
    pub(super) fn new(stack: &'a str, containers: impl Iterator<Item = &'a Container>) -> Self {
        Self {
            stack,
            known: containers.map(|container| container.id.as_str()).collect(),
            has_seen_start: Cell::new(false),
        }
    }

    /// The remedy for a move that has been undone. Empty unless a start was the cause.
    pub(super) fn advise(&self) -> &'static str {
        if self.has_seen_start.get() { "disable whatever runs `docker compose up`, and run this again" } else { "" }
    }

    /// The failure that names the cause, if something has started a container. An error if the engine does not tell.
    pub(super) fn find_start(&self) -> Result<Option<Failure>, Failure> {
        let mut listed = containers::list_all()?;
        listed.retain(|summary| summary.project == self.stack && summary.is_of_compose);
        if listed.iter().all(|summary| summary.has_exited && self.known.contains(summary.id.as_str())) {
            return Ok(None);
        }

        // The list can lag behind a stop, and an inspection does not.
        let all = containers::list(self.stack)?;
        let started = all.iter().find(|it| it.state.is_running || !self.known.contains(it.id.as_str()));
        let Some(started) = started else { return Ok(None) };
        self.has_seen_start.set(true);
        let cause = match find_unit(self.stack, started) {
            Some(unit) => format!("the unit {}", unit.name),
            None => "something, such as a unit or a cron job,".to_owned(),
        };
        let name = &started.name;
        Ok(Some(Failure::failed(format!(
            "{cause} has started {name} again, so check the data: it may have had two writers"
        ))))
    }
}

/// A service of systemd in which `docker compose up` runs.
struct Unit {
    name: String,
    /// The id of the user whose own manager runs it.
    user: Option<String>,
    /// True if the command exits with the code of a container that stops.
    fails_at_stop: bool,
}

/// The unit of a container's project.
fn find_unit(stack: &str, container: &Container) -> Option<Unit> {
    let folder = resolve(Path::new(container.label("project.working_dir")));
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let line = fs::read_to_string(process.path().join("cmdline")).ok()?;
        let words: Vec<&str> = line.split('\0').collect();
        let is_ours = match read_up(&words)? {
            Selection::Name(name) => name == stack,
            Selection::Folder(path) => resolve(&process.path().join("cwd").join(path).join(".")) == folder,
        };
        if !is_ours {
            return None;
        }
        let groups = fs::read_to_string(process.path().join("cgroup")).ok()?;
        let group = groups.lines().find(|line| line.ends_with(".service"))?;
        let user = group.split('/').find_map(|part| part.strip_prefix("user@")?.strip_suffix(".service"));
        let passes_code_on = |word: &&str| word.starts_with("--abort-on-") || word.starts_with("--exit-code-from");
        Some(Unit {
            name: group.rsplit('/').next()?.to_owned(),
            user: user.map(str::to_owned),
            fails_at_stop: words.iter().any(passes_code_on),
        })
    })
}

/// How a command of Compose names its project.
#[derive(PartialEq, Eq, Debug)]
enum Selection<'a> {
    Name(&'a str),
    /// The path may be relative to the command's own folder.
    Folder(PathBuf),
}

/// The project of a command line, if that is Compose's `up`. Version 1 runs under Python, and later ones as a plugin.
fn read_up<'a>(words: &[&'a str]) -> Option<Selection<'a>> {
    if !words.iter().take(2).any(|word| word.rsplit('/').next() == Some("docker-compose")) {
        return None;
    }
    let options = &words[..words.iter().position(|word| *word == "up")?];
    let options: Vec<&str> = options.iter().flat_map(|word| word.splitn(2, '=')).collect();
    let find = |names: &[&str]| options.array_windows().find(|[name, _]| names.contains(name)).map(|[_, value]| *value);
    if let Some(name) = find(&["-p", "--project-name"]) {
        return Some(Selection::Name(name));
    }
    let of_file = || Path::new(find(&["-f", "--file"])?).parent();
    let folder = find(&["--project-directory"]).map(Path::new).or_else(of_file);
    Some(Selection::Folder(folder.map(Path::to_owned).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn project_of_up_is_read_from_its_options() {
        let read = |line: &'static str| read_up(&line.split(' ').collect::<Vec<_>>());
        let folder = |path: &str| Some(Selection::Folder(path.into()));
        assert_eq!(read("python3 /usr/bin/docker-compose up"), folder(""));
        assert_eq!(read("/lib/docker-compose compose --file=/srv/shop/a.yml up"), folder("/srv/shop"));
        assert_eq!(read("docker-compose -f a.yml -p shop up"), Some(Selection::Name("shop")));
        assert_eq!(read("docker-compose logs -f"), None);
        assert_eq!(read("ip link set lo up"), None);
    }

    #[test]
    fn unit_is_harmless_unless_it_restarts_or_removes() {
        let stop = |verb: &str| {
            format!("LoadState=loaded\nRestart=on-failure\nExecStop={{ argv[]=/bin/docker compose {verb} ; pid=0 }}")
        };
        let restart = Some("would start its containers again");
        assert_eq!(predict_action("LoadState=loaded\nRestart=always\n", false), restart);
        assert_eq!(predict_action(&stop("stop"), true), restart);
        assert_eq!(predict_action(&stop("down"), false), Some("would remove its containers"));
        assert_eq!(predict_action(&stop("stop"), false), None);
        assert!(predict_action("LoadState=not-found\nRestart=no\n", false).is_some());
    }
}
