//! Reads the single-word engine keys (`runtime`, `uts`, `cgroup`, `mac_address`) and the Windows-only keys.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::ContainerOption;

use crate::diagnostic::Log;
use crate::value::{Value, quoted};

const MAC: &str = "write six pairs of hexadecimal digits, as in \"02:42:ac:11:00:02\"";

/// Reads a name that only the engine can validate. Returns `None` if it is empty.
pub(super) fn name(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    value.text(log, "write a name").filter(|text| !text.is_empty()).map(ToString::to_string)
}

/// `uts` or `cgroup`: true for the host's namespace, false for a private one.
pub(super) fn is_host(value: &Value<'_>, log: &mut Log<'_>) -> Option<bool> {
    let remedy = "write host or private";
    let text = value.text(log, remedy)?;
    if !matches!(text, "host" | "private") {
        value.error(log, format!("{} is not a namespace mode", quoted(text)), remedy);
        return None;
    }
    Some(text == "host")
}

/// `mac_address`, in lower case and with colons.
pub(super) fn mac_address(value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let text = value.scalar(log, "a MAC address", MAC)?;
    let pairs: Vec<&str> = text.split([':', '-']).collect();
    if pairs.len() != 6 || !pairs.iter().all(|pair| pair.len() == 2 && pair.bytes().all(|b| b.is_ascii_hexdigit())) {
        value.error(log, format!("{} is not a MAC address", quoted(text)), MAC);
        return None;
    }
    Some(pairs.join(":").to_ascii_lowercase())
}

/// `use_api_socket`.
pub(super) fn api_socket(value: &Value<'_>, log: &mut Log<'_>) -> Option<ContainerOption> {
    value.boolean(log)?.then(|| {
        let what = "the container gets a Docker socket, but not your registry credentials";
        value.warn_once(log, what, "mount a config.json as a secret if it needs them");
        ContainerOption::EngineSocket
    })
}

/// Warns about a key for Windows containers, unless it has its default.
pub(super) fn windows_only(value: &Value<'_>, log: &mut Log<'_>) -> Option<ContainerOption> {
    if !matches!(value.node.text(), "0" | "default") {
        let key = value.path.rsplit('.').next().unwrap_or_default();
        value.warn_once(log, format!("'{key}' is for Windows containers and has no effect"), "remove it");
    }
    None
}
