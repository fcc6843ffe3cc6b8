//! Reads the output of `iptables-save` into chains.

use std::collections::BTreeMap;

use super::{Action, Chain, Condition, Field, ForeignTable, Hook, IpVersion, Listing, Rule};
use crate::iptables::list_all;

/// Reads the tables of iptables-nft and iptables-legacy.
pub(super) fn read() -> Vec<ForeignTable> {
    let mut tables = Vec::new();
    for (backend, listing) in list_all() {
        let (program, versions) =
            if backend.is_ipv6 { ("ip6tables", &[IpVersion::V6]) } else { ("iptables", &[IpVersion::V4]) };
        let program = if backend.is_legacy { format!("{program}-legacy") } else { program.to_owned() };
        match listing {
            Ok(listing) => tables.extend(parse(&program, versions, &listing)),
            Err(_) if backend.is_legacy => {
                let name = format!("{program} filter");
                tables.push(ForeignTable { name, versions, chains: BTreeMap::new(), listing: Listing::Failed });
            }
            // `nft` reads these tables instead.
            Err(_) => {}
        }
    }
    tables
}

fn parse(program: &str, versions: &'static [IpVersion], listing: &str) -> Vec<ForeignTable> {
    let mut tables = Vec::new();
    for line in listing.lines() {
        if let Some(name) = line.strip_prefix('*') {
            let is_partial = listing.contains(&format!("# Table `{name}' contains incompatible"));
            let listing = if is_partial { Listing::Partial } else { Listing::Complete };
            tables.push(ForeignTable { name: format!("{program} {name}"), versions, chains: BTreeMap::new(), listing });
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
            ("--ctdir", "ORIGINAL") => continue,
            // This is how iptables prints `--syn`.
            ("--tcp-flags", "FIN,SYN,RST,ACK") if words.next_if_eq(&"SYN").is_some() => {
                conditions.push(Condition::OneOf { field: Field::State, values: vec!["new".to_owned()], is_negated });
                continue;
            }
            ("-s" | "--src-range" | "--ctorigsrc", _) => Field::Source,
            ("--match-set", _) if words.next_if_eq(&"src").is_some() => Field::SourceSet,
            ("-d" | "--dst-range", _) => Field::Destination,
            ("--ctorigdst", _) => Field::OriginalDestination,
            ("--ctorigdstport", _) => Field::OriginalPort,
            ("-p", _) => Field::Protocol,
            ("--dport" | "--dports", _) => Field::Port,
            ("--ctstate" | "--state", _) => Field::State,
            ("--mark", _) => Field::Mark,
            _ => {
                conditions.push(Condition::Unknown);
                continue;
            }
        };
        let value = if matches!(field, Field::Port | Field::OriginalPort) {
            value.replace(':', "-")
        } else if matches!(field, Field::Input | Field::Output) {
            value.replace('+', "*")
        } else {
            value.to_owned()
        };
        let values = value.split(',').map(str::to_owned).collect();
        conditions.push(Condition::OneOf { field, values, is_negated });
    };
    Some(Rule { text: text.to_owned(), conditions, action })
}
