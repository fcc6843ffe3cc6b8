//! `dunlin agent`: merges the command line and the configuration file into settings, and runs the agent.

mod logging;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use dunlin_agent::identity::setup::SetupError;
use dunlin_agent::identity::turned_away;
use dunlin_agent::network::{NetworkMode, NetworkSettings, TUNNEL_PORT};
use dunlin_agent::settings::{PORT, Settings, UpgradePolicy, WorkloadDns};
use dunlin_core::amount::{Dialect, parse_cpus, parse_duration, parse_size};
use dunlin_drivers::PublishOn;
use dunlin_gossip::model::{DeviceGroup, ExtraCapacity, ExtraResources, MAX_DEVICES, Resources, device_kind};
use dunlin_host::gpus;
use dunlin_names::Fqdn;
use ipnet::IpNet;
use serde::Deserialize;

use super::CommandResult;
use crate::args::Agent;
use crate::failure::{Failure, Kind};
use crate::saved_text;

/// The default limit of UDP queries per second from one client to one DNS thread. An estimate: more than a client needs
/// for 1,000 names with a TTL of one second, and far less than saturates a core.
const DNS_RATE: u32 = 5_000;
/// The default number of replicas per minute that a node takes when rebalancing. An estimate: one at a time, with ten
/// seconds for each to start.
const REBALANCE: u32 = 6;
const MAX_REBALANCE: u32 = 6_000;
/// The allowed certificate lifetimes, in seconds.
const LIFETIMES: RangeInclusive<u64> = 10..=3_650 * 24 * 3_600;

/// The configuration file. Its keys have the names of the command line options.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
struct ConfigFile {
    join: Vec<String>,
    token_file: Option<std::path::PathBuf>,
    name: Option<String>,
    bind: Option<SocketAddr>,
    advertise: Option<SocketAddr>,
    second_address: Option<IpAddr>,
    publish_on: Option<String>,
    network: Option<String>,
    tunnel_port: Option<NonZeroU16>,
    dns: Vec<SocketAddr>,
    dns_allow: Vec<String>,
    dns_rate: Option<u32>,
    dns_forward: Vec<String>,
    workload_dns: Option<String>,
    domain: Option<String>,
    label: Vec<String>,
    zone: Option<String>,
    cpus: Option<String>,
    memory: Option<String>,
    reserve_cpus: Option<String>,
    reserve_memory: Option<String>,
    pids: Option<u64>,
    disk: Option<String>,
    device: Vec<String>,
    ports: Option<String>,
    rebalance: Option<u32>,
    image_cache: Option<String>,
    spare_images: Option<String>,
    certificate_lifetime: Option<String>,
    upgrades: Option<String>,
}

pub(super) fn run(args: &Agent, data_dir: &Path) -> CommandResult {
    if args.can_inherit_sockets {
        return Ok(ExitCode::SUCCESS);
    }
    // Nobody would read the sockets that systemd keeps, and an old systemd ignores the unit's request to close them.
    serve(args, data_dir).inspect_err(|_| dunlin_agent::close_dns_sockets())
}

fn serve(args: &Agent, data_dir: &Path) -> CommandResult {
    let failure = |error| match &error {
        dunlin_agent::AgentError::Setup(setup) => setup_failure(setup),
        dunlin_agent::AgentError::Removed(_) => Failure::new(Kind::Removed, error.to_string(), ""),
        other => Failure::failed(other.to_string()),
    };
    let mut current = settings(args, data_dir)?;
    logging::start();
    if turned_away::is_turned_away(data_dir) {
        if !turned_away::wait_for_decision(&current).map_err(failure)? {
            return Ok(ExitCode::SUCCESS);
        }
        // `dunlin node separate` may have changed the configuration file.
        current = settings(args, data_dir)?;
    }
    dunlin_agent::run(current).map_err(failure)?;
    Ok(ExitCode::SUCCESS)
}

