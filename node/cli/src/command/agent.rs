//! `dunlin agent`: what was typed and what the configuration file says, made into complete settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use dunlin_agent::dns::resolvers::WorkloadDns;
use dunlin_agent::driver::PublishOn;
use dunlin_agent::host;
use dunlin_agent::host::gpus;
use dunlin_agent::identity::setup::SetupError;
use dunlin_agent::network::{NetworkMode, NetworkSettings, TUNNEL_PORT};
use dunlin_agent::settings::{PORT, Settings};
use dunlin_core::amount::{Dialect, parse_cpus, parse_duration, parse_size};
use dunlin_gossip::model::{DeviceGroup, Further, MAX_DEVICES, Resources, Supply, device_kind};
use dunlin_names::Fqdn;
use serde::Deserialize;

use super::Done;
use crate::args::Agent;
use crate::failure::{Failure, Kind};

/// Datagrams a second that one client may send to one thread of the DNS server: more than any client of 1,000 names that
/// live for a second needs, and far below what saturates a core. A guess.
const DNS_RATE: u32 = 5_000;
/// Replicas a minute that a node takes for its share. A guess: what starts within ten seconds, one after the other.
const REBALANCE: u32 = 6;
const MOST_REBALANCE: u32 = 6_000;
/// Seconds for which certificates may be good.
const LIFETIMES: RangeInclusive<u64> = 10..=3_650 * 24 * 3_600;

/// The configuration file: the same names as on the command line.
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
    certificate_lifetime: Option<String>,
}

