//! `post_start` and `pre_stop`: commands that run inside a container.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{Content, Hook};

use super::{labels, workload};
use crate::diagnostic::Log;
use crate::schema::{Fields, KeySupport::Used, Table};
use crate::value::Value;

const FORM: &str = "write '- command: ...' items";

const HOOK: Table = Table {
    name: "a hook",
    extensible: true,
    keys: &[("command", Used), ("environment", Used), ("privileged", Used), ("user", Used), ("working_dir", Used)],
};

/// Reads a list of hooks. None if it is empty.
pub(super) fn hooks(value: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<Hook>> {
    let found: Vec<Hook> = value.list(log, FORM)?.iter().filter_map(|item| hook(item, log)).collect();
    (!found.is_empty()).then_some(found)
}

fn hook(item: &Value<'_>, log: &mut Log<'_>) -> Option<Hook> {
    let fields = Fields::read(&HOOK, item, log)?;
    let command = fields.get("command").map_or(Some(Vec::new()), |command| workload::argv(command, true, log))?;
    if command.is_empty() {
        item.error(log, "the hook has no command", FORM);
        return None;
    }
    let mut text = |key: &str, remedy: &str| {
        fields.get(key)?.scalar(log, "a string", remedy).filter(|text| !text.is_empty()).map(ToString::to_string)
    };
    let user = text("user", "write USER or USER:GROUP");
    let working_dir = text("working_dir", "write an absolute path");
    let privileged = fields.get("privileged").and_then(|value| value.boolean(log)).unwrap_or(false);
    let mut hook = Hook { command, user, privileged, working_dir, ..Hook::default() };
    if let Some(variables) = fields.get("environment") {
        labels::each(variables, log, |name, text, _, _, _| {
            hook.environment.insert(name.to_string(), Content(text.to_string()));
        });
    }
    Some(hook)
}