/// Converts a setup error: exit code 2 if the arguments are wrong, 4 if the node was removed, 1 for any other cause.
pub(super) fn setup_failure(error: &SetupError) -> Failure {
    let kind = match error {
        SetupError::NoCluster { .. }
        | SetupError::NoToken { .. }
        | SetupError::Token(_)
        | SetupError::OtherCluster { .. } => Kind::Usage,
        SetupError::Removed { .. } => Kind::Removed,
        SetupError::Lock(_)
        | SetupError::Keys(_)
        | SetupError::Disk(_)
        | SetupError::Join(_)
        | SetupError::AlreadyMember { .. }
        | SetupError::Mark { .. }
        | SetupError::KeysMissing { .. }
        | SetupError::StateMissing { .. }
        | SetupError::Leftover { .. } => Kind::Failed,
    };
    Failure::new(kind, error.to_string(), "")
}

fn workload_dns(text: Option<&String>) -> Result<WorkloadDns, Failure> {
    match text.map(String::as_str) {
        None | Some("auto") => Ok(WorkloadDns::Auto),
        Some("off") => Ok(WorkloadDns::Off),
        Some(text) => {
            let wrong = |why: &str| {
                let remedy = "dunlin agent --workload-dns 172.17.0.1, or auto, or off";
                Failure::usage(format!("workload-dns {text}: {why}"), remedy)
            };
            match text.parse::<IpAddr>() {
                Ok(ip) if ip.is_loopback() || ip.is_unspecified() => {
                    Err(wrong("containers cannot reach this host at that address"))
                }
                Ok(ip) => Ok(WorkloadDns::At(ip)),
                Err(error) => Err(wrong(&error.to_string())),
            }
        }
    }
}

fn publish_on(text: Option<&str>) -> Result<PublishOn, Failure> {
    text.map_or(Ok(PublishOn::Auto), str::parse).map_err(|wrong| Failure::usage(wrong, "dunlin agent --publish-on all"))
}

fn upgrades(text: Option<&str>) -> Result<UpgradePolicy, Failure> {
    text.map_or(Ok(UpgradePolicy::Cluster), str::parse).map_err(|wrong| Failure::usage(wrong, "--upgrades local"))
}

/// Parses the first mode that is set, in the order: command line, environment, file.
fn network_mode(sources: [Option<String>; 3]) -> Result<NetworkMode, Failure> {
    let text = sources.into_iter().flatten().find(|text| !text.is_empty());
    text.as_deref()
        .map_or(Ok(NetworkMode::Auto), str::parse)
        .map_err(|wrong| Failure::usage(wrong, "dunlin agent --network off"))
}

/// The DNS zone if `--domain` is not set.
pub(super) const DEFAULT_DOMAIN: &str = "dunlin.internal";

/// Validates the DNS zone. The empty name, which an unset variable gives, is rejected because it is the DNS root.
fn domain(text: Option<String>) -> Result<String, Failure> {
    let Some(text) = text else { return Ok(DEFAULT_DOMAIN.to_owned()) };
    if Fqdn::parse(&text).wire().is_none_or(|wire| wire.is_empty()) {
        let wrong = format!("domain {text:?}: expected a DNS name of at most 254 bytes, 1 to 63 per label");
        return Err(Failure::usage(wrong, "--domain cluster.example.org, or omit it for dunlin.internal"));
    }
    Ok(text)
}