pub(super) fn run(args: &Agent, data_dir: &Path) -> Done {
    let settings = settings(args, data_dir)?;
    tracing_subscriber::fmt()
        .with_env_filter(
            tracing_subscriber::EnvFilter::try_from_env("DUNLIN_LOG")
                .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info,hickory_proto=error")),
        )
        .with_writer(std::io::stderr)
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
        .init();
    dunlin_agent::run(settings).map_err(|error| match &error {
        dunlin_agent::AgentError::Setup(setup) => refused(setup),
        other => Failure::failed(other.to_string()),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// A refusal at the door: what was typed is wrong (exit code 2), or the world is (1).
pub(super) fn refused(error: &SetupError) -> Failure {
    let kind = match error {
        SetupError::NoCluster { .. }
        | SetupError::NoToken { .. }
        | SetupError::Token(_)
        | SetupError::OtherCluster { .. } => Kind::Usage,
        SetupError::Lock(_)
        | SetupError::Keys(_)
        | SetupError::Disk(_)
        | SetupError::Join(_)
        | SetupError::AlreadyMember { .. }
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
                    Err(wrong("containers do not reach this host there"))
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

/// The first mode that is set: typed, in the variable, in the file.
fn network_mode(sources: [Option<String>; 3]) -> Result<NetworkMode, Failure> {
    let text = sources.into_iter().flatten().find(|text| !text.is_empty());
    text.as_deref()
        .map_or(Ok(NetworkMode::Auto), str::parse)
        .map_err(|wrong| Failure::usage(wrong, "dunlin agent --network off"))
}

/// The zone of names unless `--domain` says otherwise.
pub(super) const DEFAULT_DOMAIN: &str = "dunlin.internal";

/// The zone of names. The empty name, as of a variable that is not set, is that of all names there are.
fn domain(text: Option<String>) -> Result<String, Failure> {
    let Some(text) = text else { return Ok(DEFAULT_DOMAIN.to_owned()) };
    if Fqdn::parse(&text).wire().is_none_or(|wire| wire.is_empty()) {
        let wrong = format!("domain {text:?}: expected a name, of 1 to 63 bytes between dots and 254 in all");
        return Err(Failure::usage(wrong, "--domain flock.example.org, or leave it out for dunlin.internal"));
    }
    Ok(text)
}

fn settings(args: &Agent, data_dir: &Path) -> Result<Settings, Failure> {
    let file = args.config.as_deref().map(config_file).transpose()?.unwrap_or_default();
    let name = match args.name.as_ref().or(file.name.as_ref()) {
        Some(text) => Some(
            host::named(text).map_err(|e| Failure::usage(format!("name {text}: {e}"), "dunlin agent --name oslo"))?,
        ),
        None => None,
    };
    let bind = args.bind.or(file.bind).unwrap_or_else(|| SocketAddr::new(host::everywhere(), PORT));
    let found = host::capacity();
    let declared = devices(&first_filled(&args.device, file.device))?;
    let (devices, gpus) = gpus::given(declared, gpus::find(Path::new("/")));
    let keeper = std::env::current_exe().map_err(|e| Failure::failed(format!("cannot find this binary: {e}")))?;
    Ok(Settings {
        data_dir: data_dir.to_owned(),
        join: first_filled(&args.join, file.join),
        token: token(args, std::env::var("DUNLIN_TOKEN").ok(), file.token_file.as_deref())?,
        token_file: file.token_file,
        name,
        bind,
        advertise: args.advertise.or(file.advertise),
        dns: first_filled(&args.dns, file.dns),
        dns_allow: parsed(&first_filled(&args.dns_allow, file.dns_allow), "--dns-allow 192.0.2.0/24")?,
        dns_rate: Some(args.dns_rate.or(file.dns_rate).unwrap_or(DNS_RATE)).filter(|rate| *rate > 0),
        dns_forward: parsed(&first_filled(&args.dns_forward, file.dns_forward), "--dns-forward 192.0.2.53")?,
        workload_dns: workload_dns(args.workload_dns.as_ref().or(file.workload_dns.as_ref()))?,
        domain: domain(args.domain.clone().or(file.domain))?,
        labels: labels(&first_filled(&args.label, file.label), args.zone.as_ref().or(file.zone.as_ref()))?,
        allocatable: Resources {
            cpu_milli: given(
                ("cpus", parse_cpus, found.cpu_milli),
                pair([&args.cpus, &args.reserve_cpus], [&file.cpus, &file.reserve_cpus]),
            )?,
            memory_bytes: given(
                ("memory", parse_size, found.memory_bytes),
                pair([&args.memory, &args.reserve_memory], [&file.memory, &file.reserve_memory]),
            )?,
        },
        supply: Supply {
            further: Further {
                pids: args.pids.or(file.pids).unwrap_or_else(host::pids),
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
        ports: ports(args.ports.as_deref().or(file.ports.as_deref()))?,
        certificate_lifetime: lifetime(args.certificate_lifetime.as_deref().or(file.certificate_lifetime.as_deref()))?,
        keeper,
    })
}

/// Texts that say by themselves what is wrong with them.
fn parsed<T: std::str::FromStr<Err = String>>(texts: &[String], example: &str) -> Result<Vec<T>, Failure> {
    texts.iter().map(|text| text.parse().map_err(|wrong: String| Failure::usage(wrong, example))).collect()
}

fn first_filled<T: Clone>(typed: &[T], file: Vec<T>) -> Vec<T> {
    if typed.is_empty() { file } else { typed.to_vec() }
}

fn config_file(path: &Path) -> Result<ConfigFile, Failure> {
    let text = std::fs::read_to_string(path)
        .map_err(|e| Failure::usage(format!("{}: {e}", path.display()), "name the file with --config F"))?;
    // toml's message carries line, column and key.
    toml::from_str(&text).map_err(|e| Failure::usage(format!("{}: {e}", path.display()), "correct the file"))
}

/// The join token: as typed, else of the variable, else of the configuration file, where it may be gone after the join.
fn token(args: &Agent, variable: Option<String>, file: Option<&Path>) -> Result<Option<String>, Failure> {
    // Who is a member needs none, and may have a unit that still sets the variable, to nothing.
    let variable = variable.filter(|text| args.token_file.is_none() && !text.trim().is_empty());
    if let Some(token) = args.token.clone().or(variable) {
        return Ok(Some(token.trim().to_owned()));
    }
    let Some(path) = args.token_file.as_deref().or(file) else { return Ok(None) };
    match std::fs::read_to_string(path) {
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
        if let Some(remedy) = dunlin_names::unreadable_label(key, value) {
            return Err(Failure::usage(format!("label {pair}: {value:?} is no {key}"), remedy));
        }
        labels.insert(key.to_owned(), value.to_owned());
    }
    if let Some(zone) = zone {
        labels.insert("zone".to_owned(), zone.clone());
    }
    Ok(labels)
}

fn disk(given: Option<&String>, data_dir: &Path) -> Result<u64, Failure> {
    let Some(text) = given else { return Ok(host::disk(data_dir)) };
    parse_size(text, Dialect::Dunlin)
        .ok_or_else(|| Failure::usage(format!("disk {text}: expected an amount"), "--disk 100G"))
}

/// Devices as they are typed: `gpu=4` or `gpu=4:T4`.
fn devices(typed: &[String]) -> Result<Vec<DeviceGroup>, Failure> {
    let mut groups = Vec::new();
    let mut all = 0;
    for text in typed {
        let wrong = |what: &str| Failure::usage(format!("device {text}: {what}"), "--device gpu=4:T4");
        let (kind, rest) = text
            .split_once('=')
            .filter(|(kind, _)| !kind.is_empty())
            .ok_or_else(|| wrong("expected KIND=COUNT[:MODEL]"))?;
        let (count, model) = rest.split_once(':').unwrap_or((rest, ""));
        let count: u32 = count.parse().map_err(|_| wrong("the count is a whole number"))?;
        all += count as usize;
        if all > MAX_DEVICES {
            return Err(wrong(&format!("a node has at most {MAX_DEVICES} devices")));
        }
        groups.push(DeviceGroup { kind: device_kind(kind).to_owned(), model: model.to_owned(), count });
    }
    Ok(groups)
}

/// Reads an amount.
type Read = fn(&str, Dialect) -> Option<u64>;

/// What to give and what to keep, which exclude each other: with one of them typed, the file says neither.
fn pair<'a>(typed: [&'a Option<String>; 2], file: [&'a Option<String>; 2]) -> [Option<&'a String>; 2] {
    let is_typed = typed.iter().any(|text| text.is_some());
    if is_typed { typed } else { file }.map(Option::as_ref)
}

/// What to give of a resource: as said, else what was found less what the host keeps.
fn given((what, read, found): (&str, Read, u64), [said, kept]: [Option<&String>; 2]) -> Result<u64, Failure> {
    let amount = |option: &str, text: &String| {
        let example = if what == "cpus" { "1.5" } else { "2G" };
        let wrong = || Failure::usage(format!("{option} {text}: expected an amount"), format!("--{option} {example}"));
        read(text, Dialect::Dunlin).ok_or_else(wrong)
    };
    let option = format!("reserve-{what}");
    match (said, kept) {
        (Some(_), Some(_)) => Err(Failure::usage(
            format!("{what} and {option}: the first says what to give already"),
            "keep one of the two",
        )),
        (Some(text), None) => amount(what, text),
        (None, Some(text)) => found.checked_sub(amount(&option, text)?).filter(|left| *left > 0).ok_or_else(|| {
            Failure::usage(
                format!("{option} {text}: this agent may use no more than that itself"),
                "keep less for the host",
            )
        }),
        (None, None) => Ok(found),
    }
}

/// `90d`, `12h`, `30m`, `20s`.
fn lifetime(text: Option<&str>) -> Result<Duration, Failure> {
    let Some(text) = text else { return Ok(dunlin_net::CERTIFICATE_LIFETIME) };
    match parse_duration(text, Dialect::Dunlin).map(|lifetime| lifetime.as_secs()) {
        Some(seconds) if LIFETIMES.contains(&seconds) => Ok(Duration::from_secs(seconds)),
        Some(_) => {
            Err(Failure::usage(format!("certificate lifetime {text}: from 10s to 3650d"), "--certificate-lifetime 90d"))
        }
        None => Err(Failure::usage(
            format!("certificate lifetime {text}: expected a number and s, m, h or d"),
            "--certificate-lifetime 90d",
        )),
    }
}

fn rebalance(said: Option<u32>) -> Result<u32, Failure> {
    let a_minute = said.unwrap_or(REBALANCE);
    if a_minute > MOST_REBALANCE {
        let wrong = format!("rebalance {a_minute}: at most {MOST_REBALANCE} replicas a minute");
        return Err(Failure::usage(wrong, format!("--rebalance {REBALANCE}")));
    }
    Ok(a_minute)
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
    use crate::args::{Command, Typed};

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
    fn gpus_are_gpus_however_they_are_written() {
        let groups = devices(&["GPU=4:T4", "FPGA=1"].map(str::to_owned)).expect("they can be read");
        assert!(groups.iter().map(|group| group.kind.as_str()).eq(["gpu", "FPGA"]), "{groups:?}");
    }

    #[test]
    fn the_host_keeps_what_it_is_told_to() {
        let cpus = ("cpus", parse_cpus as Read, 4_000);
        let given = |typed: [&str; 2], file: [&str; 2]| {
            let [typed, file] =
                [typed, file].map(|pair| pair.map(|text| Some(text.to_owned()).filter(|t| !t.is_empty())));
            given(cpus, pair(typed.each_ref(), file.each_ref())).ok()
        };
        assert_eq!(given(["", ""], ["", ""]), Some(4_000));
        assert_eq!(given(["8", ""], ["", ""]), Some(8_000));
        assert_eq!(given(["", "0.5"], ["", ""]), Some(3_500));
        assert_eq!(given(["", "4"], ["", ""]), None);
        assert_eq!(given(["", ""], ["1", "1"]), None, "one of the two");
        assert_eq!(given(["2", ""], ["", "0.5"]), Some(2_000), "what is typed wins");
        assert_eq!(given(["", "0.5"], ["1", ""]), Some(3_500));
    }

    #[test]
    fn a_typed_token_wins_over_the_variable() {
        let token = |words: &[&str], variable: Option<&str>| {
            let typed = Typed::try_parse_from(["dunlin", "agent"].iter().chain(words)).ok()?;
            let Command::Agent(args) = typed.command else { panic!("not agent") };
            token(&args, variable.map(str::to_owned), None).expect("it can be read")
        };
        // Any file will do.
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        assert!(token(&["--token-file", file], Some("v")).expect("the file's").starts_with("[package]"));
        assert_eq!(token(&["--token", "t"], Some("v")).as_deref(), Some("t"));
        assert_eq!(token(&[], Some("v")).as_deref(), Some("v"));
        assert_eq!(token(&[], Some(" ")), None, "a variable that is set to nothing is none");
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
    fn the_token_file_of_the_configuration_may_be_gone() {
        let gone = Path::new("/none/dunlin.token");
        let token = |words: &[&str]| {
            let typed = Typed::try_parse_from(["dunlin", "agent"].iter().chain(words)).expect("it parses");
            let Command::Agent(args) = typed.command else { panic!("not agent") };
            token(&args, None, Some(gone))
        };
        assert_eq!(token(&[]).expect("no token is needed after the join"), None);
        assert!(token(&["--token-file", "/none/typed"]).is_err());
    }

    /// What is made of these words.
    fn meant(words: &[&str]) -> Result<Settings, Failure> {
        let typed = Typed::try_parse_from(["dunlin", "agent"].iter().chain(words)).expect("it parses");
        let Command::Agent(args) = typed.command else { panic!("not agent") };
        settings(&args, Path::new("none"))
    }

    #[test]
    fn too_hasty_a_rebalance_is_refused_typed_or_in_the_file() {
        let path = std::env::temp_dir().join(format!("dunlin-rebalance-{}.toml", std::process::id()));
        std::fs::write(&path, "rebalance = 6001").expect("a file");
        let file = path.to_str().expect("a readable path");
        let rebalance = |words: &[&str]| meant(words).map(|settings| settings.rebalance);
        for words in [["--rebalance", "6001"], ["--config", file]] {
            let refused = rebalance(&words).expect_err("it is too much");
            assert!(refused.kind == Kind::Usage && refused.what().starts_with("rebalance 6001"), "{refused:?}");
        }
        assert_eq!(rebalance(&["--config", file, "--rebalance", "6000"]).ok(), Some(6_000), "what is typed wins");
        std::fs::remove_file(&path).expect("it was made");
    }

    #[test]
    fn containers_are_sent_nowhere_for_names_where_they_do_not_reach_their_host() {
        let given = |text: &str| workload_dns(Some(&text.to_owned()));
        for wrong in ["127.0.0.1", "127.41.0.2", "::1", "0.0.0.0", "::", "here"] {
            let refused = given(wrong).expect_err(wrong);
            assert!(refused.kind == Kind::Usage && refused.what().starts_with("workload-dns "), "{refused:?}");
        }
        assert_eq!(given("172.17.0.1").ok(), Some(WorkloadDns::At(IpAddr::from([172, 17, 0, 1]))));
        assert_eq!(given("off").ok(), Some(WorkloadDns::Off));
    }

    #[test]
    fn labels_that_names_could_not_read_are_refused() {
        let labels = |pair: &str| labels(&[pair.to_owned()], None);
        for wrong in ["dns-weight=lots", "dns-weight=70000", "DNS-Priority=", "dns-alpn=h2,,h3"] {
            let refused = labels(wrong).expect_err(wrong);
            assert!(refused.kind == Kind::Usage && refused.what().starts_with("label "), "{refused:?}");
        }
        for fine in ["dns-weight=65535", "dns-alpn=h2, h3", "disk="] {
            assert!(labels(fine).is_ok(), "{fine}");
        }
    }

    #[test]
    fn a_zone_of_all_names_there_are_is_refused() {
        let settings = |words: &[&str]| meant(words).map(|settings| settings.domain);
        for wrong in ["", ".", &*"x".repeat(64), &*"x.".repeat(128)] {
            let refused = settings(&["--domain", wrong]).expect_err(wrong);
            assert!(refused.kind == Kind::Usage && refused.what().starts_with("domain"), "{refused:?}");
        }
        assert_eq!(settings(&["--domain", "Flock.example."]).ok().as_deref(), Some("Flock.example."));
        assert_eq!(settings(&[]).ok().as_deref(), Some("dunlin.internal"));
    }

    #[test]
    fn a_configuration_file_with_an_unknown_key_is_refused() {
        assert!(toml::from_str::<ConfigFile>("zone = \"a\"\nlabel = [\"k=v\"]").is_ok());
        assert!(toml::from_str::<ConfigFile>("zonne = \"a\"").is_err());
    }
}
