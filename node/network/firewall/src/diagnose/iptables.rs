//! Reads the output of `iptables-save` into chains.

use std::collections::BTreeMap;

use super::walk::{Action, Chain, Condition, Field, ForeignTable, Hook, Rule};
use crate::iptables::list_ipv4;

/// Reads the IPv4 tables of iptables-nft and iptables-legacy. A backend that cannot be read is skipped.
pub(super) fn read() -> Vec<ForeignTable> {
    let mut tables = Vec::new();
    for (backend, listing) in list_ipv4() {
        let program = if backend.is_legacy { "iptables-legacy" } else { "iptables" };
        tables.extend(parse(program, &listing));
    }
    tables
}

fn parse(program: &str, listing: &str) -> Vec<ForeignTable> {
    let mut tables = Vec::new();
    for line in listing.lines() {
        if let Some(name) = line.strip_prefix('*') {
            tables.push(ForeignTable { name: format!("{program} {name}"), chains: BTreeMap::new() });
        }
        let Some(ForeignTable { chains, .. }) = tables.last_mut() else { continue };
        if let Some((name, policy)) = line.strip_prefix(':').and_then(|rest| rest.split_once(' ')) {
            let hook = Hook::parse(name).filter(|_| !policy.starts_with('-'));
            chains.insert(name.to_owned(), Chain { hook, drops_by_policy: policy.starts_with("DROP"), rules: vec![] });
        } else if let Some((name, text)) = line.strip_prefix("-A ").and_then(|rest| rest.split_once(' ')) {
            let rule = parse_rule(text, chains);
            chains.entry(name.to_owned()).or_default().rules.extend(rule);
        }
    }
    tables
}

fn parse_rule(text: &str, chains: &BTreeMap<String, Chain>) -> Option<Rule> {
    // Quoted text is a comment or a log prefix, and may look like options.
    let unquoted = text.replace("\\\"", "").split('"').step_by(2).collect::<Vec<_>>().join("text");
    let mut words = unquoted.split_whitespace().peekable();
    let mut conditions = Vec::new();
    let action = loop {
        let is_negated = words.next_if_eq(&"!").is_some();
        let option = words.next()?;
        let value = words.next_if(|word| !word.starts_with(['-', '!'])).unwrap_or_default();
        let field = match (option, value) {
            ("-j", "ACCEPT") => break Action::Accept,
            ("-j", "DROP" | "REJECT") => break Action::Drop,
            ("-j", "RETURN") => break Action::Return,
            ("-j", chain) => break chains.contains_key(chain).then(|| Action::Jump(chain.to_owned()))?,
            ("-g", chain) => break Action::Goto(chain.to_owned()),
            ("-m" | "--comment", _) => continue,
            ("-i", _) => Field::Input,
            ("-o", _) => Field::Output,
            ("-s", _) => Field::Source,
            ("-d", _) => Field::Destination,
            ("-p", _) => Field::Protocol,
            ("--dport" | "--dports", _) => Field::Port,
            ("--ctstate" | "--state", _) => Field::State,
            ("--mark", _) => Field::Mark,
            _ => {
                conditions.push(Condition::Unknown);
                continue;
            }
        };
        let values = value.split(',').map(|value| value.replace('+', "*").replace(':', "-")).collect();
        conditions.push(Condition::OneOf { field, values, is_negated });
    };
    Some(Rule { text: text.to_owned(), conditions, action })
}