/// Merges the options with the configuration file that they name.
pub(super) fn settings(args: &Agent, data_dir: &Path) -> Result<Settings, Failure> {
    let file = args.config.as_deref().map(config_file).transpose()?.unwrap_or_default();
    let name = match args.name.as_ref().or(file.name.as_ref()) {
        Some(text) => Some(
            dunlin_host::parse_name(text)
                .map_err(|e| Failure::usage(format!("name {text}: {e}"), "dunlin agent --name oslo"))?,
        ),
        None => None,
    };
    let advertise = args.advertise.or(file.advertise);
    let join = first_filled(&args.join, file.join);
    let bind = args.bind.or(file.bind);
    let api_bind = bind.map_or_else(|| dunlin_host::default_api_bind(advertise, &join), |bind| bind.ip());
    let bind = bind.unwrap_or_else(|| SocketAddr::new(dunlin_host::default_bind(), PORT));
    let found = dunlin_host::capacity();
    let declared = devices(&first_filled(&args.device, file.device))?;
    let (devices, gpus) = gpus::merge_declared(declared, gpus::find(Path::new("/")));
    let keeper = std::env::current_exe().map_err(|e| Failure::failed(format!("cannot find this binary: {e}")))?;
    Ok(Settings {
        data_dir: data_dir.to_owned(),
        join,
        token: token(args, std::env::var("DUNLIN_TOKEN").ok(), file.token_file.as_deref())?,
        token_file: file.token_file,
        name,
        bind,
        api_bind,
        advertise,
        dns: first_filled(&args.dns, file.dns),
        dns_allow: parse_networks(&first_filled(&args.dns_allow, file.dns_allow))?,
        dns_rate: Some(args.dns_rate.or(file.dns_rate).unwrap_or(DNS_RATE)).filter(|rate| *rate > 0),
        dns_forward: parse_all(&first_filled(&args.dns_forward, file.dns_forward), "--dns-forward 192.0.2.53")?,
        workload_dns: workload_dns(args.workload_dns.as_ref().or(file.workload_dns.as_ref()))?,
        domain: domain(args.domain.clone().or(file.domain))?,
        labels: labels(&first_filled(&args.label, file.label), args.zone.as_ref().or(file.zone.as_ref()))?,
        allocatable: Resources {
            cpu_milli: offered_amount(
                "cpus",
                parse_cpus,
                found.cpu_milli,
                choose_pair([&args.cpus, &args.reserve_cpus], [&file.cpus, &file.reserve_cpus]),
            )?,
            memory_bytes: offered_amount(
                "memory",
                parse_size,
                found.memory_bytes,
                choose_pair([&args.memory, &args.reserve_memory], [&file.memory, &file.reserve_memory]),
            )?,
        },
        supply: ExtraCapacity {
            further: ExtraResources {
                pids: args.pids.or(file.pids).unwrap_or_else(dunlin_host::pids),
                disk_bytes: disk(args.disk.as_ref().or(file.disk.as_ref()), data_dir)?,
            },
            devices,
        },
        second_address: args.second_address.or(file.second_address),
        gpus,
        publish_on: publish_on(args.publish_on.as_deref().or(file.publish_on.as_deref()))?,
        network: NetworkSettings {
            mode: network_mode([args.network.clone(), std::env::var("DUNLIN_NETWORK").ok(), file.network])?,
            port: args.tunnel_port.or(file.tunnel_port).map_or(TUNNEL_PORT, NonZeroU16::get),
        },
        rebalance: rebalance(args.rebalance.or(file.rebalance))?,
        image_cache: image_cache(args.image_cache.as_deref().or(file.image_cache.as_deref()))?,
        spare_images: spare_images(args.spare_images.as_deref().or(file.spare_images.as_deref()))?,
        ports: ports(args.ports.as_deref().or(file.ports.as_deref()))?,
        certificate_lifetime: lifetime(args.certificate_lifetime.as_deref().or(file.certificate_lifetime.as_deref()))?,
        upgrades: upgrades(args.upgrades.as_deref().or(file.upgrades.as_deref()))?,
        keeper,
    })
}

/// Parses each value of a repeated option. A parse error is already a complete message.
fn parse_all<T: std::str::FromStr<Err = String>>(texts: &[String], example: &str) -> Result<Vec<T>, Failure> {
    texts.iter().map(|text| text.parse().map_err(|wrong: String| Failure::usage(wrong, example))).collect()
}

