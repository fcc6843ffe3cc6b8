//! Writes the options of a container.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::model::{BlockIo, ContainerOption, EngineDevices, Hook, Peer};
use serde_json::{Value, json};

use super::mapping::{Mapping, duration, size};
use super::{Definition, Project, storage};

pub(super) fn write_option(
    option: &ContainerOption,
    definition: &Definition<'_>,
    project: &mut Project<'_>,
    out: &mut Mapping,
) {
    use ContainerOption::*;
    match option {
        User(user) => out.set("user", json!(user)),
        Hostname(name) => out.set("hostname", json!(name)),
        CapAdd(names) => out.set("cap_add", json!(names)),
        CapDrop(names) => out.set("cap_drop", json!(names)),
        Privileged => out.set("privileged", true),
        ReadOnly => out.set("read_only", true),
        Init(is_on) => out.set("init", *is_on),
        Tmpfs(paths) => paths.iter().for_each(|(path, options)| out.push("tmpfs", join_options(path, options))),
        ShmSize(bytes) => out.set("shm_size", size(*bytes)),
        Ulimits(limits) => out.set("ulimits", json!(limits)),
        Sysctls(settings) => out.set("sysctls", json!(settings)),
        GroupAdd(groups) => out.set("group_add", json!(groups)),
        SecurityOpt(options) => out.set("security_opt", json!(options)),
        ExtraHosts(hosts) => out.set("extra_hosts", json!(hosts)),
        Devices(devices) => out.set("devices", json!(devices)),
        Cpuset(cpus) => out.set("cpuset", json!(cpus)),
        OomScoreAdj(score) => out.set("oom_score_adj", *score),
        Tty => out.set("tty", true),
        StdinOpen => out.set("stdin_open", true),
        HostPid => out.set("pid", "host"),
        HostIpc => out.set("ipc", "host"),
        Mounts(mounts) => storage::write_mounts(mounts, &definition.service.spec, project, out),
        Configs(files) => storage::write_files("configs", files, definition.externals, project, out),
        Secrets(files) => storage::write_files("secrets", files, definition.externals, project, out),
        Annotations(annotations) => out.set("annotations", json!(annotations)),
        Logging(logging) => {
            out.put("logging.driver", logging.driver.clone());
            out.put("logging.options", json!(logging.options));
        }
        HostNetwork => out.set("network_mode", "host"),
        DnsServers(servers) => servers.iter().for_each(|server| out.push("dns", server.to_string())),
        DnsSearch(domains) => out.set("dns_search", json!(domains)),
        DnsOptions(options) => out.set("dns_opt", json!(options)),
        StartInterval(interval) => out.set("healthcheck.start_interval", duration(*interval)),
        Runtime(name) => out.set("runtime", json!(name)),
        PostStart(hooks) => hooks.iter().for_each(|hook| out.push("post_start", write_hook(hook))),
        PreStop(hooks) => hooks.iter().for_each(|hook| out.push("pre_stop", write_hook(hook))),
        MemorySwap(bytes) => out.set("memswap_limit", u64::try_from(*bytes).map_or_else(|_| "-1".to_string(), size)),
        MemorySwappiness(swappiness) => out.set("mem_swappiness", *swappiness),
        OomKillDisable => out.set("oom_kill_disable", true),
        CpuScheduling(cpu) => {
            out.put("cpu_shares", cpu.shares);
            out.put("cpu_period", cpu.period);
            out.put("cpu_quota", cpu.quota);
            out.put("cpu_rt_period", cpu.realtime_period);
            out.put("cpu_rt_runtime", cpu.realtime_runtime);
        }
        BlockIo(limits) => out.set("blkio_config", write_block_io(limits)),
        DomainName(name) => out.set("domainname", json!(name)),
        HostUts => out.set("uts", "host"),
        UserNamespace(mode) => out.set("userns_mode", json!(mode)),
        MacAddress(address) => out.set("mac_address", json!(address)),
        HostCgroupNamespace(is_host) => out.set("cgroup", if *is_host { "host" } else { "private" }),
        CgroupParent(name) => out.set("cgroup_parent", json!(name)),
        DeviceCgroupRules(rules) => out.set("device_cgroup_rules", json!(rules)),
        StorageOptions(options) => out.set("storage_opt", json!(options)),
        SeccompProfile(profile) => {
            let name = storage::add_file("seccomp", "profile.json", profile.0.as_bytes(), project);
            out.push("security_opt", format!("seccomp=./seccomp/{name}"));
        }
        EngineDevices(requests) => requests.iter().for_each(|request| write_engine_devices(request, out)),
        EngineSocket => out.set("use_api_socket", true),
        NoNetwork => out.set("network_mode", "none"),
        NetworkOf(peer) => out.set("network_mode", name_peer(peer)),
        PidOf(peer) => out.set("pid", name_peer(peer)),
        IpcOf(peer) => out.set("ipc", name_peer(peer)),
        IpcMode(mode) => out.set("ipc", json!(mode)),
        VolumesFrom(sources) => {
            for source in sources {
                let mode = if source.read_only { "ro" } else { "" };
                out.push("volumes_from", join_options(name_peer(&source.peer).trim_start_matches("service:"), mode));
            }
        }
        NeverPull => out.set("pull_policy", "never"),
        UnsetVariables(names) => names.iter().for_each(|name| out.entry("environment")[name] = Value::Null),
        // The parser derives the first two, and the mounts include the others.
        SharesVolumes | Templates | Shipments(_) | Subpaths(_) => {}
    }
}

fn join_options(name: &str, options: &str) -> String {
    if options.is_empty() { name.to_string() } else { format!("{name}:{options}") }
}

fn name_peer(peer: &Peer) -> String {
    match peer {
        Peer::Service(name) => format!("service:{name}"),
        Peer::Container(name) => format!("container:{name}"),
    }
}

fn write_hook(hook: &Hook) -> Mapping {
    Mapping::default()
        .with("command", hook.command.clone())
        .with("user", hook.user.clone())
        .with("privileged", hook.privileged)
        .with("working_dir", hook.working_dir.clone())
        .with("environment", json!(hook.environment))
}

fn write_block_io(limits: &BlockIo) -> Mapping {
    let per_device = |amounts: &BTreeMap<String, u64>, key: &str| -> Value {
        amounts.iter().map(|(path, amount)| json!({"path": path, key: amount})).collect()
    };
    Mapping::default()
        .with("weight", limits.weight)
        .with("weight_device", per_device(&limits.device_weights, "weight"))
        .with("device_read_bps", per_device(&limits.read_bytes, "rate"))
        .with("device_write_bps", per_device(&limits.write_bytes, "rate"))
        .with("device_read_iops", per_device(&limits.read_operations, "rate"))
        .with("device_write_iops", per_device(&limits.write_operations, "rate"))
}

fn write_engine_devices(request: &EngineDevices, out: &mut Mapping) {
    if request.driver.as_deref() == Some("cdi") && request.capabilities.is_empty() {
        request.ids.iter().for_each(|id| out.push("devices", id.clone()));
        return;
    }
    let mut item = Mapping::default()
        .with("driver", request.driver.clone())
        .with("count", request.count)
        .with("device_ids", request.ids.clone())
        .with("options", json!(request.options));
    item.set("capabilities", request.capabilities.clone());
    out.push("deploy.resources.reservations.devices", item);
}
