//! Converts a spec's container options to the engine's API, with Docker Compose's semantics.

use std::collections::BTreeMap;
use std::path::Path;

use bollard::models::{
    ContainerCreateBody, DeviceMapping, DeviceRequest, EndpointSettings, HostConfig, HostConfigCgroupnsModeEnum, Mount,
    NetworkingConfig, ResourcesBlkioWeightDevice, ResourcesUlimits, ThrottleDevice,
};
use dunlin_gossip::model::{BlockIo, ContainerOption, CpuScheduling, EngineDevices, HostDevice, StackName, Ulimit};

use super::resolv::bind_file;
use super::volumes;

/// The security option that unmasks kernel files. The API expresses it as empty lists of masked and read-only paths.
const UNMASK_SYSTEM_PATHS: &str = "systempaths=unconfined";

/// Adds the options to a create request that already has the node's settings. `engine` is the engine's address.
pub(crate) fn set(options: &[ContainerOption], stack: &StackName, engine: &str, body: &mut ContainerCreateBody) {
    let mut host = body.host_config.take().unwrap_or_default();
    for option in options.iter().cloned() {
        set_one(option, stack, engine, body, &mut host);
    }
    body.host_config = Some(host);
}

fn set_one(
    option: ContainerOption,
    stack: &StackName,
    engine: &str,
    body: &mut ContainerCreateBody,
    host: &mut HostConfig,
) {
    use ContainerOption as O;
    match option {
        O::User(user) => body.user = Some(user),
        O::UnsetVariables(names) => unset_variables(names, body),
        O::Hostname(name) => body.hostname = Some(name),
        O::CapAdd(names) => host.cap_add = Some(names),
        O::CapDrop(names) => host.cap_drop = Some(names),
        O::Privileged => host.privileged = Some(true),
        O::ReadOnly => host.readonly_rootfs = Some(true),
        O::Init(wanted) => host.init = Some(wanted),
        O::Tmpfs(places) => host.tmpfs = Some(places.into_iter().collect()),
        O::ShmSize(bytes) => host.shm_size = Some(i64::try_from(bytes).unwrap_or(i64::MAX)),
        O::Ulimits(limits) => host.ulimits = Some(limits.into_iter().map(ulimit).collect()),
        O::Sysctls(settings) => host.sysctls = Some(settings.into_iter().collect()),
        O::GroupAdd(groups) => host.group_add = Some(groups),
        O::SecurityOpt(options) => set_security(options, host),
        O::ExtraHosts(lines) => host.extra_hosts = Some(lines),
        // Keep the GPUs that the node has assigned.
        O::Devices(devices) => host.devices.get_or_insert_default().extend(devices.into_iter().map(device)),
        O::Cpuset(processors) => host.cpuset_cpus = Some(processors),
        O::OomScoreAdj(score) => host.oom_score_adj = Some(score.into()),
        O::Tty => body.tty = Some(true),
        O::StdinOpen => body.open_stdin = Some(true),
        O::HostPid => host.pid_mode = Some("host".to_owned()),
        O::HostIpc => host.ipc_mode = Some("host".to_owned()),
        O::Mounts(mounts) => volumes::set(mounts, stack, host),
        O::Subpaths(subpaths) => volumes::set_subpaths(subpaths, host),
        O::Annotations(settings) => host.annotations = Some(settings.into_iter().collect()),
        O::HostNetwork => set_network_without_ports("host", body, host),
        O::NoNetwork => set_network_without_ports("none", body, host),
        // The pull code reads this option.
        O::NeverPull | O::Templates => {}
        O::Runtime(name) => host.runtime = Some(name),
        O::MemorySwap(bytes) => host.memory_swap = Some(bytes),
        O::MemorySwappiness(percent) => host.memory_swappiness = Some(percent.into()),
        O::OomKillDisable => host.oom_kill_disable = Some(true),
        O::CpuScheduling(cpu) => set_cpu(cpu, host),
        O::BlockIo(limits) => set_block_io(limits, host),
        O::DomainName(name) => body.domainname = Some(name),
        O::HostUts => host.uts_mode = Some("host".to_owned()),
        O::UserNamespace(mode) => host.userns_mode = Some(mode),
        O::MacAddress(address) => body.networking_config = Some(with_mac_address(address)),
        O::HostCgroupNamespace(true) => host.cgroupns_mode = Some(HostConfigCgroupnsModeEnum::HOST),
        O::HostCgroupNamespace(false) => host.cgroupns_mode = Some(HostConfigCgroupnsModeEnum::PRIVATE),
        O::CgroupParent(parent) => host.cgroup_parent = Some(parent),
        O::DeviceCgroupRules(rules) => host.device_cgroup_rules = Some(rules),
        O::StorageOptions(options) => host.storage_opt = Some(options.into_iter().collect()),
        O::SeccompProfile(profile) => set_security(vec![format!("seccomp={}", profile.0)], host),
        O::EngineDevices(all) => host.device_requests.get_or_insert_default().extend(all.into_iter().map(request)),
        O::EngineSocket => host.mounts.get_or_insert_default().push(socket(engine)),
        O::IpcMode(mode) => host.ipc_mode = Some(mode),
        // The modules `configs`, `shipments`, `dns`, `hooks`, `logging` and `peers` apply these.
        O::Configs(_) | O::Secrets(_) | O::Shipments(_) => {}
        O::DnsServers(_) | O::DnsSearch(_) | O::DnsOptions(_) => {}
        O::PostStart(_) | O::PreStop(_) | O::Logging(_) => {}
        O::NetworkOf(_) | O::PidOf(_) | O::IpcOf(_) | O::VolumesFrom(_) | O::SharesVolumes => {}
        // The core times health checks.
        O::StartInterval(_) => {}
    }
}

