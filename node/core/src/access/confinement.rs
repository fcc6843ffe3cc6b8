//! The settings with which a container stays away from its host. Only those are open to the role `deploy`.
//!
//! Every struct is taken apart without `..`, and every enum is matched without `_`. So a new setting does not compile
//! until it is decided here. `docs/src/reference/roles.md` lists the result by Compose key.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{
    ContainerOption, DockerView, EntryKind, FileTree, Grant, Hook, HostPath, Image, Logging, Mount, MountSource, Peer,
    PlacementRules, Purpose, ServiceKey, ServiceSpec, StackName, Volume, Workload,
};
use dunlin_placement::TOGETHER;
use dunlin_routes::X_PORTS_LABEL;

use super::folders;
use crate::contract::{ATTACHED_LABEL, AccessRejection, RUN_OF_LABEL};
use crate::docker::EXPOSE_LABEL;
use crate::images::WRITTEN_LABEL;
use crate::images::stored::{StoredImage, is_files_name};
use crate::template;
use crate::view::mounts::normalize;

/// The capabilities that Docker gives every container. Files add some of them back after `cap_drop: [ALL]`.
const USUAL_CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
const TMPFS_OPTIONS: &[&str] =
    &["", "exec", "gid", "mode", "noatime", "nodev", "noexec", "nosuid", "nr_inodes", "ro", "rw", "size", "uid"];
const ULIMITS: &[&str] = &["core", "fsize", "memlock", "nofile", "nproc", "stack"];
const LOG_DRIVERS: &[&str] = &["json-file", "local", "none"];
const LOG_OPTIONS: &[&str] = &["compress", "labels", "max-buffer-size", "max-file", "max-size", "mode", "tag"];
/// The labels of dunlin's own that a specification has. The node finds its containers and volumes by the others.
const OWN_LABELS: &[&str] = &[ATTACHED_LABEL, EXPOSE_LABEL, RUN_OF_LABEL, TOGETHER, WRITTEN_LABEL, X_PORTS_LABEL];
/// The paths of a host that anybody may mount read-only.
const PUBLIC_PATHS: &[&str] = &["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"];

/// Every reason for which only an admin may deploy or enter a service.
#[must_use]
pub fn list_violations(key: &ServiceKey, spec: &ServiceSpec, grant: &Grant) -> Vec<AccessRejection> {
    let settings = list_admin_settings(&key.stack, spec).into_iter();
    let mut all: Vec<_> =
        settings.map(|it| AccessRejection::Setting { key: key.clone(), setting: it.into() }).collect();
    let shipments = spec.workload.shipments();
    let mut paths: BTreeSet<&str> = BTreeSet::new();
    paths.extend(shipments.iter().filter(|it| it.purpose == Purpose::Seed).map(|it| it.source.as_str()));
    paths.extend(spec.constraints.iter().filter_map(|it| it.data()).filter(|name| name.starts_with('/')));
    for mount in spec.workload.mounts() {
        let MountSource::Host(host) = &mount.source else { continue };
        let source = normalize(&host.path);
        let is_copy = shipments.iter().any(|it| it.purpose == Purpose::Copy && it.source == source);
        let is_public = mount.read_only && host.relabel.is_empty() && PUBLIC_PATHS.contains(&host.path.as_str());
        paths.extend((!is_copy && !is_public).then_some(host.path.as_str()));
    }
    let foreign = paths.into_iter().filter(|path| !may_mount(path, &key.stack, grant));
    all.extend(foreign.map(|path| AccessRejection::HostPath { key: key.clone(), path: path.to_string() }));
    all
}

pub(crate) fn may_mount(path: &str, stack: &StackName, grant: &Grant) -> bool {
    folders::is_of_stack(path, stack) || grant.paths.contains(path.trim_suffix('/'))
}

