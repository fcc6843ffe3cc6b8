//! Reads the container options that Docker Compose passes on to the engine: `cap_add`, `tmpfs`, `ulimits` and so on.
//!
//! A value that every engine would refuse is refused here, where the error can point to the line in the file.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_core::template::{MAX_HOSTNAME_TEMPLATE, is_template};
use dunlin_gossip::model::{ContainerOption, Content, EngineDevices, HostDevice, Logging, Ulimit};

use super::{amounts, dns, engine, files, health, hooks, labels, limits, peers};
use crate::diagnostic::Log;
use crate::schema::{self, Fields, KeySupport::Used, Table};
use crate::tree::Kind;
use crate::value::{Value, quoted};

const CAPABILITY: &str = "write capabilities by name, as in NET_ADMIN, or ALL";
const CPUSET: &str = "write CPUs by number, as in \"0-3,5\"";
const DEVICE: &str = "write /dev/HOST[:/dev/CONTAINER[:rwm]], or 'source', 'target' and 'permissions'";
const GROUP: &str = "write groups by name or number";
const HOSTNAME: &str = "write one name, as in db-1";
const HOSTS: &str = "write 'NAME: ADDRESS' lines, or '- NAME=ADDRESS' items; use host-gateway for the host";
const SCORE: &str = "write a whole number from -1000 to 1000";
const RULE: &str = "write TYPE MAJOR:MINOR ACCESS, as in 'c 189:* rmw'";
const SECURITY: &str = "write no-new-privileges, seccomp=FILE, systempaths=unconfined, label=... or apparmor=PROFILE";
const SYSCTL: &str = "use net.*, fs.mqueue.*, kernel.msg*, kernel.sem or kernel.shm*; set other sysctls on the hosts";
const TMPFS: &str = "write /PATH or /PATH:OPTIONS, as in /run:size=64m";
const ULIMIT: &str = "write a whole number, -1 for unlimited, or 'soft' and 'hard'";
const USER: &str = "write USER or USER:GROUP, each by name or number, in quotes";

/// The strings that Go parses as a boolean.
const BOOLEANS: &str = "1 t T true TRUE True 0 f F false FALSE False";
/// The kernel's limit on the length of a host name, in bytes.
const MAX_HOSTNAME: usize = 64;
/// capabilities(7), without `CAP_`.
const CAPABILITIES: &str = "ALL AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN DAC_OVERRIDE \
    DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD \
    NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID SYSLOG SYS_ADMIN \
    SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG \
    WAKE_ALARM";
/// The limits of setrlimit(2) that engines support.
const ULIMITS: &str = "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";
/// The sysctls that a container can set for itself, in addition to `net.*` and `fs.mqueue.*`.
const SYSCTLS: &str = "kernel.domainname kernel.msgmax kernel.msgmnb kernel.msgmni kernel.sem kernel.shm_rmid_forced kernel.shmall kernel.shmmax \
    kernel.shmmni";

/// `logging`.
const LOGGING: Table = Table { name: "'logging'", extensible: true, keys: &[("driver", Used), ("options", Used)] };

type Reader = fn(&Value<'_>, &mut Log<'_>) -> Option<ContainerOption>;

