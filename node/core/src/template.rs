//! Swarm's templates, such as `{{.Task.Slot}}`, in a container's host name, environment and mounts.
//!
//! Docker Compose passes `{{ range .Alerts }}` on to the program. So a text is a template only if each of its actions
//! is a [`Field`]. The Compose parser fills in the fields of the service, and the node the others at each start.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem::take;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, ContainerOption, Mount, MountSource, NodeHeader, ServiceKey, ServiceSpec, Slot, Workload,
};

use crate::contract::RUN_OF_LABEL;

/// The most bytes of a host name before its expansion. Every node expands it for every replica.
pub const MAX_HOSTNAME_TEMPLATE: usize = 255;

/// The value that one action of a template stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Field<'a> {
    /// `.Service.ID`
    ServiceId,
    /// `.Service.Name`
    ServiceName,
    /// `index .Service.Labels "NAME"`, or `.Service.Labels.NAME`
    ServiceLabel(&'a str),
    /// `.Node.ID`
    NodeId,
    /// `.Node.Hostname`
    NodeHostname,
    /// `.Node.Platform.Architecture`
    NodeArchitecture,
    /// `.Node.Platform.OS`
    NodeOs,
    /// `.Task.ID`
    TaskId,
    /// `.Task.Name`
    TaskName,
    /// `.Task.Slot`
    TaskSlot,
    /// A string with double braces, which is how a template escapes them: `{{"{{"}}`.
    Braces(&'a str),
}

const FIELDS: [(&str, Field<'static>); 9] = [
    (".Service.ID", Field::ServiceId),
    (".Service.Name", Field::ServiceName),
    (".Node.ID", Field::NodeId),
    (".Node.Hostname", Field::NodeHostname),
    (".Node.Platform.Architecture", Field::NodeArchitecture),
    (".Node.Platform.OS", Field::NodeOs),
    (".Task.ID", Field::TaskId),
    (".Task.Name", Field::TaskName),
    (".Task.Slot", Field::TaskSlot),
];
const LABELS: &str = ".Service.Labels";

/// One `{{...}}` of a template.
struct Action<'a> {
    /// The plain text before it.
    before: &'a str,
    /// The text between its braces.
    written: &'a str,
    field: Field<'a>,
}

/// Splits a template into its actions and the text after the last one. None for plain text.
fn parse(text: &str) -> Option<(Vec<Action<'_>>, &str)> {
    let mut actions = Vec::new();
    let mut rest = text;
    while let Some((mut before, open)) = rest.split_once("{{") {
        let (written, after) = split_at_end(open)?;
        rest = after;

        // As in Go, `{{- ` and ` -}}` remove the white space beside the action.
        let mut action = written;
        if let Some(trimmed) = action.strip_prefix("- ") {
            action = trimmed;
            before = before.trim_ascii_end();
        }
        if let Some(trimmed) = action.strip_suffix(" -") {
            action = trimmed;
            rest = rest.trim_ascii_start();
        }
        actions.push(Action { before, written, field: parse_field(action.trim_ascii())? });
    }
    (!actions.is_empty()).then_some((actions, rest))
}

/// Splits a text at its first `}}` outside of quotes.
fn split_at_end(text: &str) -> Option<(&str, &str)> {
    let mut quote = None;
    for (index, character) in text.char_indices() {
        let (action, rest) = text.split_at(index);
        match (quote, character) {
            (None, '"' | '`') => quote = Some(character),
            (None, '}') if let Some(after) = rest.strip_prefix("}}") => return Some((action, after)),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
    }
    None
}

fn parse_field(action: &str) -> Option<Field<'_>> {
    if let Some((_, field)) = FIELDS.iter().find(|(name, _)| *name == action) {
        return Some(*field);
    }
    if let Some(arguments) = action.strip_prefix("index ") {
        let name = arguments.trim_ascii_start().strip_prefix(LABELS)?;
        return unquote(name.trim_ascii_start()).map(Field::ServiceLabel);
    }
    if let Some(name) = action.strip_prefix(LABELS).and_then(|rest| rest.strip_prefix('.')) {
        let is_word = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
        return is_word.then_some(Field::ServiceLabel(name));
    }
    unquote(action).filter(|text| text.contains("{{") || text.contains("}}")).map(Field::Braces)
}

/// The content of a Go string that has no escapes.
fn unquote(text: &str) -> Option<&str> {
    if let Some(raw) = text.strip_prefix('`') {
        return raw.strip_suffix('`').filter(|raw| !raw.contains('`'));
    }
    text.strip_prefix('"')?.strip_suffix('"').filter(|inner| !inner.contains(['"', '\\']))
}

/// True if a text has actions, and each is a [`Field`].
#[must_use]
pub fn is_template(text: &str) -> bool {
    parse(text).is_some()
}

/// True for a text that stays as it is, although it seems to be meant for Swarm: `{{printf "%02s" .Task.Slot}}`.
#[must_use]
pub fn is_unsupported(text: &str) -> bool {
    let Some((_, rest)) = text.split_once("{{") else { return false };
    let mut names = FIELDS.iter().map(|(name, _)| *name).chain([LABELS]);
    names.any(|name| rest.contains(name)) && !is_template(text)
}

/// Replaces each action of a template that has a value, and keeps the others. Plain text stays as it is.
pub fn fill(text: &str, value_of: impl Fn(Field<'_>) -> Option<String>) -> String {
    let Some((actions, end)) = parse(text) else { return text.to_string() };
    let mut filled = String::new();
    for Action { before, written, field } in actions {
        filled.push_str(before);
        filled.push_str(&value_of(field).unwrap_or_else(|| format!("{{{{{written}}}}}")));
    }
    filled + end
}

/// The texts that decide which data a mount has: its host path, or its volume's name and driver options.
pub fn list_sources(mount: &mut Mount) -> Vec<&mut String> {
    match &mut mount.source {
        MountSource::Host(host) => Vec::from([&mut host.path]),
        MountSource::Volume(volume) => volume.name.iter_mut().chain(volume.options.values_mut()).collect(),
        MountSource::Memory { .. } => Vec::new(),
    }
}

/// Calls `edit` with each text of a container in which Swarm expands templates.
pub fn edit_texts(spec: &mut ServiceSpec, mut edit: impl FnMut(&mut String)) {
    let Workload::Docker(container) = &mut spec.workload else { return };
    spec.environment.values_mut().for_each(&mut edit);
    for option in &mut container.options {
        match option {
            ContainerOption::Hostname(name) => edit(name),
            ContainerOption::Mounts(mounts) => {
                for mount in mounts {
                    edit(&mut mount.target);
                    list_sources(mount).into_iter().for_each(&mut edit);
                    if let MountSource::Volume(volume) = &mut mount.source {
                        volume.labels.values_mut().for_each(&mut edit);
                    }
                }
            }
            ContainerOption::Subpaths(subpaths) => {
                for (mut target, subpath) in take(subpaths) {
                    edit(&mut target);
                    subpaths.insert(target, subpath);
                }
            }
            _ => {}
        }
    }
}

/// True if nodes expand the templates of a specification.
#[must_use]
pub fn is_on(spec: &ServiceSpec) -> bool {
    spec.workload.options().contains(&ContainerOption::Templates)
}

/// The `hostname` of a container, if its file sets one.
#[must_use]
pub fn find_hostname(spec: &ServiceSpec) -> Option<&str> {
    spec.workload.options().iter().find_map(|option| match option {
        ContainerOption::Hostname(name) => Some(name.as_str()),
        _ => None,
    })
}

/// The names under which the networks of a container know this host name: alone, and with its `domainname`.
#[must_use]
pub fn list_network_names(spec: &ServiceSpec, hostname: &str) -> Vec<String> {
    let qualified = spec.workload.options().iter().find_map(|option| match option {
        ContainerOption::DomainName(domain) => Some(format!("{hostname}.{domain}")),
        _ => None,
    });
    [hostname.to_string()].into_iter().chain(qualified).map(|name| name.to_ascii_lowercase()).collect()
}

/// An allocation on its node, which Swarm calls a task.
#[derive(Clone, Copy)]
pub(crate) struct Task<'a> {
    pub(crate) id: AllocId,
    pub(crate) record: &'a Allocation,
    pub(crate) node: NodeId,
    pub(crate) header: &'a NodeHeader,
}

impl Task<'_> {
    /// The specification with which the task starts.
    pub(crate) fn expand(self, spec: &ServiceSpec) -> Cow<'_, ServiceSpec> {
        if !is_on(spec) {
            return Cow::Borrowed(spec);
        }
        let mut spec = spec.clone();
        edit_texts(&mut spec, |text| *text = fill(text, |field| self.value_of(field)));
        Cow::Owned(spec)
    }

    /// The names that the task has in its networks through a template in its host name. A job of `compose run` has
    /// none, because it would take the name of the first replica.
    pub(crate) fn list_names(self, spec: &ServiceSpec) -> Vec<String> {
        match find_hostname(spec) {
            Some(name)
                if is_on(spec)
                    && name.len() <= MAX_HOSTNAME_TEMPLATE
                    && is_template(name)
                    && !spec.labels.contains_key(RUN_OF_LABEL) =>
            {
                list_network_names(spec, &fill(name, |field| self.value_of(field)))
            }
            Some(_) | None => Vec::new(),
        }
    }

    fn value_of(self, field: Field<'_>) -> Option<String> {
        let id = self.record.host_name.unwrap_or(self.id);
        let slot = match self.record.replica.slot {
            Slot::Number(number) | Slot::Run(_, number) => number.to_string(),
            Slot::Node(node) => node.to_string(),
        };
        let ServiceKey { stack, service } = &self.record.replica.service;
        Some(match field {
            Field::ServiceId | Field::ServiceName | Field::ServiceLabel(_) => return None,
            Field::NodeId => self.node.to_string(),
            Field::NodeHostname => self.header.name.to_string(),
            // Swarm has the names of `uname -m`.
            Field::NodeArchitecture => match self.header.platform.arch.as_str() {
                "amd64" => "x86_64".to_string(),
                "arm64" => "aarch64".to_string(),
                other => other.to_string(),
            },
            Field::NodeOs => self.header.platform.os.clone(),
            Field::TaskId => id.to_string(),
            Field::TaskName => format!("{stack}_{service}.{slot}.{id}"),
            Field::TaskSlot => slot,
            Field::Braces(text) => text.to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(text: &str) -> String {
        fill(text, |field| match field {
            Field::TaskSlot => Some("2".to_string()),
            Field::ServiceLabel(text) | Field::Braces(text) => Some(text.to_string()),
            _ => None,
        })
    }

    #[test]
    fn actions_are_read_as_in_go() {
        for (text, expected) in [
            ("é-{{.Task.Slot}}-{{ .Task.Slot }}", "é-2-2"),
            ("a {{- .Task.Slot -}} b", "a2b"),
            (r#"{"a":{"id":{{.Task.Slot}}}}"#, r#"{"a":{"id":2}}"#),
            (r#"{{index .Service.Labels "a.b"}} {{.Service.Labels.c}}"#, "a.b c"),
            (r#"{{"{{"}}.Task.Slot}} {{`{{ .Name }}`}}"#, "{{.Task.Slot}} {{ .Name }}"),
            ("{{ .Node.ID }}.{{.Task.Slot}}", "{{ .Node.ID }}.2"),
        ] {
            assert_eq!(expand(text), expected);
        }
    }

    #[test]
    fn text_with_any_other_action_stays_as_it_is() {
        for (text, is_meant_for_swarm) in [
            ("{{.Names}}", false),
            ("{{ range .Alerts }}{{ .Labels.alertname }}{{ end }}", false),
            (r#"{{ "text" }}"#, false),
            ("{{}} {{", false),
            ("{{.Task.Slot}} {{.Names}}", true),
            ("{{.Task.Slot", true),
            (r#"{{printf "%02s" .Task.Slot}}"#, true),
        ] {
            assert_eq!(expand(text), text);
            assert_eq!(is_unsupported(text), is_meant_for_swarm, "{text}");
        }
    }
}