/// Unsets image variables by passing their names without `=`. Variables that the node sets are kept.
fn unset_variables(mut names: Vec<String>, body: &mut ContainerCreateBody) {
    let set = body.env.get_or_insert_default();
    names.retain(|name| !set.iter().any(|pair| pair.split_once('=').is_some_and(|(other, _)| other == name)));
    set.extend(names);
}

fn set_security(mut options: Vec<String>, host: &mut HostConfig) {
    if options.iter().any(|option| option == UNMASK_SYSTEM_PATHS) {
        options.retain(|option| option != UNMASK_SYSTEM_PATHS);
        host.masked_paths = Some(Vec::new());
        host.readonly_paths = Some(Vec::new());
    }
    host.security_opt.get_or_insert_default().extend(options);
}

/// Selects a network mode in which the engine publishes no ports.
fn set_network_without_ports(mode: &str, body: &mut ContainerCreateBody, host: &mut HostConfig) {
    host.network_mode = Some(mode.to_owned());
    host.port_bindings = None;
    body.exposed_ports = None;
}

fn set_cpu(cpu: CpuScheduling, host: &mut HostConfig) {
    let some = |value: u32| (value > 0).then_some(i64::from(value));
    host.cpu_shares = some(cpu.shares);
    // A limit in `cpus` has set these two already.
    host.cpu_period = host.cpu_period.or_else(|| some(cpu.period));
    host.cpu_quota = host.cpu_quota.or_else(|| some(cpu.quota));
    host.cpu_realtime_period = some(cpu.realtime_period);
    host.cpu_realtime_runtime = some(cpu.realtime_runtime);
}

fn set_block_io(limits: BlockIo, host: &mut HostConfig) {
    let throttles = |rates: BTreeMap<String, u64>| {
        let throttle = |(path, rate)| ThrottleDevice { path: Some(path), rate: i64::try_from(rate).ok() };
        (!rates.is_empty()).then(|| rates.into_iter().map(throttle).collect())
    };
    let weight = |(path, weight)| ResourcesBlkioWeightDevice { path: Some(path), weight: usize::try_from(weight).ok() };
    host.blkio_weight = (limits.weight > 0).then_some(limits.weight);
    host.blkio_weight_device = Some(limits.device_weights.into_iter().map(weight).collect());
    host.blkio_device_read_bps = throttles(limits.read_bytes);
    host.blkio_device_write_bps = throttles(limits.write_bytes);
    host.blkio_device_read_iops = throttles(limits.read_operations);
    host.blkio_device_write_iops = throttles(limits.write_operations);
}