/// Each container key with its reader. The order is part of the revision, so new keys go last.
const KEYS: &[(&str, Reader)] = &[
    ("user", |v, log| container_user(v, log).map(ContainerOption::User)),
    ("hostname", |v, log| hostname(v, log).map(ContainerOption::Hostname)),
    ("cap_add", |v, log| each(v, log, "capability", CAPABILITY, capability).map(ContainerOption::CapAdd)),
    ("cap_drop", |v, log| each(v, log, "capability", CAPABILITY, capability).map(ContainerOption::CapDrop)),
    ("privileged", |v, log| v.boolean(log)?.then_some(ContainerOption::Privileged)),
    ("read_only", |v, log| v.boolean(log)?.then_some(ContainerOption::ReadOnly)),
    // `false` is kept too, because an engine can be configured to add an init by default.
    ("init", |v, log| v.boolean(log).map(ContainerOption::Init)),
    ("tmpfs", |v, log| tmpfs(v, log).map(ContainerOption::Tmpfs)),
    ("shm_size", |v, log| amounts::bytes(v, log).map(ContainerOption::ShmSize)),
    ("ulimits", |v, log| ulimits(v, log).map(ContainerOption::Ulimits)),
    ("sysctls", |v, log| sysctls(v, log).map(ContainerOption::Sysctls)),
    ("group_add", |v, log| each(v, log, "group", GROUP, group).map(ContainerOption::GroupAdd)),
    ("security_opt", |v, log| each(v, log, "security option", SECURITY, security).map(ContainerOption::SecurityOpt)),
    ("extra_hosts", |v, log| hosts(v, log).map(ContainerOption::ExtraHosts)),
    ("devices", |v, log| devices(v, log).map(ContainerOption::Devices)),
    ("cpuset", |v, log| cpuset(v, log).map(ContainerOption::Cpuset)),
    ("oom_score_adj", |v, log| score(v, log).map(ContainerOption::OomScoreAdj)),
    ("tty", |v, log| v.boolean(log)?.then_some(ContainerOption::Tty)),
    ("stdin_open", |v, log| v.boolean(log)?.then_some(ContainerOption::StdinOpen)),
    ("pid", peers::pid),
    ("ipc", peers::ipc),
    ("configs", |v, log| files::files(v, "/", log).map(ContainerOption::Configs)),
    ("secrets", |v, log| files::files(v, "/run/secrets/", log).map(ContainerOption::Secrets)),
    ("annotations", |v, log| texts(v, log).map(ContainerOption::Annotations)),
    ("logging", |v, log| logging(v, log).map(ContainerOption::Logging)),
    ("network_mode", peers::network_mode),
    ("pull_policy", super::pulls::never_pull),
    // `pulls::pull_policies` reads this key.
    ("pull_refresh_after", |_, _| None),
    // `attach` has no effect, because a deploy never shows the output of containers.
    ("attach", |v, log| v.boolean(log).and(None)),
    ("dns", |v, log| dns::servers(v, log).map(ContainerOption::DnsServers)),
    ("dns_search", |v, log| dns::words(v, log).map(ContainerOption::DnsSearch)),
    ("dns_opt", |v, log| dns::words(v, log).map(ContainerOption::DnsOptions)),
    ("runtime", |v, log| engine::name(v, log).map(ContainerOption::Runtime)),
    ("post_start", |v, log| hooks::hooks(v, log).map(ContainerOption::PostStart)),
    ("pre_stop", |v, log| hooks::hooks(v, log).map(ContainerOption::PreStop)),
    ("memswap_limit", |v, log| limits::memory_swap(v, log).map(ContainerOption::MemorySwap)),
    ("mem_swappiness", |v, log| limits::swappiness(v, log).map(ContainerOption::MemorySwappiness)),
    ("oom_kill_disable", |v, log| v.boolean(log)?.then_some(ContainerOption::OomKillDisable)),
    ("blkio_config", |v, log| limits::block_io(v, log).map(ContainerOption::BlockIo)),
    ("domainname", |v, log| engine::name(v, log).map(ContainerOption::DomainName)),
    ("uts", |v, log| engine::is_host(v, log)?.then_some(ContainerOption::HostUts)),
    ("userns_mode", |v, log| engine::name(v, log).map(ContainerOption::UserNamespace)),
    ("mac_address", |v, log| engine::mac_address(v, log).map(ContainerOption::MacAddress)),
    ("cgroup", |v, log| engine::is_host(v, log).map(ContainerOption::HostCgroupNamespace)),
    ("cgroup_parent", |v, log| engine::name(v, log).map(ContainerOption::CgroupParent)),
    ("device_cgroup_rules", |v, log| each(v, log, "rule", RULE, device_rule).map(ContainerOption::DeviceCgroupRules)),
    ("storage_opt", |v, log| texts(v, log).map(ContainerOption::StorageOptions)),
    ("use_api_socket", engine::api_socket),
    ("volumes_from", |v, log| peers::volumes_from(v, log).map(ContainerOption::VolumesFrom)),
    ("cpu_count", engine::windows_only),
    ("cpu_percent", engine::windows_only),
    ("credential_spec", engine::windows_only),
    ("isolation", engine::windows_only),
];

