//! `healthcheck` and `x-dunlin.healthcheck`: one probe and its timing.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::num::NonZeroU16;

use dunlin_gossip::model::{CheckOverrides, HealthCheck, Probe};
use dunlin_gossip::time::{Duration, millis};

use super::amounts::{duration, positive_duration};
use super::ports::Port;
use crate::diagnostic::Log;
use crate::schema::{self, Fields};
use crate::tree::{Kind, Node};
use crate::value::{Value, quoted};

const TEST: &str = "write a command, [CMD, program, argument...], [CMD-SHELL, command] or [NONE]";

/// Docker's own defaults.
const COMPOSE_DEFAULTS: Times = Times {
    interval: Duration::from_secs(30),
    timeout: Duration::from_secs(30),
    retries: 3,
    start_period: Duration::ZERO,
};
/// The image's own values apply.
const UNSET: Times =
    Times { interval: Duration::ZERO, timeout: Duration::ZERO, retries: 0, start_period: Duration::ZERO };
/// HTTP and TCP probes are cheap, so they run often. A dead replica then leaves DNS within seconds.
const DUNLIN_DEFAULTS: Times = Times {
    interval: Duration::from_secs(2),
    timeout: Duration::from_secs(2),
    retries: 3,
    start_period: Duration::ZERO,
};

#[derive(Clone, Copy)]
struct Times {
    interval: Duration,
    timeout: Duration,
    retries: u32,
    start_period: Duration,
}

impl Times {
    fn read(self, fields: &Fields<'_>, log: &mut Log<'_>) -> Self {
        let mut times = self;
        if let Some(found) = fields.get("interval").and_then(|v| positive_duration(v, log)) {
            times.interval = found;
        }
        if let Some(found) = fields.get("timeout").and_then(|v| positive_duration(v, log)) {
            times.timeout = found;
        }
        if let Some(found) = fields.get("retries").and_then(|v| v.number(log, 1, u32::MAX)) {
            times.retries = found;
        }
        if let Some(found) = fields.get("start_period").and_then(|v| duration(v, log)) {
            times.start_period = found;
        }
        times
    }

    /// Replaces each zero by its default.
    fn fill(self, defaults: Self) -> Self {
        let choose = |own: Duration, default: Duration| if own.is_zero() { default } else { own };
        Self {
            interval: choose(self.interval, defaults.interval),
            timeout: choose(self.timeout, defaults.timeout),
            retries: if self.retries == 0 { defaults.retries } else { self.retries },
            start_period: choose(self.start_period, defaults.start_period),
        }
    }

    fn check(self, probe: Probe) -> HealthCheck {
        let Self { interval, timeout, retries, start_period } = self;
        HealthCheck { probe, interval, timeout, retries, start_period }
    }
}

/// The meaning of Compose's `healthcheck`.
enum ComposeCheck {
    /// It has a `test`. The check has Docker's defaults in place of the times that the file omits.
    Own { check: HealthCheck, stated: CheckOverrides },
    /// It disables the image's check, or changes its timing.
    OfImage(CheckOverrides),
}

/// Reads a service's `healthcheck`. Returns its check, and the settings that replace those of the image's check.
pub(crate) fn compose(
    service: &Fields<'_>,
    is_exec: bool,
    log: &mut Log<'_>,
) -> (Option<HealthCheck>, Option<CheckOverrides>) {
    match service.get("healthcheck").and_then(|value| read_compose(value, is_exec, log)) {
        Some(ComposeCheck::Own { check, stated }) => (Some(check), (!is_exec).then_some(stated)),
        Some(ComposeCheck::OfImage(overrides)) if overrides != CheckOverrides::default() => (None, Some(overrides)),
        Some(ComposeCheck::OfImage(_)) | None => (None, None),
    }
}

