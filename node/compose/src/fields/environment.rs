//! `environment`: a mapping or a list. An entry without a value takes the value of the caller's variable.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::port_variable;
use dunlin_gossip::model::{ContainerOption, PortSpec, ServiceName, ServiceSpec, Workload};

use super::labels::{self, FORMS};
use super::ports::Port;
use crate::diagnostic::{Diagnostic, Log, Mark};
use crate::interpolate::Variables;
use crate::parse::Services;
use crate::schema::Fields;
use crate::tree::{Kind, Node};
use crate::value::{ScalarType, Value, quoted, scalar_type};

/// Prefix of the variables that a node sets itself.
const RESERVED: &str = "DUNLIN_";

/// The port variables that a node sets for a process, each with its port number if that is fixed.
pub(crate) fn port_variables(ports: &[Port]) -> BTreeMap<String, Option<u16>> {
    let first = ports.first().map(|port| ("PORT".to_string(), port.spec.published));
    first.into_iter().chain(ports.iter().map(|p| (PortSpec::variable(&p.spec.name), p.spec.published))).collect()
}

/// Reads `x-dunlin.port_variable` of a service.
pub(super) fn read_port_variable(dunlin: Option<&Fields<'_>>, spec: &mut ServiceSpec, log: &mut Log<'_>) {
    let Some(value) = dunlin.and_then(|fields| fields.get("port_variable")) else { return };
    let Some(is_on) = value.boolean(log) else { return };
    if !is_on && spec.workload.image().is_none() {
        value.error(log, "a host process needs PORT to find its port", "remove the key");
    }
    port_variable::choose(spec, is_on);
}

/// Reads the variables of a service. It may set one of `port_vars` only to the value that the node would set. A
/// variable that gets no value is unset in a container, as in Compose.
pub(crate) fn environment(
    value: &Value<'_>,
    given: Variables<'_>,
    port_vars: &BTreeMap<String, Option<u16>>,
    workload: Option<&mut Workload>,
    log: &mut Log<'_>,
) -> BTreeMap<String, String> {
    let mut found: BTreeMap<String, String> = BTreeMap::new();
    let mut named = BTreeSet::new();
    labels::each_optional(value, log, |name, text, at, mark, log| {
        if !check_name(name, at, mark, log) {
            return;
        }
        // The last entry for a variable wins, even if it has no value.
        found.remove(name);
        named.insert(name.to_string());
        if let Some(text) = text.map(ToString::to_string).or_else(|| given(name)) {
            if let Some(port) = port_vars.get(name)
                && port.is_none_or(|port| text != port.to_string())
            {
                report_port_mismatch(name, *port, at, mark, log);
            }
            found.insert(name.into(), text);
        }
    });
    named.retain(|name| !found.contains_key(name));
    if let Some(Workload::Docker(image)) = workload.filter(|_| !named.is_empty()) {
        image.options.push(ContainerOption::UnsetVariables(named.into_iter().collect()));
    }
    found
}

/// A variable whose unquoted value Docker Compose would pass in another form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnquotedVariable {
    /// Its service.
    pub service: ServiceName,
    /// Its name.
    pub name: String,
    /// The warning for the file's author.
    pub warning: Diagnostic,
}

/// Lists the variables of these services that Docker Compose would rewrite.
pub(crate) fn find_unquoted(root: &Node, services: &Services, log: &Log<'_>) -> Vec<UnquotedVariable> {
    let what = "Docker Compose turns an unquoted True into true and 1.10 into 1.1, and dunlin does not";
    let remedy = "quote each such value as the program should get it";
    let mut found = Vec::new();
    for (service, (parsed, _)) in services {
        let stated = root.get("services").and_then(|all| all.get(service.as_str())?.get("environment"));
        for name in parsed.spec.environment.keys() {
            if let Some(value) = stated.and_then(|all| all.get(name)).filter(|value| is_rewritten_by_compose(value)) {
                let key = format!("services.{service}.environment.{name}");
                let (_, warning) = log.diagnostic(value.mark, &key, what.into(), remedy.into());
                found.push(UnquotedVariable { service: service.clone(), name: name.clone(), warning });
            }
        }
    }
    found
}

/// True if Docker Compose reads a value as a boolean or a number, and prints it in another way than the file does.
fn is_rewritten_by_compose(value: &Node) -> bool {
    let Kind::Scalar(scalar) = &value.kind else { return false };
    let text = scalar.text.as_str();
    match scalar_type(text, scalar.plain) {
        ScalarType::Null => false,
        ScalarType::Bool(_) => !matches!(text, "true" | "false"),
        ScalarType::Number => !is_printed_by_go(text),
        // Compose also reads `1_000` as a number.
        ScalarType::Text => {
            text.starts_with(|c: char| c.is_ascii_digit())
                && scalar_type(&text.replace('_', ""), scalar.plain) == ScalarType::Number
        }
    }
}

/// True if Go prints a number like this. It uses an exponent for a fraction below 0.0001 or above a million.
fn is_printed_by_go(number: &str) -> bool {
    let Some((whole, fraction)) = number.trim_prefix('-').split_once('.') else {
        return number.parse::<i64>().is_ok_and(|n| n.to_string() == number)
            || number.parse::<u64>().is_ok_and(|n| n.to_string() == number);
    };
    whole.parse::<u32>().is_ok_and(|n| n < 1_000_000 && n.to_string() == whole)
        && fraction.bytes().all(|b| b.is_ascii_digit())
        && fraction.ends_with(|c: char| c != '0')
        && !(whole == "0" && fraction.starts_with("0000"))
}

/// Reports a port variable that differs from the node's value. The process would listen where no client looks for it.
fn report_port_mismatch(name: &str, port: Option<u16>, at: &Value<'_>, mark: Mark, log: &mut Log<'_>) {
    let (what, remedy) = match port {
        Some(port) => (
            format!("{name} is set by the node to the published port, {port}"),
            format!("remove it, or change the published port from {port} to this value"),
        ),
        None => (
            format!("{name} is set by the node to the port that it chooses"),
            "remove it and listen on that port, or publish a fixed one as in \"8080:8080\"".to_string(),
        ),
    };
    log.error(mark, &at.path, what, remedy);
}

fn check_name(name: &str, at: &Value<'_>, mark: Mark, log: &mut Log<'_>) -> bool {
    if name.is_empty() || name.contains(['=', '\0']) || name.ends_with(char::is_whitespace) {
        log.error(mark, &at.path, format!("{} is not a valid variable name", quoted(name)), FORMS);
        return false;
    }
    if name.starts_with(RESERVED) {
        let what = format!("{name} is set by the node: names that begin with {RESERVED} are reserved");
        log.error(mark, &at.path, what, "choose another name");
        return false;
    }
    true
}
