//! Reads the settings of the Docker daemon that runs in this network namespace. Its API does not tell whether it writes
//! firewall rules, nor which DNS settings it has. Reads `/proc`, so it blocks.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use dunlin_drivers::resolvers::EngineDns;
use serde_json::Value;

const DEFAULT_CONFIG_FILE: &str = "/etc/docker/daemon.json";

/// The options and the configuration file of a running daemon.
#[derive(Debug)]
pub(crate) struct DaemonSettings {
    arguments: Vec<String>,
    file: Value,
}

impl DaemonSettings {
    /// Finds the daemon. Returns `None` if none runs, or if this process may not see it.
    pub(super) fn find() -> Option<Self> {
        Self::of_process(&Self::find_process()?)
    }

    /// The daemon's folder in `/proc`.
    pub(crate) fn find_process() -> Option<PathBuf> {
        let own = fs::read_link("/proc/self/ns/net").ok()?;
        let mut processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
        processes.find(|process| {
            fs::read_to_string(process.join("comm")).is_ok_and(|name| name.trim() == "dockerd")
                && fs::read_link(process.join("ns/net")).is_ok_and(|namespace| namespace == own)
        })
    }

    /// Reads the settings of the daemon with this folder in `/proc`.
    pub(crate) fn of_process(process: &Path) -> Option<Self> {
        Some(Self::read(&fs::read_to_string(process.join("cmdline")).ok()?, &process.join("root")))
    }

    /// The settings of a daemon without options, for one that this process cannot see.
    pub(crate) fn of_default_file() -> Self {
        Self::read("", Path::new("/"))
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
        self.options(name).next()
    }

    /// The values of an option that may be repeated.
    fn options<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let flag = format!("--{name}");
        self.arguments.iter().enumerate().filter_map(move |(position, argument)| {
            match argument.strip_prefix(&flag)? {
                "" => self.arguments.get(position + 1).map(String::as_str),
                rest => rest.strip_prefix('='),
            }
        })
    }

    /// The DNS settings of containers. The daemon does not start if both an option and the file set the same one.
    pub(crate) fn dns(&self) -> EngineDns {
        let list = |option: &str, key: &str| {
            let in_file = self.file[key].as_array().into_iter().flatten().filter_map(Value::as_str);
            let words = self.options(option).chain(in_file).flat_map(|value| value.split([',', ' ', '\n']));
            words.filter(|word| !word.is_empty()).map(str::to_owned).collect::<Vec<_>>()
        };
        let servers = list("dns", "dns").iter().filter_map(|server| server.parse().ok()).collect();
        EngineDns { servers, search: list("dns-search", "dns-search"), options: list("dns-opt", "dns-opts") }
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

    /// The options of the default log driver.
    fn log_options(&self) -> BTreeMap<String, String> {
        let in_file = self.file["log-opts"].as_object().into_iter().flatten();
        let in_file = in_file.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)));
        let pairs = self.options("log-opt").filter_map(|option| option.split_once('=')).chain(in_file);
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

/// The options of the daemon's default log driver. If this process may not see the daemon, those of the usual file.
pub(crate) fn read_log_options() -> BTreeMap<String, String> {
    DaemonSettings::find().unwrap_or_else(DaemonSettings::of_default_file).log_options()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_options_are_read_from_repeated_options_and_from_the_file() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("own.json"), r#"{"log-opts": {"max-size": "1m", "tag": "a=b"}}"#).unwrap();
        let read = |line: &str| DaemonSettings::read(&line.replace(' ', "\0"), root.path()).log_options();
        let options = read("dockerd --log-opt max-size=1m --log-opt=tag=a=b");
        assert_eq!(options["tag"], "a=b");
        assert_eq!(read("dockerd --config-file /own.json"), options);
    }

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

    #[test]
    fn dns_settings_are_read_from_repeated_options_and_from_the_file() {
        let root = tempfile::tempdir().unwrap();
        let file = r#"{"dns": ["192.0.2.1", "192.0.2.2", "::1"], "dns-search": ["a", "b"], "dns-opts": ["ndots:2"]}"#;
        fs::write(root.path().join("own.json"), file).unwrap();
        let read = |line: &str| DaemonSettings::read(&line.replace(' ', "\0"), root.path()).dns();
        let dns = read("dockerd --dns 192.0.2.1,192.0.2.2 --dns=::1 --dns-search a --dns-search=b --dns-opt ndots:2");
        assert_eq!(
            (dns.servers.len(), dns.search.join(" "), dns.options.join(" ")),
            (3, "a b".into(), "ndots:2".into())
        );
        assert_eq!(read("dockerd --config-file /own.json"), dns);
        assert_eq!(read("dockerd"), EngineDns::default());
    }
}