/// Reads the container options of a service.
pub(super) fn options(fields: &Fields<'_>, log: &mut Log<'_>) -> Vec<ContainerOption> {
    let mut found: Vec<ContainerOption> = KEYS.iter().filter_map(|(key, read)| read(fields.get(key)?, log)).collect();
    separate_profile(&mut found);
    found.extend(limits::cpu_scheduling(fields, log));
    found.extend(fields.get("devices").and_then(cdi_devices));
    found.extend(health::start_interval(fields, log).map(ContainerOption::StartInterval));
    peers::check_network_keys(fields, &found, log);
    if let Some(at) = fields.get("hostname").filter(|_| found.contains(&ContainerOption::HostUts)) {
        at.error(log, "'hostname' cannot be combined with 'uts: host'", "keep one of the two");
    }
    let sets_network = |option: &ContainerOption| matches!(option, ContainerOption::Sysctls(set) if set.keys().any(|name| name.starts_with("net.")));
    if let Some(at) = fields.get("sysctls")
        && found.contains(&ContainerOption::HostNetwork)
        && found.iter().any(sets_network)
    {
        let what = "net.* sysctls cannot be set with 'network_mode: host'";
        at.error(log, what, "remove them, and set them on the hosts");
    }
    found
}

/// Returns the `user` of a host process, and refuses all keys that apply only to containers.
pub(super) fn process_user(fields: &Fields<'_>, log: &mut Log<'_>) -> Option<String> {
    if let Some(at) = fields.get("healthcheck").filter(|_| health::start_interval(fields, log).is_some()) {
        at.warn_once(
            log,
            "'start_interval' has no effect on a process, which is checked often at startup",
            "remove it",
        );
    }
    for key in KEYS.iter().map(|(key, _)| *key).chain(limits::CPU_KEYS).filter(|key| *key != "user") {
        if let Some(member) = fields.member(key) {
            let note = if matches!(key, "configs" | "secrets") { " that reads host files directly" } else { "" };
            let what = format!("'{key}' is only for containers, and this service is a host process{note}");
            log.error(member.mark, &member.value.path, what, "remove it, or add an 'image'");
        }
    }
    user(fields.get("user")?, log)
}

fn user(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let text = value.text(log, USER)?;
    let is_name = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_graphic());
    if !text.split(':').all(is_name) || text.split(':').count() > 2 {
        value.error(log, format!("{} is not a valid user", quoted(text)), USER);
        return None;
    }
    Some(text.to_string())
}

/// Reads `user` of a container. Docker treats an empty part as root, which happens if `${UID}:${GID}` are unset.
fn container_user(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let text = value.text(log, USER)?;
    match text.split_once(':') {
        Some(("", group)) if !group.contains(':') => {
            value.warn_once(log, format!("{} names no user, so the container runs as root", quoted(text)), USER);
            Some(text.to_string())
        }
        Some((_, "")) => Some(text.to_string()),
        Some(_) | None => user(value, log),
    }
}

/// Reads `hostname`. Only its length is checked, because engines accept any name that the kernel does.
fn hostname(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let text = value.text(log, HOSTNAME)?;
    let limit = if is_template(text) { MAX_HOSTNAME_TEMPLATE } else { MAX_HOSTNAME };
    if text.len() > limit {
        value.error(log, format!("a host name has at most {limit} bytes"), HOSTNAME);
        return None;
    }
    Some(text.to_string())
}