/// Reads the networks of `--dns-allow`. Without a prefix length, a network is a single address.
fn parse_networks(texts: &[String]) -> Result<Vec<IpNet>, Failure> {
    let parse = |text: &String| {
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        network.map_err(|_| Failure::usage(format!("{text} is not a network"), "--dns-allow 192.0.2.0/24"))
    };
    texts.iter().map(parse).collect()
}

fn first_filled<T: Clone>(arguments: &[T], file: Vec<T>) -> Vec<T> {
    if arguments.is_empty() { file } else { arguments.to_vec() }
}

fn config_file(path: &Path) -> Result<ConfigFile, Failure> {
    let text = saved_text::read_file(path)
        .map_err(|e| Failure::usage(format!("{}: {e}", path.display()), "name the file with --config F"))?;
    // toml's message includes the line, column and key.
    toml::from_str(&text).map_err(|e| Failure::usage(format!("{}: {e}", path.display()), "correct the file"))
}

/// Reads the join token from the command line, else the environment, else the configured token file. That file may have
/// been deleted after the join.
fn token(args: &Agent, variable: Option<String>, file: Option<&Path>) -> Result<Option<String>, Failure> {
    // Ignore an empty variable: a member needs no token, but its systemd unit may still set one to nothing.
    let variable = variable.filter(|text| args.token_file.is_none() && !text.trim().is_empty());
    if let Some(token) = args.token.clone().or(variable) {
        return Ok(Some(token.trim().to_owned()));
    }
    let Some(path) = args.token_file.as_deref().or(file) else { return Ok(None) };
    match saved_text::read_file(path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound && args.token_file.is_none() => Ok(None),
        Err(e) => Err(Failure::usage(format!("{}: {e}", path.display()), "dunlin token create > FILE on a member")),
    }
}

fn labels(pairs: &[String], zone: Option<&String>) -> Result<BTreeMap<String, String>, Failure> {
    let mut labels = BTreeMap::new();
    for pair in pairs {
        let (key, value) = pair
            .split_once('=')
            .filter(|(key, _)| !key.is_empty())
            .ok_or_else(|| Failure::usage(format!("label {pair}: expected K=V"), "dunlin agent --label disk=ssd"))?;
        if let Some(remedy) = dunlin_core::view::candidates::find_label_remedy(key, value) {
            return Err(Failure::usage(format!("label {pair}: {value:?} is not a valid {key}"), remedy));
        }
        labels.insert(key.to_owned(), value.to_owned());
    }
    if let Some(zone) = zone {
        labels.insert("zone".to_owned(), zone.clone());
    }
    Ok(labels)
}

fn disk(given: Option<&String>, data_dir: &Path) -> Result<u64, Failure> {
    let Some(text) = given else { return Ok(dunlin_host::disk(data_dir)) };
    parse_size(text, Dialect::Dunlin)
        .ok_or_else(|| Failure::usage(format!("disk {text}: expected a size"), "--disk 100G"))
}

/// Parses `--device` values such as `gpu=4` or `gpu=4:T4`.
fn devices(values: &[String]) -> Result<Vec<DeviceGroup>, Failure> {
    let mut groups = Vec::new();
    let mut all = 0;
    for text in values {
        let wrong = |what: &str| Failure::usage(format!("device {text}: {what}"), "--device gpu=4:T4");
        let (kind, rest) = text
            .split_once('=')
            .filter(|(kind, _)| !kind.is_empty())
            .ok_or_else(|| wrong("expected KIND=COUNT[:MODEL]"))?;
        let (count, model) = rest.split_once(':').unwrap_or((rest, ""));
        let count: u32 = count.parse().map_err(|_| wrong("COUNT must be a whole number"))?;
        all += count as usize;
        if all > MAX_DEVICES {
            return Err(wrong(&format!("a node has at most {MAX_DEVICES} devices")));
        }
        groups.push(DeviceGroup { kind: device_kind(kind).to_owned(), model: model.to_owned(), count });
    }
    Ok(groups)
}

