//! Reads the settings of the Docker daemon that runs in this network namespace. Its API does not tell whether it writes
//! firewall rules. Reads `/proc`, so it blocks.

use std::fs;
use std::path::Path;

use serde_json::Value;

const DEFAULT_CONFIG_FILE: &str = "/etc/docker/daemon.json";

/// The options and the configuration file of a running daemon.
#[derive(Debug)]
pub(super) struct DaemonSettings {
    arguments: Vec<String>,
    file: Value,
}

impl DaemonSettings {
    /// Finds the daemon. Returns `None` if none runs, or if this process may not see it.
    pub(super) fn find() -> Option<Self> {
        let own = fs::read_link("/proc/self/ns/net").ok()?;
        let mut processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
        let process = processes.find(|process| {
            fs::read_to_string(process.join("comm")).is_ok_and(|name| name.trim() == "dockerd")
                && fs::read_link(process.join("ns/net")).is_ok_and(|namespace| namespace == own)
        })?;
        Some(Self::read(&fs::read_to_string(process.join("cmdline")).ok()?, &process.join("root")))
    }

    fn read(command_line: &str, root: &Path) -> Self {
        let arguments = command_line.split('\0').map(str::to_owned).collect();
        let mut settings = Self { arguments, file: Value::Null };
        let path = settings.option("config-file").unwrap_or(DEFAULT_CONFIG_FILE);
        let text = fs::read(root.join(path.trim_start_matches('/'))).unwrap_or_default();
        settings.file = serde_json::from_slice(&text).unwrap_or_default();
        settings
    }

    /// The value of `--NAME=VALUE` or `--NAME VALUE`.
    fn option(&self, name: &str) -> Option<&str> {
        let flag = format!("--{name}");
        self.arguments.iter().enumerate().find_map(|(position, argument)| match argument.strip_prefix(&flag)? {
            "" => self.arguments.get(position + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        })
    }

    /// True if a switch that is on by default, such as `iptables`, is turned off.
    pub(super) fn is_off(&self, name: &str) -> bool {
        let is_false = |value: &str| ["false", "f", "0"].contains(&value.to_ascii_lowercase().as_str());
        self.option(name).is_some_and(is_false) || self.file[name] == false
    }

    /// True if the daemon writes its rules with nftables, which it can from version 29 on.
    pub(super) fn uses_nftables(&self) -> bool {
        self.option("firewall-backend") == Some("nftables") || self.file["firewall-backend"] == "nftables"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switch_is_read_from_the_command_line_or_from_the_file_that_it_names() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("own.json"), r#"{"iptables": false, "firewall-backend": "nftables"}"#).unwrap();
        let read = |line: &str| DaemonSettings::read(&line.replace(' ', "\0"), root.path());
        assert!(!read("dockerd --iptables -H fd://").is_off("iptables"));
        assert!(!read("dockerd --userland-proxy-path=0").is_off("userland-proxy"));
        assert!(read("dockerd --iptables=false").is_off("iptables"));
        assert!(read("dockerd --config-file /own.json").is_off("iptables"));
        assert!(read("dockerd --config-file=/own.json").uses_nftables());
    }
}
