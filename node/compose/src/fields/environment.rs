//! `environment`: a mapping or a list. An entry without a value takes the value of the caller's variable.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::model::{ContainerOption, PortSpec, Workload};

use super::labels::{self, FORMS};
use super::ports::Port;
use crate::diagnostic::{Log, Mark};
use crate::interpolate::Variables;
use crate::value::{Value, quoted};

/// Prefix of the variables that a node sets itself.
const RESERVED: &str = "DUNLIN_";

/// The port variables that a node sets for a process, each with its port number if that is fixed.
pub(crate) fn port_variables(ports: &[Port]) -> BTreeMap<String, Option<u16>> {
    let first = ports.first().map(|port| ("PORT".to_string(), port.spec.published));
    first.into_iter().chain(ports.iter().map(|p| (PortSpec::variable(&p.spec.name), p.spec.published))).collect()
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