#[rustfmt::skip]
fn list_admin_settings(stack: &StackName, spec: &ServiceSpec) -> BTreeSet<&'static str> {
    let ServiceSpec {
        workload, priority, placing, labels, docker_view,
        // `ownership` checks these.
        ports: _, port_ranges: _, local_ports: _, host_ips: _, networks: _, cased_container_name: _, forwarded_ports: _,
        http: _, constraints: _, environment: _,
        // These concern only the service itself.
        health: _, restart: _, stop: _, reservation: _, limits: _, prefer: _, pids_limit: _, firm_cpu: _,
        firm_memory: _, naming: _, depends_on: _, restarted_ms: _, caches: _, autoscale: _, cluster_ports: _,
        host_paths: _, copy_pause: _, routes_to_lowest_port: _, check_overrides: _, has_guessed_port: _,
        port_variable: _, pre_start_for: _, spares_only_replica: _, stops_for_jobs: _,
        restarts_only_server: _,
        // Data counts as memory only if all its services say so.
        mount_findings: _,
        // The node overwrites this one.
        shared_names: _,
    } = spec;
    let PlacementRules {
        devices, affinities, tolerations,
        further: _, strategy: _, spread: _, max_per_node: _, skews: _, preemptible: _, stays: _,
    } = placing;
    let options = match workload {
        Workload::Exec(_) => return ["a service without an image"].into(),
        Workload::Docker(Image { options, image: _, entrypoint: _, command: _, working_dir: _ }) => options,
    };
    // The checks read the first list of each kind, and the engine would get all.
    let count = |is_meant: fn(&&ContainerOption) -> bool| options.iter().filter(is_meant).count();
    let lists = [
        count(|it| matches!(it, ContainerOption::Mounts(_))),
        count(|it| matches!(it, ContainerOption::Shipments(_))),
        count(|it| matches!(it, ContainerOption::Subpaths(_))),
    ];
    let others = [
        (lists.iter().any(|count| *count > 1), "a second list of mounts"),
        // The checks of paths and of owners read the text before its expansion.
        (template::is_on(spec) && workload.mounts().iter().any(has_template), "a template in a mount's source"),
        (*priority > 0, "x-dunlin.priority above 0"),
        (*docker_view != DockerView::Host, "x-dunlin.docker"),
        (labels.keys().any(|name| is_reserved_label(name)), "a label of dunlin or Compose"),
        (!devices.is_empty(), "a request for devices"),
        (!tolerations.is_empty(), "x-dunlin.tolerations"),
        (affinities.iter().any(|it| it.target(stack).stack != *stack), "x-dunlin.affinity with another stack"),
    ];
    let others = others.into_iter().filter_map(|(is_set, setting)| is_set.then_some(setting));
    options.iter().filter_map(judge_option).chain(others).collect()
}

fn has_template(mount: &Mount) -> bool {
    template::list_sources(&mut mount.clone()).into_iter().any(|text| template::is_template(text))
}

fn is_reserved_label(name: &str) -> bool {
    (name.starts_with("dunlin.") && !OWN_LABELS.contains(&name)) || name.starts_with("com.docker.compose.")
}

/// The name of an option, if only an admin may set it.
fn judge_option(option: &ContainerOption) -> Option<&'static str> {
    use ContainerOption::*;

    let unless = |is_harmless: bool, setting| (!is_harmless).then_some(setting);
    match option {
        User(_) | Hostname(_) | DomainName(_) | CapDrop(_) | ReadOnly | Init(_) | ShmSize(_) | GroupAdd(_) => None,
        ExtraHosts(_) | DnsServers(_) | DnsSearch(_) | DnsOptions(_) | NoNetwork | Tty | StdinOpen | Cpuset(_) => None,
        StartInterval(_) | MemorySwap(_) | MemorySwappiness(_) | SharesVolumes | NeverPull | UnsetVariables(_) => None,
        Subpaths(_) | HostCgroupNamespace(false) | Templates => None,
        Configs(files) | Secrets(files) => unless(files.iter().all(|it| it.mode <= 0o777), "a file mode above 0777"),
        CapAdd(names) => unless(are_among(names, USUAL_CAPABILITIES), "cap_add beyond Docker's default"),
        Tmpfs(mounts) => {
            let names = mounts.values().flat_map(|it| it.split(',')).filter_map(|it| it.split('=').next());
            unless(are_among(names, TMPFS_OPTIONS), "this option of tmpfs")
        }
        Ulimits(limits) => unless(are_among(limits.keys(), ULIMITS), "this entry of ulimits"),
        Sysctls(values) => unless(values.keys().all(|name| name.starts_with("net.")), "sysctls outside of net"),
        SecurityOpt(values) => {
            let allowed = ["no-new-privileges", "no-new-privileges:true", "no-new-privileges=true"];
            unless(are_among(values, &allowed), "security_opt")
        }
        OomScoreAdj(score) => unless(*score >= 0, "oom_score_adj below 0"),
        Logging(logging) => unless(is_local_logging(logging), "this driver or option of logging"),
        PostStart(hooks) | PreStop(hooks) => unless(!hooks.iter().any(is_privileged), "a privileged hook"),
        CpuScheduling(it) => unless(it.realtime_period == 0 && it.realtime_runtime == 0, "real-time scheduling"),
        NetworkOf(peer) | PidOf(peer) | IpcOf(peer) => unless(is_in_stack(peer), "container:NAME"),
        VolumesFrom(sources) => unless(sources.iter().all(|it| is_in_stack(&it.peer)), "container:NAME"),
        IpcMode(mode) => unless(are_among([mode], &["none", "private", "shareable"]), "ipc"),
        Mounts(mounts) => mounts.iter().find_map(judge_mount),
        Shipments(all) => {
            unless(all.iter().all(|it| stays_inside(&it.tree)), "a shipped path that is or crosses a link")
        }
        Privileged => Some("privileged"),
        Devices(_) => Some("devices"),
        EngineDevices(_) => Some("a request for devices"),
        DeviceCgroupRules(_) => Some("device_cgroup_rules"),
        HostPid => Some("pid: host"),
        HostIpc => Some("ipc: host"),
        HostUts => Some("uts: host"),
        HostNetwork => Some("network_mode: host"),
        HostCgroupNamespace(true) => Some("cgroup: host"),
        UserNamespace(_) => Some("userns_mode"),
        CgroupParent(_) => Some("cgroup_parent"),
        Annotations(_) => Some("annotations"),
        Runtime(_) => Some("runtime"),
        OomKillDisable => Some("oom_kill_disable"),
        BlockIo(_) => Some("blkio_config"),
        MacAddress(_) => Some("mac_address"),
        StorageOptions(_) => Some("storage_opt"),
        SeccompProfile(_) => Some("security_opt"),
        EngineSocket => Some("use_api_socket"),
    }
}

