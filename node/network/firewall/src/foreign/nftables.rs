//! Reads the JSON output of `nft` into chains.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Action, Chain, Condition, Field, ForeignTable, Hook, IpVersion, Listing, Rule};
use crate::Error;
use crate::iptables::DOCKER_USER;
use crate::program::Program;

/// Reads the tables that see IP packets. Skips dunlin's own tables, and the `known` tables that `iptables` has listed.
pub(super) fn read(own_table: Option<&str>, known: &[ForeignTable]) -> Result<Vec<ForeignTable>, Error> {
    let nft = Program::nft()?;
    let mut tables = Vec::new();
    for line in nft.run(&["list", "tables"], "")?.lines() {
        let ["table", family, name] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        let versions: &[IpVersion] = match family {
            "ip" => &[IpVersion::V4],
            "ip6" => &[IpVersion::V6],
            "inet" => &[IpVersion::V4, IpVersion::V6],
            _ => continue,
        };
        let listed = known.iter().find(|table| table.name == format!("{family}tables {name}"));
        let is_known = listed.is_some_and(|table| table.listing == Listing::Complete);
        let is_own = own_table.is_some_and(|own| name.starts_with(own));
        if is_known || is_own || !name.chars().all(|c| crate::config::is_plain(c) || c == '.') {
            continue;
        }

        let list = |options: &[&str]| nft.run(&[options, &["list", "table", family, name]].concat(), "");
        let document: Value = list(&["--json"]).ok().and_then(|it| serde_json::from_str(&it).ok()).unwrap_or_default();
        let objects = document["nftables"].as_array();
        let listing = if objects.is_some() { Listing::Complete } else { Listing::Failed };
        let texts = list(&["--terse", "--handle"]).unwrap_or_default();
        let mut chains = parse(objects.map_or(&[], Vec::as_slice), &texts);
        if let Some(listed) = listed {
            // Only iptables can print the conditions in its own chains.
            let is_root = |name: &str, chain: &Chain| chain.hook.is_some() || name == DOCKER_USER;
            chains.retain(|name, chain| !(is_root(name, chain) && listed.chains.contains_key(name)));
        }
        tables.push(ForeignTable { name: format!("nft {family} {name}"), versions, chains, listing });
    }
    Ok(tables)
}

/// Parses a table's JSON objects into chains. `listing` is the same table as text, with each rule's handle at the end
/// of its line.
fn parse(objects: &[Value], listing: &str) -> BTreeMap<String, Chain> {
    let of_kind = |kind: &'static str| objects.iter().filter_map(move |object| object.get(kind));
    let texts: BTreeMap<&str, &str> =
        listing.lines().filter_map(|line| line.rsplit_once(" # handle ")).map(|(text, id)| (id, text.trim())).collect();
    let sets =
        Sets(of_kind("set").chain(of_kind("map")).filter_map(|set| Some((set["name"].as_str()?, set))).collect());
    let mut chains = BTreeMap::new();
    for chain in of_kind("chain") {
        let hook = chain["hook"].as_str().and_then(Hook::parse);
        let drops_by_policy = chain["policy"] == "drop";
        chains.insert(plain_text(&chain["name"]), Chain { hook, drops_by_policy, rules: Vec::new() });
    }
    for rule in of_kind("rule") {
        let text = texts.get(rule["handle"].to_string().as_str()).copied().unwrap_or_default();
        chains.entry(plain_text(&rule["chain"])).or_default().rules.extend(sets.parse_rule(rule, text));
    }
    chains
}

/// The named sets and maps of a table.
struct Sets<'a>(BTreeMap<&'a str, &'a Value>);