/// Reads a list of strings, each validated and normalized by `read`. Returns `None` for an empty list.
fn each(
    value: &Value<'_>,
    log: &mut Log<'_>,
    what: &str,
    remedy: &str,
    read: fn(&str) -> Option<String>,
) -> Option<Vec<String>> {
    let mut found = Vec::new();
    for item in value.list(log, remedy)? {
        let Some(text) = item.scalar(log, "a string", remedy) else { continue };
        match read(text) {
            Some(text) => found.push(text),
            None => item.error(log, format!("{} is not a valid {what}", quoted(text)), remedy),
        }
    }
    (!found.is_empty()).then_some(found)
}

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

fn capability(text: &str) -> Option<String> {
    let upper = text.to_ascii_uppercase();
    let short = upper.trim_prefix("CAP_");
    is_among(short, CAPABILITIES).then(|| short.to_string())
}

fn group(text: &str) -> Option<String> {
    (!text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic())).then(|| text.to_string())
}

/// Validates an item of `security_opt`. Docker's deprecated `:` separator is normalized to `=`.
fn security(text: &str) -> Option<String> {
    let (name, value) = text.split_once(['=', ':']).unwrap_or((text, ""));
    let is_known = match name {
        "no-new-privileges" | "writable-cgroups" => value.is_empty() || is_among(value, BOOLEANS),
        "seccomp" => matches!(value, "unconfined" | "builtin") || value.starts_with('{'),
        "systempaths" => value == "unconfined",
        // The last two are Podman's.
        "apparmor" | "label" | "mask" | "unmask" => !value.is_empty(),
        _ => false,
    };
    is_known.then(|| if value.is_empty() { name.to_string() } else { format!("{name}={value}") })
}

/// Moves an inline seccomp profile from `security_opt` into its own option. The loader has put it in place of its path.
fn separate_profile(options: &mut Vec<ContainerOption>) {
    let mut profile = None;
    options.retain_mut(|option| {
        let ContainerOption::SecurityOpt(texts) = option else { return true };
        let found = texts.extract_if(.., |text| text.starts_with("seccomp={")).last();
        profile = found.and_then(|text| Some(Content(text.split_once('=')?.1.to_string())));
        !texts.is_empty()
    });
    options.extend(profile.map(ContainerOption::SeccompProfile));
}

fn device_rule(text: &str) -> Option<String> {
    let is_number = |part: &str| part == "*" || part.parse::<u32>().is_ok();
    let words: Vec<&str> = text.split(' ').collect();
    let ["a" | "b" | "c", numbers, access] = words.as_slice() else { return None };
    let (major, minor) = numbers.split_once(':')?;
    (is_number(major) && is_number(minor) && is_access(access)).then(|| text.to_string())
}

/// True for a device access string made of the letters `rwm`: read, write, mknod.
fn is_access(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| matches!(b, b'r' | b'w' | b'm'))
}

fn tmpfs(value: &Value<'_>, log: &mut Log<'_>) -> Option<BTreeMap<String, String>> {
    let items = match &value.node.kind {
        Kind::List(items) => value.items(items),
        Kind::Scalar(_) | Kind::Map(_) => Vec::from([value.clone()]),
    };
    let mut found = BTreeMap::new();
    for item in items {
        let Some(text) = item.text(log, TMPFS) else { continue };
        let (path, options) = text.split_once(':').unwrap_or((text, ""));
        if path.starts_with('/') && path != "/" {
            found.insert(path.to_string(), options.to_string());
        } else {
            item.error(log, format!("{} is not a valid mount target", quoted(path)), TMPFS);
        }
    }
    (!found.is_empty()).then_some(found)
}

pub(super) fn ulimits(value: &Value<'_>, log: &mut Log<'_>) -> Option<BTreeMap<String, Ulimit>> {
    let mut found = BTreeMap::new();
    for member in value.map(log, "write 'nofile: 65536' lines")? {
        if !is_among(member.name, ULIMITS) {
            let remedy = format!("write one of {ULIMITS}");
            log.error(member.mark, &member.value.path, format!("unknown ulimit {}", quoted(member.name)), remedy);
        } else if let Some(limit) = ulimit(&member.value, log) {
            found.insert(member.name.to_string(), limit);
        }
    }
    (!found.is_empty()).then_some(found)
}