/// Returns `None` if the `healthcheck` is invalid, or has no effect on a process.
fn read_compose(value: &Value<'_>, is_exec: bool, log: &mut Log<'_>) -> Option<ComposeCheck> {
    let fields = Fields::read(&schema::HEALTHCHECK, value, log)?;
    let test = fields.get("test").filter(|test| !matches!(&test.node.kind, Kind::List(items) if items.is_empty()));
    let times = UNSET.read(&fields, log);
    let stated = CheckOverrides {
        disable: false,
        interval_ms: millis(times.interval),
        timeout_ms: millis(times.timeout),
        retries: times.retries,
        start_period_ms: millis(times.start_period),
    };
    let is_disabled = fields.get("disable").and_then(|v| v.boolean(log)).unwrap_or(false);
    let overrides = match test {
        Some(test) if !is_disabled && let Some(argv) = command(test, log) => {
            return Some(ComposeCheck::Own { check: times.fill(COMPOSE_DEFAULTS).check(Probe::Command(argv)), stated });
        }
        None if !is_disabled && is_exec => {
            value.warn_once(log, "a health check without 'test' has no effect on a process", "add 'test'");
            return None;
        }
        None if !is_disabled => stated,
        Some(_) | None => CheckOverrides { disable: true, ..CheckOverrides::default() },
    };
    (!is_exec).then_some(ComposeCheck::OfImage(overrides))
}

/// `healthcheck.start_interval` of a service. Docker reads zero as the default.
pub(super) fn start_interval(service: &Fields<'_>, log: &mut Log<'_>) -> Option<Duration> {
    let check = Fields::read_quietly(&schema::HEALTHCHECK, service.get("healthcheck")?)?;
    duration(check.get("start_interval")?, log).filter(|interval| !interval.is_zero())
}

/// Reads `test` as an argument list. Returns `None` for `[NONE]` and for an invalid test.
fn command(test: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<String>> {
    let shell = |text: &str| vec!["/bin/sh".into(), "-c".into(), text.to_string()];
    let items = match &test.node.kind {
        Kind::Scalar(_) => {
            let text = test.text(log, TEST)?;
            if text.trim().is_empty() {
                test.type_error(log, "a command", TEST);
                return None;
            }
            return Some(shell(text));
        }
        Kind::List(items) => test.items(items),
        Kind::Map(_) => {
            test.type_error(log, "a string or a list", TEST);
            return None;
        }
    };
    let words: Vec<Option<&str>> = items.iter().map(|item| item.text(log, TEST)).collect();
    let words: Vec<&str> = words.into_iter().collect::<Option<_>>()?;
    match words.as_slice() {
        [] | ["NONE", ..] => None,
        ["CMD", program, ..] if !program.is_empty() => Some(words.iter().skip(1).map(|w| (*w).to_string()).collect()),
        ["CMD-SHELL", line, arguments @ ..] => {
            if !arguments.is_empty() {
                let what = format!("the shell runs only {}, and gets the other items as arguments", quoted(line));
                log.warn(test.mark(), &test.path, what, "write the whole command as one string, or use CMD");
            }
            let arguments = arguments.iter().map(|word| (*word).to_string());
            Some(shell(line).into_iter().chain(arguments).collect())
        }
        ["CMD" | "CMD-SHELL", ..] => {
            test.error(log, "the command of the test is missing", TEST);
            None
        }
        [first, ..] => {
            let what = format!("a test must start with CMD, CMD-SHELL or NONE, not with {}", quoted(first));
            test.error(log, what, TEST);
            None
        }
    }
}

/// Reads `x-dunlin.healthcheck`: an HTTP or TCP probe of one of the service's ports.
pub(crate) fn dunlin(value: &Value<'_>, service: &Node, ports: &[Port], log: &mut Log<'_>) -> Option<HealthCheck> {
    let fields = Fields::read(&schema::DUNLIN_HEALTH, value, log)?;
    let times = DUNLIN_DEFAULTS.read(&fields, log);
    // A bare `tcp:` is a complete check, so null must not count as absent here.
    let tcp = tcp_of(value);
    let probe = match (fields.get("http"), tcp) {
        (Some(http), None) => self::http(http, service, ports, log),
        (None, Some(tcp)) => self::tcp(&tcp, service, ports, log),
        (Some(_), Some(tcp)) => {
            tcp.error(log, "'http' and 'tcp' cannot be combined", "keep one of them");
            None
        }
        (None, None) => {
            value.error(log, "the health check needs 'http' or 'tcp'", "add 'http: {path: /}' or 'tcp: {}'");
            None
        }
    };
    probe.map(|probe| times.check(probe))
}

fn tcp_of<'t>(value: &Value<'t>) -> Option<Value<'t>> {
    let Kind::Map(entries) = &value.node.kind else { return None };
    let entry = entries.iter().find(|e| e.key == "tcp")?;
    Some(Value::new(format!("{}.tcp", value.path), &entry.value))
}