impl<'a> Sets<'a> {
    /// Returns one rule for a verdict, and one for each entry of a verdict map.
    fn parse_rule(&self, rule: &'a Value, text: &str) -> Vec<Rule> {
        let mut conditions = Vec::new();
        let mut rules = Vec::new();
        for statement in rule["expr"].as_array().into_iter().flatten() {
            if let Some(test) = statement.get("match") {
                conditions.extend(self.parse_match(&test["left"], test["op"].as_str().unwrap_or("=="), &test["right"]));
            } else if let Some(map) = statement.get("vmap") {
                for entry in self.elements(&map["data"]) {
                    let conditions = [conditions.clone(), self.parse_match(&map["key"], "==", &entry[0])].concat();
                    rules.extend(parse_action(&entry[1]).map(|action| Rule { text: text.into(), conditions, action }));
                }
            } else if let Some(action) = parse_action(statement) {
                rules.push(Rule { text: text.to_owned(), conditions, action });
                break;
            } else if statement.get("counter").is_none() && statement.get("log").is_none() {
                conditions.push(Condition::Unknown);
            }
        }
        rules
    }

    fn parse_match(&self, left: &Value, operator: &str, right: &'a Value) -> Vec<Condition> {
        let one_of = |field, value: &str| Condition::OneOf { field, values: vec![value.to_owned()], is_negated: false };
        let header = left["payload"]["protocol"].as_str();
        // A match on a header field implies a match on that header's protocol.
        let mut conditions = match header {
            Some(family @ ("ip" | "ip6")) => vec![one_of(Field::Family, family)],
            Some("th" | "ether") | None => Vec::new(),
            Some(protocol) => vec![one_of(Field::Protocol, protocol)],
        };
        let key = [&left["meta"]["key"], &left["payload"]["field"]].into_iter().find_map(Value::as_str);
        let field = match key {
            Some("iifname" | "iif") => Some(Field::Input),
            Some("oifname" | "oif") => Some(Field::Output),
            Some("saddr") => Some(Field::Source),
            Some("daddr") => Some(Field::Destination),
            Some("nfproto") => Some(Field::Family),
            Some("l4proto") => Some(Field::Protocol),
            Some("protocol") if header == Some("ip") => Some(Field::Protocol),
            Some("dport") => Some(Field::Port),
            _ => matches!(left["ct"]["key"].as_str(), Some("state" | "status")).then_some(Field::State),
        };
        conditions.push(match field.filter(|_| matches!(operator, "==" | "!=" | "in")) {
            Some(field) => {
                let values = self.elements(right).iter().map(plain_text).collect();
                Condition::OneOf { field, values, is_negated: operator == "!=" }
            }
            None => Condition::Unknown,
        });
        conditions
    }

    /// Returns the elements of a named set, an inline set or a list of flags. Any other value counts as a single
    /// element.
    fn elements(&self, value: &'a Value) -> &'a [Value] {
        let list = match value.as_str().and_then(|name| self.0.get(name.strip_prefix('@')?)) {
            Some(set) => &set["elem"],
            None => value.get("set").unwrap_or(value),
        };
        match list {
            Value::Array(elements) => elements,
            Value::Null => &[],
            single => std::slice::from_ref(single),
        }
    }
}

fn parse_action(statement: &Value) -> Option<Action> {
    let (verdict, details) = statement.as_object()?.iter().next()?;
    match verdict.as_str() {
        "accept" | "queue" => Some(Action::Accept),
        "drop" | "reject" => Some(Action::Drop),
        "return" => Some(Action::Return),
        "jump" => Some(Action::Jump(plain_text(&details["target"]))),
        "goto" => Some(Action::Goto(plain_text(&details["target"]))),
        _ => None,
    }
}

/// Formats a JSON value in the notation of [`Condition::OneOf`].
fn plain_text(value: &Value) -> String {
    if let Some(prefix) = value.get("prefix") {
        format!("{}/{}", plain_text(&prefix["addr"]), prefix["len"])
    } else if let Some(range) = value.get("range") {
        format!("{}-{}", plain_text(&range[0]), plain_text(&range[1]))
    } else if let Some(element) = value.get("elem") {
        plain_text(&element["val"])
    } else {
        value.as_str().map_or_else(|| value.to_string(), str::to_owned)
    }
}
