//! `x-dunlin.protect` of volumes and bind mounts. A level belongs to the data, so it is no part of a revision.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use dunlin_core::view::mounts::normalize;
use dunlin_gossip::model::ProtectionLevel;

use super::volumes::Declarations;
use crate::diagnostic::Log;
use crate::tree::{Kind, Node};
use crate::value::{Value, quoted};

const LEVELS: &str = "write off, standby or failover";

/// Reads the value of `protect`. A tool that rewrites the file may have turned `off` into `false`.
pub(super) fn level(value: &Value<'_>, is_shared: bool, log: &mut Log<'_>) -> Option<ProtectionLevel> {
    if is_shared {
        value.error(log, "shared data has no home, so dunlin does not copy it", "remove 'protect'");
        return None;
    }
    match value.scalar(log, "a level", LEVELS)? {
        "off" | "false" | "False" | "FALSE" => Some(ProtectionLevel::Off),
        "standby" => Some(ProtectionLevel::Standby),
        "failover" => Some(ProtectionLevel::Failover),
        other => {
            value.error(log, format!("{} is not a level of protection", quoted(other)), LEVELS);
            None
        }
    }
}

/// The levels that a file states, by the volume's name in a specification or by the normalized host path.
pub(crate) fn protection_levels(
    services: &Value<'_>,
    declared: &Declarations,
    log: &mut Log<'_>,
) -> BTreeMap<String, ProtectionLevel> {
    let mut levels: BTreeMap<_, _> = declared.values().filter_map(|volume| volume.protection()).collect();
    for service in services.node.entries() {
        let Some(Kind::List(mounts)) = service.value.get("volumes").map(|volumes| &volumes.kind) else { continue };
        for (index, mount) in mounts.iter().enumerate() {
            let Some(node) = mount.get("x-dunlin").and_then(|dunlin| dunlin.get("protect")) else { continue };
            if node.is_null() {
                continue;
            }
            let value = Value::new(format!("services.{}.volumes[{index}].x-dunlin.protect", service.key), node);
            let Some((path, level)) = read_bind(mount, &value, log) else { continue };
            if levels.insert(path.clone(), level).is_some_and(|earlier| earlier != level) {
                value.error(log, format!("another mount gives {path} a different level"), "state one level");
            }
        }
    }
    levels
}

/// Returns the host path of a mount in its long form, and the level in `value`.
fn read_bind(mount: &Node, value: &Value<'_>, log: &mut Log<'_>) -> Option<(String, ProtectionLevel)> {
    if mount.get("type")?.text() != "bind" {
        value.error(log, "only a bind mount can have a level here", "set x-dunlin.protect on the top-level volume");
        return None;
    }
    let is_shared = mount.get("x-dunlin")?.get("shared").is_some_and(|flag| flag.text().eq_ignore_ascii_case("true"));
    Some((normalize(mount.get("source")?.text()), level(value, is_shared, log)?))
}