/// True if the service has an HTTP check. Default port names depend on this, and are chosen before the check is read.
pub(crate) fn has_http_probe(value: &Value<'_>) -> bool {
    matches!(&value.node.kind, Kind::Map(entries) if entries.iter().any(|e| e.key == "http"))
}

fn http(value: &Value<'_>, service: &Node, ports: &[Port], log: &mut Log<'_>) -> Option<Probe> {
    let fields = Fields::read(&schema::HTTP, value, log)?;
    let port = port(value, fields.get("port"), service, ports, log);
    let remedy = "write the path of a request, as in /health";
    let path = match fields.get("path") {
        None => {
            value.error(log, "the HTTP check has no 'path'", remedy);
            None
        }
        Some(field) => field.text(log, remedy).and_then(|path| {
            let plain = path.bytes().all(|b| b.is_ascii_graphic());
            if !path.starts_with('/') || !plain {
                let what = format!("{} is not a valid path: it must start with '/' and have no spaces", quoted(path));
                field.error(log, what, remedy);
                return None;
            }
            Some(path.to_string())
        }),
    };
    Some(Probe::Http { port: port?, path: path? })
}

fn tcp(value: &Value<'_>, service: &Node, ports: &[Port], log: &mut Log<'_>) -> Option<Probe> {
    if value.is_null() {
        return port(value, None, service, ports, log).map(|port| Probe::Tcp { port });
    }
    let fields = Fields::read(&schema::TCP, value, log)?;
    port(value, fields.get("port"), service, ports, log).map(|port| Probe::Tcp { port })
}

/// Returns the port to probe: the name of one of `ports`, or else a number inside the replica. The check may omit the
/// port if there is only one.
fn port(
    check: &Value<'_>,
    wanted: Option<&Value<'_>>,
    service: &Node,
    ports: &[Port],
    log: &mut Log<'_>,
) -> Option<String> {
    let tcp: Vec<&Port> = ports.iter().filter(|p| p.spec.protocol.as_str() == "tcp").collect();
    let mut names: Vec<String> = tcp.iter().map(|p| p.spec.name.clone()).collect();
    if names.is_empty() {
        names.extend(list_unpublished_ports(service).iter().map(ToString::to_string));
    }
    let remedy = if names.is_empty() {
        "set 'port' to the number on which the service listens".to_string()
    } else {
        format!("set 'port' to a number, or to one of: {}", names.join(", "))
    };
    let Some(wanted) = wanted else {
        match names.as_slice() {
            [only] => return Some(only.clone()),
            [] => check.error(log, "the check needs a port, and the service has none", remedy),
            _ => check.error(log, "the service has several ports, and the check names none", remedy),
        }
        return None;
    };

    let text = wanted.scalar(log, "the name of a port", &remedy)?;
    let number = text.parse().ok().map(NonZeroU16::get);
    let published = tcp
        .iter()
        .find(|p| p.spec.name == text)
        .or_else(|| tcp.iter().find(|p| number.is_some() && (p.written == number || p.spec.published == number)));
    let found = published.map(|p| p.spec.name.clone()).or_else(|| number.map(|number| number.to_string()));
    if found.is_none() {
        wanted.error(log, format!("the service has no port {}", quoted(text)), remedy);
    }
    found
}

/// The TCP ports that `expose` and `x-dunlin.http` name.
fn list_unpublished_ports(service: &Node) -> BTreeSet<NonZeroU16> {
    let routes = service.get("x-dunlin").and_then(|own| own.get("http"));
    let of_routes = routes.into_iter().flat_map(list_items).filter_map(|route| route.get("port"));
    let exposed = service.get("expose").into_iter().flat_map(list_items);
    of_routes.chain(exposed).filter_map(|port| port.text().trim_end_matches("/tcp").parse().ok()).collect()
}

fn list_items(node: &Node) -> &[Node] {
    match &node.kind {
        Kind::List(items) => items,
        Kind::Map(_) | Kind::Scalar(_) => core::slice::from_ref(node),
    }
}