fn ulimit(value: &Value<'_>, log: &mut Log<'_>) -> Option<Ulimit> {
    if !matches!(value.node.kind, Kind::Map(_)) {
        return amount(value, log).map(|both| Ulimit { soft: both, hard: both });
    }
    let fields = Fields::read(&schema::ULIMIT, value, log)?;
    let (Some(soft), Some(hard)) = (fields.get("soft"), fields.get("hard")) else {
        value.error(log, "a limit needs both 'soft' and 'hard'", ULIMIT);
        return None;
    };
    let limit = Ulimit { soft: amount(soft, log)?, hard: amount(hard, log)? };
    // -1 means unlimited, which is above every other value.
    let size = |amount: i64| u64::try_from(amount).unwrap_or(u64::MAX);
    if size(limit.soft) > size(limit.hard) {
        value.error(log, "the soft limit is above the hard one", "lower 'soft', or raise 'hard'");
        return None;
    }
    Some(limit)
}

fn amount(value: &Value<'_>, log: &mut Log<'_>) -> Option<i64> {
    let found = value.scalar(log, "a whole number", ULIMIT)?.parse::<i64>().ok().filter(|amount| *amount >= -1);
    if found.is_none() {
        value.type_error(log, "a whole number", ULIMIT);
    }
    found
}

fn sysctls(value: &Value<'_>, log: &mut Log<'_>) -> Option<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    labels::each(value, log, |name, text, at, mark, log| {
        if name.starts_with("net.") || name.starts_with("fs.mqueue.") || is_among(name, SYSCTLS) {
            found.insert(name.to_string(), text.to_string());
        } else {
            log.error(mark, &at.path, format!("{} cannot be set per container", quoted(name)), SYSCTL);
        }
    });
    (!found.is_empty()).then_some(found)
}

/// Reads name-value pairs that only the engine interprets. Returns `None` if there are none.
fn texts(value: &Value<'_>, log: &mut Log<'_>) -> Option<BTreeMap<String, String>> {
    let found = labels::pairs(value, log);
    (!found.is_empty()).then_some(found)
}

fn logging(value: &Value<'_>, log: &mut Log<'_>) -> Option<Logging> {
    let fields = Fields::read(&LOGGING, value, log)?;
    let driver = fields.get("driver").and_then(|v| v.text(log, "write the name of a driver, as in journald"));
    let driver = driver.filter(|name| !name.is_empty());
    let options = fields.get("options").and_then(|v| texts(v, log)).unwrap_or_default();
    let found = Logging { driver: driver.map(ToString::to_string), options };
    (found != Logging::default()).then_some(found)
}

