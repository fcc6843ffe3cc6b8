//! Sends the frames of dunlin's bridges through the firewall, and leaves the host's other bridges alone.
//!
//! The module `br_netfilter` has a switch on each bridge, and three settings for all bridges, which are on once it is
//! loaded. With those on, the engine's drop policy also hits the virtual machines on the host's other bridges.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::kernel::route;
use crate::program::Program;
use crate::{Error, iptables, sysctl};

/// The settings for all bridges, in `/proc/sys/net/bridge`.
const SETTINGS: [&str; 3] = ["bridge-nf-call-iptables", "bridge-nf-call-ip6tables", "bridge-nf-call-arptables"];
/// The parents of `sysctl.d` and `modules-load.d`. A file hides those of the same name in later folders.
const CONFIGURATION_FOLDERS: [&str; 5] = ["etc", "run", "usr/local/lib", "usr/lib", "lib"];
const MODULE: &str = "br_netfilter";

/// The container engine's use of the settings for all bridges.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EngineNeed {
    /// It depends on them, for example to isolate the containers of one network.
    Required,
    /// It does not depend on them, but loads the module at every start, as versions before 27.3 do.
    LoadsModule,
    /// It leaves them alone.
    None,
}

/// Makes the frames of a bridge pass the firewall. Call it before the first container joins a new bridge.
///
/// # Errors
/// If the kernel refuses, or lacks the module.
pub fn filter_bridge(name: &str) -> Result<(), Error> {
    load_module()?;
    let enable = || route::enable_netfilter(&mut route::open()?, name);
    enable().map_err(Error::io("send a bridge's frames through the firewall"))
}

/// Loads the module if nobody has, and then turns off the settings that the host's configuration does not turn on.
pub(crate) fn load_module() -> Result<(), Error> {
    if sysctl::has_bridge_netfilter() {
        return Ok(());
    }
    let is_run = Program::find("modprobe").is_some_and(|modprobe| modprobe.run(&[MODULE], "").is_ok());
    if !(is_run && sysctl::has_bridge_netfilter()) {
        return Err(Error::NoBridgeNetfilter);
    }
    turn_off(select_unwanted(Path::new("/"), true)).map(drop)
}

/// Turns off the settings for all bridges that release 0.2.0 has turned on, as far as that is known. Returns their
/// names. Call it only once dunlin's own bridges have their switch.
///
/// # Errors
/// If the kernel refuses.
pub fn restore_bridge_defaults(engine: EngineNeed) -> Result<Vec<&'static str>, Error> {
    let has_other_user = iptables::list_ipv4().any(|(_, rules)| rules.contains("physdev") || rules.contains("KUBE-"));
    if engine == EngineNeed::Required || has_other_user {
        return Ok(Vec::new());
    }
    let root = Path::new("/");
    turn_off(select_unwanted(root, engine == EngineNeed::None && is_loaded_on_demand(root)))
}

/// Turns off those of the settings that are on, and returns them.
fn turn_off(mut settings: Vec<&'static str>) -> Result<Vec<&'static str>, Error> {
    settings.retain(|setting| sysctl::read(&format!("bridge/{setting}")) == Some(1));
    for setting in &settings {
        sysctl::write(&format!("bridge/{setting}"), 0).map_err(Error::io("change a kernel setting"))?;
    }
    Ok(settings)
}

/// The settings that would be off without dunlin: the configuration turns them off, or it is silent and only dunlin
/// wants the module.
fn select_unwanted(root: &Path, is_own_module: bool) -> Vec<&'static str> {
    let lines = read_configuration(root, "sysctl.d", "etc/sysctl.conf");
    let is_unwanted = |setting: &&str| {
        let key = format!("net.bridge.{setting}");
        let mut assignments = lines.iter().rev().filter_map(|line| line.trim_start_matches('-').split_once('='));
        let last = assignments.find(|(name, _)| name.trim().replace('/', ".") == key);
        last.map_or(is_own_module, |(_, value)| value.trim() == "0")
    };
    SETTINGS.into_iter().filter(is_unwanted).collect()
}

/// True if the module is neither built into the kernel nor loaded at boot.
fn is_loaded_on_demand(root: &Path) -> bool {
    let at_boot = read_configuration(root, "modules-load.d", "etc/modules");
    root.join(format!("sys/module/{MODULE}/initstate")).exists()
        && !at_boot.iter().any(|line| line.replace('-', "_").starts_with(MODULE))
}

/// The lines of all files of a configuration folder in the order in which they apply, and then those of `last_file`.
fn read_configuration(root: &Path, folder: &str, last_file: &str) -> Vec<String> {
    let mut files: BTreeMap<_, PathBuf> = BTreeMap::new();
    for parent in CONFIGURATION_FOLDERS {
        for entry in fs::read_dir(root.join(parent).join(folder)).into_iter().flatten().flatten() {
            files.entry(entry.file_name()).or_insert_with(|| entry.path());
        }
    }
    let files = files.into_values().filter(|path| path.extension().is_some_and(|extension| extension == "conf"));
    let mut lines = Vec::new();
    for file in files.chain([root.join(last_file)]) {
        lines.extend(fs::read_to_string(file).unwrap_or_default().lines().map(|line| line.trim().to_owned()));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn unconfigured_settings_are_turned_off_only_if_the_module_is_dunlins() {
        let host = host_with(&[("etc/sysctl.conf", "# net.bridge.bridge-nf-call-iptables = 0\n")]);
        assert_eq!(select_unwanted(host.path(), true), SETTINGS);
        assert_eq!(select_unwanted(host.path(), false), [""; 0]);
    }

    #[test]
    fn last_configured_value_of_a_setting_decides() {
        let host = host_with(&[
            ("usr/lib/sysctl.d/00-system.conf", "net.bridge.bridge-nf-call-iptables = 0\n"),
            ("etc/sysctl.d/k8s.conf", "net.bridge.bridge-nf-call-iptables=1\n"),
            ("etc/sysctl.d/kvm.conf", "-net/bridge/bridge-nf-call-ip6tables = 0\n"),
        ]);
        assert_eq!(select_unwanted(host.path(), true), SETTINGS[1..]);
        assert_eq!(select_unwanted(host.path(), false), [SETTINGS[1]]);
    }

    #[test]
    fn module_that_is_built_in_or_loaded_at_boot_is_not_dunlins() {
        let loaded = ("sys/module/br_netfilter/initstate", "live\n");
        assert!(is_loaded_on_demand(host_with(&[loaded]).path()));
        assert!(!is_loaded_on_demand(host_with(&[]).path()));
        assert!(!is_loaded_on_demand(host_with(&[loaded, ("etc/modules-load.d/k8s.conf", "br_netfilter\n")]).path()));
    }
}