/// A parser for a CPU count or a size.
type ParseAmount = fn(&str, Dialect) -> Option<u64>;

/// Chooses the source of a pair of exclusive options, such as `--cpus` and `--reserve-cpus`. If the command line sets
/// either one, both values in the file are ignored.
fn choose_pair<'a>(arguments: [&'a Option<String>; 2], file: [&'a Option<String>; 2]) -> [Option<&'a String>; 2] {
    let has_argument = arguments.iter().any(|text| text.is_some());
    if has_argument { arguments } else { file }.map(Option::as_ref)
}

/// Computes how much of a resource to offer: the configured amount, else the detected amount minus the reserve.
fn offered_amount(
    what: &str,
    read: ParseAmount,
    found: u64,
    [configured, reserved]: [Option<&String>; 2],
) -> Result<u64, Failure> {
    let amount = |option: &str, text: &String| {
        let example = if what == "cpus" { "1.5" } else { "2G" };
        let wrong = || Failure::usage(format!("{option} {text}: expected an amount"), format!("--{option} {example}"));
        read(text, Dialect::Dunlin).ok_or_else(wrong)
    };
    let option = format!("reserve-{what}");
    match (configured, reserved) {
        (Some(_), Some(_)) => {
            Err(Failure::usage(format!("{what} and {option} cannot be used together"), "set only one of them"))
        }
        (Some(text), None) => amount(what, text),
        (None, Some(text)) => found.checked_sub(amount(&option, text)?).filter(|left| *left > 0).ok_or_else(|| {
            Failure::usage(format!("{option} {text}: this leaves nothing for workloads"), "reserve less for the host")
        }),
        (None, None) => Ok(found),
    }
}

/// Parses a certificate lifetime such as `90d`, `12h`, `30m` or `20s`. It needs its unit: OpenSSL counts days, and a
/// `365` that is read as seconds would let the certificate expire during a short outage.
fn lifetime(text: Option<&str>) -> Result<Duration, Failure> {
    let Some(text) = text else { return Ok(dunlin_transport::CERTIFICATE_LIFETIME) };
    match parse_duration(text.trim(), Dialect::Dunlin).map(|lifetime| lifetime.as_secs()) {
        Some(seconds) if LIFETIMES.contains(&seconds) => Ok(Duration::from_secs(seconds)),
        Some(_) => Err(Failure::usage(
            format!("certificate lifetime {text}: expected 10s to 3650d"),
            "--certificate-lifetime 90d",
        )),
        None => Err(Failure::usage(
            format!("certificate lifetime {text}: expected a number and s, m, h or d"),
            "--certificate-lifetime 90d",
        )),
    }
}

fn rebalance(configured: Option<u32>) -> Result<u32, Failure> {
    let per_minute = configured.unwrap_or(REBALANCE);
    if per_minute > MAX_REBALANCE {
        let wrong = format!("rebalance {per_minute}: at most {MAX_REBALANCE} replicas per minute");
        return Err(Failure::usage(wrong, format!("--rebalance {REBALANCE}")));
    }
    Ok(per_minute)
}

fn image_cache(text: Option<&str>) -> Result<bool, Failure> {
    match text {
        None | Some("on") => Ok(true),
        Some("off") => Ok(false),
        Some(text) => Err(Failure::usage(format!("image-cache {text}: expected on or off"), "--image-cache off")),
    }
}

fn spare_images(text: Option<&str>) -> Result<u64, Failure> {
    let text = text.unwrap_or("5G");
    parse_size(text, Dialect::Dunlin)
        .ok_or_else(|| Failure::usage(format!("spare-images {text}: expected a size"), "--spare-images 2G"))
}

