//! A running container that tests enter through its namespaces. That is a hundred times cheaper than `docker exec`.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cluster::text;
use crate::netns::tun;

/// A snapshot of a running container whose image has busybox.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Container {
    /// The container's id.
    pub id: String,
    /// The container's address in each Docker network, by network name. Empty if the engine was not asked.
    pub networks: BTreeMap<String, Ipv4Addr>,
    /// The folder of its first process in `/proc`.
    process: PathBuf,
}

impl Container {
    /// Asks an engine for the running container of a replica. `proc` is the `/proc` of the engine's host.
    pub(crate) fn find(
        replica: &str,
        proc: &Path,
        docker: impl Fn(&[&str]) -> Result<String, String>,
    ) -> Result<Self, String> {
        let ids = docker(&["ps", "--quiet", "--filter", &format!("label=dunlin.replica={replica}")])?;
        let id = ids.lines().next().ok_or_else(|| format!("{replica} does not run"))?;
        Self::read(&docker(&["inspect", id])?, proc).ok_or_else(|| format!("{replica} has exited"))
    }

    /// Parses the output of `docker inspect`. Returns `None` unless the container is running.
    fn read(inspected: &str, proc: &Path) -> Option<Self> {
        let container = &serde_json::from_str::<Value>(inspected).ok()?[0];
        let networks = container["NetworkSettings"]["Networks"].as_object()?.iter();
        let networks = networks.filter_map(|(name, at)| Some((name.clone(), at["IPAddress"].as_str()?.parse().ok()?)));
        let pid = container["State"]["Pid"].as_u64().filter(|pid| *pid > 0)?;
        let process = proc.join(pid.to_string());
        Some(Self { id: container["Id"].as_str()?.to_owned(), networks: networks.collect(), process })
    }

    /// The container whose first process has this folder in a host's `/proc`, or `None` for any other process.
    pub(crate) fn of_process(process: PathBuf) -> Option<Self> {
        let status = fs::read_to_string(process.join("status")).ok()?;
        // The line has the process's id in each namespace, from the host's to its own.
        let ids: Vec<&str> = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?.split_whitespace().collect();
        let [_, "1"] = ids[..] else { return None };
        let cgroups = fs::read_to_string(process.join("cgroup")).ok()?;
        let id = cgroups.split(['/', '-', '.', '\n']).find(|name| name.len() == 64)?.to_owned();
        Some(Self { id, networks: BTreeMap::new(), process })
    }

    /// The path of an entry such as `environ` or `root/data` in the first process's folder of `/proc`.
    #[must_use]
    pub fn process_file(&self, entry: &str) -> PathBuf {
        self.process.join(entry)
    }

    /// The id of the container's first process, as its host sees it.
    #[must_use]
    pub fn pid(&self) -> String {
        self.process.file_name().unwrap_or_default().display().to_string()
    }

    /// The container's address in the service network.
    #[must_use]
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.networks.iter().find(|(name, _)| name.starts_with("dunlin-")).map(|(_, address)| *address)
    }

    /// Runs a busybox applet inside the container, with the container's resolver, and returns the output.
    ///
    /// # Errors
    /// The program's output, if it failed.
    pub fn run(&self, args: &[&str]) -> Result<String, String> {
        let mut command = Command::new("nsenter");
        for (option, file) in [("net", "net"), ("mount", "mnt"), ("uts", "uts")] {
            command.arg(format!("--{option}={}/ns/{file}", self.process.display()));
        }
        command.arg("/bin/busybox").args(args);
        output_of(command.env_clear().env("PATH", "/usr/bin:/bin").stdin(Stdio::null()))
    }

    /// Fetches a URL from inside the container, with a timeout of 5 seconds.
    ///
    /// # Errors
    /// The reason why the fetch failed.
    pub fn fetch(&self, url: &str) -> Result<String, String> {
        self.run(&["timeout", "5", "/bin/busybox", "wget", "-qO-", url]).map_err(|why| format!("{url}: {why}"))
    }

    /// Resolves a name inside the container, and returns the sorted IPv4 addresses.
    #[must_use]
    pub fn resolve(&self, name: &str) -> Vec<Ipv4Addr> {
        let output = self.run(&["nslookup", "-type=a", name]).unwrap_or_else(|output| output);
        let mut found: Vec<Ipv4Addr> =
            output.lines().filter_map(|line| line.strip_prefix("Address: ")?.parse().ok()).collect();
        found.sort();
        found.dedup();
        found
    }

    /// Runs `work` in the container's network namespace. Sockets that it opens stay there.
    ///
    /// # Errors
    /// Any error of `work`.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> std::io::Result<T> + Send) -> std::io::Result<T> {
        tun::within_file(&format!("{}/ns/net", self.process.display()), work)
    }
}

/// Runs a command and returns its standard output. On failure, the error holds all output and the exit status.
pub(crate) fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| error.to_string())?;
    let stdout = text(&output.stdout).trim().to_owned();
    if output.status.success() {
        Ok(stdout)
    } else {
        Err(format!("{stdout}\n{}{}", text(&output.stderr), output.status))
    }
}