/// The engine's default network, with this address on it.
fn with_mac_address(address: String) -> NetworkingConfig {
    let endpoint = EndpointSettings { mac_address: Some(address), ..EndpointSettings::default() };
    NetworkingConfig { endpoints_config: Some([("default".to_owned(), endpoint)].into()) }
}

fn request(EngineDevices { driver, count, ids, capabilities, options }: EngineDevices) -> DeviceRequest {
    DeviceRequest {
        driver,
        count: Some(count.into()),
        device_ids: Some(ids),
        capabilities: (!capabilities.is_empty()).then(|| vec![capabilities]),
        options: Some(options.into_iter().collect()),
    }
}

/// The engine's socket at the path where clients look for it.
fn socket(engine: &str) -> Mount {
    let path = Path::new(engine.trim_start_matches("unix://"));
    Mount { read_only: Some(false), ..bind_file(path, "/var/run/docker.sock") }
}

fn ulimit((name, Ulimit { soft, hard }): (String, Ulimit)) -> ResourcesUlimits {
    ResourcesUlimits { name: Some(name), soft: Some(soft), hard: Some(hard) }
}

fn device(HostDevice { source, target, permissions }: HostDevice) -> DeviceMapping {
    DeviceMapping { path_on_host: Some(source), path_in_container: Some(target), cgroup_permissions: Some(permissions) }
}

#[cfg(test)]
mod tests {
    use bollard::models::PortMap;

    use super::*;

    fn stack() -> StackName {
        StackName::new("shop").unwrap()
    }

    /// The tests in `tests/docker` cover the options that work with every engine.
    #[test]
    fn privileged_options_reach_host_config() {
        let options = [
            ContainerOption::Privileged,
            ContainerOption::SecurityOpt(vec!["label=disable".to_owned(), UNMASK_SYSTEM_PATHS.to_owned()]),
            ContainerOption::Cpuset("0-3".to_owned()),
            ContainerOption::HostPid,
            ContainerOption::HostIpc,
            ContainerOption::Annotations([("a".to_owned(), "b".to_owned())].into()),
            ContainerOption::HostNetwork,
        ];
        let published = HostConfig { port_bindings: Some(PortMap::new()), ..HostConfig::default() };
        let mut body = ContainerCreateBody { host_config: Some(published), ..ContainerCreateBody::default() };
        set(&options, &stack(), "", &mut body);
        let host = || Some("host".to_owned());
        let expected = HostConfig {
            privileged: Some(true),
            security_opt: Some(vec!["label=disable".to_owned()]),
            masked_paths: Some(Vec::new()),
            readonly_paths: Some(Vec::new()),
            cpuset_cpus: Some("0-3".to_owned()),
            pid_mode: host(),
            ipc_mode: host(),
            annotations: Some([("a".to_owned(), "b".to_owned())].into()),
            network_mode: host(),
            ..HostConfig::default()
        };
        assert_eq!(body.host_config, Some(expected));
    }

    #[test]
    fn devices_are_added_to_those_assigned_by_node() {
        let render = DeviceMapping { path_on_host: Some("/dev/dri/renderD128".to_owned()), ..DeviceMapping::default() };
        let host = HostConfig { devices: Some(vec![render.clone()]), ..HostConfig::default() };
        let mut body = ContainerCreateBody { host_config: Some(host), ..ContainerCreateBody::default() };
        let [source, target, permissions] = ["/dev/fuse", "/dev/fuse", "rw"].map(str::to_owned);
        set(&[ContainerOption::Devices(vec![HostDevice { source, target, permissions }])], &stack(), "", &mut body);
        let devices = body.host_config.and_then(|host| host.devices).unwrap();
        assert_eq!((devices.len(), devices.first()), (2, Some(&render)));
    }
}