fn are_among(names: impl IntoIterator<Item = impl AsRef<str>>, allowed: &[&str]) -> bool {
    names.into_iter().all(|name| allowed.contains(&name.as_ref()))
}

fn is_local_logging(Logging { driver, options }: &Logging) -> bool {
    are_among(driver, LOG_DRIVERS) && are_among(options.keys(), LOG_OPTIONS)
}

const fn is_privileged(Hook { privileged, command: _, user: _, working_dir: _, environment: _ }: &Hook) -> bool {
    *privileged
}

const fn is_in_stack(peer: &Peer) -> bool {
    match peer {
        Peer::Service(_) => true,
        Peer::Container(_) => false,
    }
}

fn judge_mount(Mount { source, target, read_only: _ }: &Mount) -> Option<&'static str> {
    match source {
        // The engine gets all these joined by colons and commas.
        MountSource::Host(HostPath { propagation, relabel, path: _, create: _ }) => {
            let is_plain =
                are_among([propagation], &["", "private", "rprivate"]) && are_among([relabel], &["", "z", "Z"]);
            (!is_plain || target.contains(':')).then_some("this option of a bind mount")
        }
        MountSource::Volume(Volume { driver, options, labels, name: _, external: _, no_copy: _ }) => {
            if labels.keys().any(|name| name.starts_with("dunlin.")) {
                return Some("a label of dunlin or Compose");
            }
            (!are_among(driver, &["local"]) || !options.is_empty()).then_some("a volume's driver or driver_opts")
        }
        MountSource::Memory { bytes: _, mode: _ } => None,
    }
}

/// True if a tree is no link itself, and each of its entries lies directly in one of its folders.
fn stays_inside(tree: &FileTree) -> bool {
    let Some((root, entries)) = tree.0.split_first() else { return false };
    let mut folders: BTreeSet<&str> = (root.kind == EntryKind::Folder).then_some("").into_iter().collect();
    let mut seen = BTreeSet::from([""]);
    for entry in entries {
        let parent = entry.path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let is_plain = normalize(&entry.path) == format!("/{}", entry.path);
        if !is_plain || !folders.contains(parent) || !seen.insert(&entry.path) {
            return false;
        }
        folders.extend((entry.kind == EntryKind::Folder).then_some(entry.path.as_str()));
    }
    root.path.is_empty()
        && match &root.kind {
            EntryKind::File(_) | EntryKind::Folder => true,
            EntryKind::Stored(reference) => StoredImage::parse(reference).is_some_and(|it| is_files_name(&it.name)),
            EntryKind::Link(_) => false,
        }
}