pub(super) fn hosts(value: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<String>> {
    let mut found = Vec::new();
    let mut add = |name: &str, address: &str, at: &Value<'_>, log: &mut Log<'_>| {
        let address = address.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(address);
        if name.is_empty() || name.contains(char::is_whitespace) {
            at.error(log, format!("{} is not a valid host name", quoted(name)), HOSTS);
        } else if address != "host-gateway" && address.parse::<IpAddr>().is_err() {
            at.error(log, format!("{} is not an IP address", quoted(address)), HOSTS);
        } else {
            found.push(format!("{name}:{address}"));
        }
    };
    match &value.node.kind {
        Kind::Map(_) => {
            for member in value.map(log, HOSTS)? {
                let addresses = match &member.value.node.kind {
                    Kind::List(items) => member.value.items(items),
                    Kind::Scalar(_) | Kind::Map(_) => Vec::from([member.value.clone()]),
                };
                for at in addresses {
                    if let Some(address) = at.text(log, HOSTS) {
                        add(member.name, address, &at, log);
                    }
                }
            }
        }
        Kind::List(items) => {
            for item in value.items(items) {
                let Some(text) = item.text(log, HOSTS) else { continue };
                // Prefer `=` as the separator, because IPv6 addresses contain colons.
                let (name, address) = text.split_once('=').or_else(|| text.split_once(':')).unwrap_or((text, ""));
                add(name, address, &item, log);
            }
        }
        Kind::Scalar(_) => value.type_error(log, "a mapping or a list", HOSTS),
    }
    (!found.is_empty()).then_some(found)
}

/// Reads the items of `devices` that are host paths.
fn devices(value: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<HostDevice>> {
    let items = value.list(log, DEVICE)?;
    let paths = items.iter().filter(|item| cdi_name(item).is_none());
    let found: Vec<HostDevice> = paths.filter_map(|item| device(item, log)).collect();
    (!found.is_empty()).then_some(found)
}

/// Reads the items of `devices` that are Container Device Interface (CDI) names.
fn cdi_devices(value: &Value<'_>) -> Option<ContainerOption> {
    let Kind::List(items) = &value.node.kind else { return None };
    let ids: Vec<String> = value.items(items).iter().filter_map(cdi_name).map(ToString::to_string).collect();
    let request = EngineDevices { driver: Some("cdi".to_string()), ids, ..EngineDevices::default() };
    (!request.ids.is_empty()).then(|| ContainerOption::EngineDevices(Vec::from([request])))
}

/// The name in an item of `devices`, if it has the form `VENDOR/CLASS=NAME`.
fn cdi_name<'t>(item: &Value<'t>) -> Option<&'t str> {
    let text = item.node.get("source").unwrap_or(item.node).text();
    let (kind, name) = text.split_once('=')?;
    (kind.starts_with(char::is_alphabetic) && kind.contains('/') && !name.is_empty()).then_some(text)
}

fn device(item: &Value<'_>, log: &mut Log<'_>) -> Option<HostDevice> {
    let parts = if let Kind::Map(_) = item.node.kind {
        let fields = Fields::read(&schema::HOST_DEVICE, item, log)?;
        ["source", "target", "permissions"].map(|key| fields.get(key).and_then(|v| v.text(log, DEVICE)))
    } else {
        let mut parts = item.text(log, DEVICE)?.splitn(3, ':');
        [(); 3].map(|()| parts.next())
    };
    let [source, target, permissions] = parts.map(|part| part.filter(|part| !part.is_empty()));
    let source = source.unwrap_or_default();
    // `/dev/sda:r` has no target.
    let (target, permissions) = match (target, permissions) {
        (Some(access), None) if is_access(access) => (None, Some(access)),
        both => both,
    };
    let target = target.unwrap_or(source);
    let permissions = permissions.unwrap_or("rwm");
    let is_good = [source, target].iter().all(|path| path.starts_with('/')) && is_access(permissions);
    if !is_good {
        let text = format!("{source}:{target}:{permissions}");
        item.error(log, format!("{} is not a valid device", quoted(&text)), DEVICE);
        return None;
    }
    Some(HostDevice { source: source.to_string(), target: target.to_string(), permissions: permissions.to_string() })
}

fn cpuset(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let text = value.text(log, CPUSET)?;
    let is_good = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        matches!((first.parse::<u16>(), last.parse::<u16>()), (Ok(first), Ok(last)) if first <= last)
    };
    if !text.split(',').all(is_good) {
        value.error(log, format!("{} is not a valid CPU set", quoted(text)), CPUSET);
        return None;
    }
    Some(text.to_string())
}

fn score(value: &Value<'_>, log: &mut Log<'_>) -> Option<i16> {
    let text = value.scalar(log, "a whole number", SCORE)?;
    let found = text.parse::<i16>().ok().filter(|score| (-1_000..=1_000).contains(score));
    if found.is_none() {
        value.error(log, format!("{} is not a valid OOM score", quoted(text)), SCORE);
    }
    found
}