fn ports(text: Option<&str>) -> Result<RangeInclusive<u16>, Failure> {
    let Some(text) = text else { return Ok(20_000..=32_000) };
    let parsed = text.split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
    match parsed {
        Some((a, b)) if 0 < a && a <= b => Ok(a..=b),
        _ => Err(Failure::usage(format!("ports {text}: expected A-B"), "--ports 20000-32000")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    #[test]
    fn port_range_that_runs_backwards_is_refused() {
        assert!(ports(Some("9-3")).is_err());
    }

    #[test]
    fn certificate_lifetime_has_a_unit_and_a_range() {
        assert_eq!(lifetime(Some("12h")).ok(), Some(Duration::from_secs(12 * 3_600)));
        assert!(["5s", "9999d", "90", "d", ""].iter().all(|text| lifetime(Some(text)).is_err()));
    }

    #[test]
    fn allowed_network_may_be_a_single_address() {
        let parse = |text: &str| parse_networks(&[text.to_owned()]).ok().map(|networks| networks[0].to_string());
        assert_eq!(parse("192.0.2.1").as_deref(), Some("192.0.2.1/32"));
        assert_eq!(parse("2001:db8::1/32").as_deref(), Some("2001:db8::1/32"));
        for wrong in ["", "10.0.0.0/33", "10.0.0/8", "::/129", "host/8", "10.0.0.0/"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn gpu_device_kind_is_case_insensitive() {
        let groups = devices(&["GPU=4:T4", "FPGA=1"].map(str::to_owned)).expect("they can be read");
        assert!(groups.iter().map(|group| group.kind.as_str()).eq(["gpu", "FPGA"]), "{groups:?}");
    }

    #[test]
    fn reserve_is_subtracted_and_command_line_overrides_file() {
        let offered = |arguments: [&str; 2], file: [&str; 2]| {
            let [arguments, file] =
                [arguments, file].map(|pair| pair.map(|text| Some(text.to_owned()).filter(|t| !t.is_empty())));
            offered_amount("cpus", parse_cpus, 4_000, choose_pair(arguments.each_ref(), file.each_ref())).ok()
        };
        assert_eq!(offered(["", ""], ["", ""]), Some(4_000));
        assert_eq!(offered(["8", ""], ["", ""]), Some(8_000));
        assert_eq!(offered(["", "0.5"], ["", ""]), Some(3_500));
        assert_eq!(offered(["", "4"], ["", ""]), None);
        assert_eq!(offered(["", ""], ["1", "1"]), None, "one of the two");
        assert_eq!(offered(["2", ""], ["", "0.5"]), Some(2_000), "the command line wins");
        assert_eq!(offered(["", "0.5"], ["1", ""]), Some(3_500));
    }

    #[test]
    fn token_option_overrides_variable() {
        let token = |words: &[&str], variable: Option<&str>| {
            let cli = Cli::try_parse_from(["dunlin", "agent"].iter().chain(words)).ok()?;
            let Command::Agent(args) = cli.command else { panic!("not agent") };
            token(&args, variable.map(str::to_owned), None).expect("it can be read")
        };
        // Any readable file can stand in for a token file.
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        assert!(token(&["--token-file", file], Some("v")).expect("the file's").starts_with("[package]"));
        assert_eq!(token(&["--token", "t"], Some("v")).as_deref(), Some("t"));
        assert_eq!(token(&[], Some("v")).as_deref(), Some("v"));
        assert_eq!(token(&[], Some(" ")), None, "a blank variable is ignored");
        assert_eq!(token(&["--token", "t", "--token-file", file], None), None, "one of the two");
    }

    #[test]
    fn first_network_mode_that_is_set_wins() {
        let mode = |sources: [&str; 3]| network_mode(sources.map(|text| Some(text.to_owned()))).ok();
        assert_eq!(mode(["", "", ""]), Some(NetworkMode::Auto));
        assert_eq!(mode(["", "off", "on"]), Some(NetworkMode::Off));
        assert_eq!(mode(["user-space", "off", "on"]), Some(NetworkMode::UserSpace));
        assert_eq!(mode(["yes", "", ""]), None);
    }

    #[test]
    fn missing_token_file_is_ignored_only_if_named_in_config_file() {
        let gone = Path::new("/none/dunlin.token");
        let token = |words: &[&str]| {
            let cli = Cli::try_parse_from(["dunlin", "agent"].iter().chain(words)).expect("it parses");
            let Command::Agent(args) = cli.command else { panic!("not agent") };
            token(&args, None, Some(gone))
        };
        assert_eq!(token(&[]).expect("no token is needed after the join"), None);
        assert!(token(&["--token-file", "/none/typed"]).is_err());
    }

    /// Parses these arguments into settings.
    fn parse_settings(words: &[&str]) -> Result<Settings, Failure> {
        let cli = Cli::try_parse_from(["dunlin", "agent"].iter().chain(words)).expect("it parses");
        let Command::Agent(args) = cli.command else { panic!("not agent") };
        settings(&args, Path::new("none"))
    }

    #[test]
    fn rebalance_rate_above_maximum_is_rejected_from_any_source() {
        let path = std::env::temp_dir().join(format!("dunlin-rebalance-{}.toml", std::process::id()));
        std::fs::write(&path, "rebalance = 6001").expect("a file");
        let file = path.to_str().expect("a readable path");
        let rebalance = |words: &[&str]| parse_settings(words).map(|settings| settings.rebalance);
        for words in [["--rebalance", "6001"], ["--config", file]] {
            let refused = rebalance(&words).expect_err("it is too much");
            assert!(refused.kind == Kind::Usage && refused.message().starts_with("rebalance 6001"), "{refused:?}");
        }
        assert_eq!(rebalance(&["--config", file, "--rebalance", "6000"]).ok(), Some(6_000), "the command line wins");
        std::fs::remove_file(&path).expect("cleanup");
    }

    #[test]
    fn workload_dns_rejects_addresses_that_containers_cannot_reach() {
        let given = |text: &str| workload_dns(Some(&text.to_owned()));
        for wrong in ["127.0.0.1", "127.41.0.2", "::1", "0.0.0.0", "::", "here"] {
            let refused = given(wrong).expect_err(wrong);
            assert!(refused.kind == Kind::Usage && refused.message().starts_with("workload-dns "), "{refused:?}");
        }
        assert_eq!(given("172.17.0.1").ok(), Some(WorkloadDns::At(IpAddr::from([172, 17, 0, 1]))));
        assert_eq!(given("off").ok(), Some(WorkloadDns::Off));
    }

    #[test]
    fn invalid_dns_labels_are_rejected() {
        let labels = |pair: &str| labels(&[pair.to_owned()], None);
        for wrong in ["dns-weight=lots", "dns-weight=70000", "DNS-Priority=", "dns-alpn=h2,,h3"] {
            let refused = labels(wrong).expect_err(wrong);
            assert!(refused.kind == Kind::Usage && refused.message().starts_with("label "), "{refused:?}");
        }
        for fine in ["dns-weight=65535", "dns-alpn=h2, h3", "disk="] {
            assert!(labels(fine).is_ok(), "{fine}");
        }
    }

    #[test]
    fn empty_or_overlong_domain_is_rejected() {
        let settings = |words: &[&str]| parse_settings(words).map(|settings| settings.domain);
        for wrong in ["", ".", &*"x".repeat(64), &*"x.".repeat(128)] {
            let refused = settings(&["--domain", wrong]).expect_err(wrong);
            assert!(refused.kind == Kind::Usage && refused.message().starts_with("domain"), "{refused:?}");
        }
        assert_eq!(settings(&["--domain", "Cluster.example."]).ok().as_deref(), Some("Cluster.example."));
        assert_eq!(settings(&[]).ok().as_deref(), Some("dunlin.internal"));
    }

    #[test]
    fn unknown_key_in_config_file_is_rejected() {
        assert!(toml::from_str::<ConfigFile>("zone = \"a\"\nlabel = [\"k=v\"]").is_ok());
        assert!(toml::from_str::<ConfigFile>("zonne = \"a\"").is_err());
    }
}
