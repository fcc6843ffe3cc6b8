//! A running container, entered by its namespaces. That costs a hundredth of `docker exec`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cluster::text;
use crate::netns::tun;

/// A container of the image `busybox`, as it was when the engine described it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Container {
    /// Its id.
    pub id: String,
    /// Its address in each Docker network, by the network's name.
    pub networks: BTreeMap<String, Ipv4Addr>,
    pid: u64,
}

impl Container {
    /// Reads the output of `docker inspect`; none unless the container runs.
    pub(super) fn read(inspected: &str) -> Option<Self> {
        let container = &serde_json::from_str::<Value>(inspected).ok()?[0];
        let networks = container["NetworkSettings"]["Networks"].as_object()?.iter();
        let networks = networks.filter_map(|(name, at)| Some((name.clone(), at["IPAddress"].as_str()?.parse().ok()?)));
        let pid = container["State"]["Pid"].as_u64().filter(|pid| *pid > 0)?;
        Some(Self { id: container["Id"].as_str()?.to_owned(), networks: networks.collect(), pid })
    }

    /// Its address in the service network.
    #[must_use]
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.networks.iter().find(|(name, _)| name.starts_with("dunlin-")).map(|(_, address)| *address)
    }

    /// Runs a program of busybox inside it, with its resolver, and returns the output.
    ///
    /// # Errors
    /// The program's output, if it failed.
    pub fn run(&self, args: &[&str]) -> Result<String, String> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid.to_string(), "--net", "--mount", "--uts", "/bin/busybox"]).args(args);
        output_of(command.env_clear().env("PATH", "/usr/bin:/bin").stdin(Stdio::null()))
    }

    /// Fetches a URL from inside it, and gives up after a few seconds.
    ///
    /// # Errors
    /// Why there is no page.
    pub fn fetch(&self, url: &str) -> Result<String, String> {
        self.run(&["timeout", "5", "/bin/busybox", "wget", "-qO-", url]).map_err(|why| format!("{url}: {why}"))
    }

    /// The IPv4 addresses that a name has for it, sorted.
    #[must_use]
    pub fn resolve(&self, name: &str) -> Vec<Ipv4Addr> {
        let said = self.run(&["nslookup", "-type=a", name]).unwrap_or_else(|said| said);
        let mut found: Vec<Ipv4Addr> =
            said.lines().filter_map(|line| line.strip_prefix("Address: ")?.parse().ok()).collect();
        found.sort();
        found.dedup();
        found
    }

    /// Runs `work` in its network namespace. Sockets that it opens stay there.
    ///
    /// # Errors
    /// Those of `work`.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> std::io::Result<T> + Send) -> std::io::Result<T> {
        tun::within_file(&format!("/proc/{}/ns/net", self.pid), work)
    }
}

/// A command's output, or all that it said if it fails.
pub(super) fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| error.to_string())?;
    let said = text(&output.stdout).trim().to_owned();
    if output.status.success() { Ok(said) } else { Err(format!("{said}\n{}{}", text(&output.stderr), output.status)) }
}
