//! Reads the JSON output of `nft` into chains.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Action, Chain, Condition, Field, ForeignTable, Hook, IpVersion, Listing, Rule};
use crate::Error;
use crate::firewall::open_socket;
use crate::iptables::DOCKER_USER;
use crate::kernel::nftables::list_ip_tables;
use crate::program::Program;

/// The tables that `iptables` may list. They are always read again, because the result depends on that listing.
const IPTABLES_NAMES: [&str; 5] = ["filter", "mangle", "nat", "raw", "security"];

/// Reads the tables that see IP packets. Skips dunlin's own tables, and the `known` tables that `iptables` has listed.
/// Takes the unchanged tables from `earlier`.
pub(super) fn read(
    own_table: Option<&str>,
    known: &[ForeignTable],
    earlier: &mut Vec<ForeignTable>,
    is_unchanged: impl Fn(&str) -> bool,
) -> Result<Vec<ForeignTable>, Error> {
    let nft = Program::nft()?;
    let mut tables = Vec::new();
    for (family, name) in list_ip_tables(&mut open_socket()?).map_err(Error::io("list the nftables tables"))? {
        let name = name.as_str();
        let versions: &[IpVersion] = match family {
            "ip" => &[IpVersion::V4],
            "ip6" => &[IpVersion::V6],
            _ => &[IpVersion::V4, IpVersion::V6],
        };
        let listed = known.iter().find(|table| table.name == format!("{family}tables {name}"));
        let is_known = listed.is_some_and(|table| table.listing == Listing::Complete);
        let is_own = own_table.is_some_and(|own| name.starts_with(own));
        if is_known || is_own || !name.chars().all(|c| crate::config::is_plain(c) || c == '.') {
            continue;
        }

        let full_name = format!("nft {family} {name}");
        if is_unchanged(name)
            && (family == "inet" || !IPTABLES_NAMES.contains(&name))
            && let Some(at) = earlier.iter().position(|it| it.name == full_name && it.listing == Listing::Complete)
        {
            tables.push(earlier.swap_remove(at));
            continue;
        }

        let list = |options: &[&str]| nft.run(&[options, &["list", "table", family, name]].concat(), "");
        let document: Value = list(&["--json"]).ok().and_then(|it| parse_json(&it)).unwrap_or_default();
        let objects = document["nftables"].as_array();
        let listing = if objects.is_some() { Listing::Complete } else { Listing::Failed };
        let texts = list(&["--terse", "--handle"]).unwrap_or_default();
        let mut chains = parse(objects.map_or(&[], Vec::as_slice), &texts);
        if let Some(listed) = listed {
            // Only iptables can print the conditions in its own chains.
            let is_root = |name: &str, chain: &Chain| chain.hook.is_some() || name == DOCKER_USER;
            chains.retain(|name, chain| !(is_root(name, chain) && listed.chains.contains_key(name)));
        }
        tables.push(ForeignTable { name: full_name, versions, chains, listing });
    }
    Ok(tables)
}

/// Parses the output of `nft --json`, with each network and each element that has a timeout or a counter as its plain
/// text. As objects, the elements of a blocklist would take more than a kilobyte each.
fn parse_json(mut json: &str) -> Option<Value> {
    let mut compact = String::new();
    // These patterns cannot occur within a string, where a quote has a backslash before it.
    let is_wanted = |rest: &str| rest.starts_with(r#"{"elem": {"#) || rest.starts_with(r#"{"prefix": {"#);
    while let Some((start, _)) = json.match_indices('{').find(|(at, _)| is_wanted(&json[*at..])) {
        let (before, rest) = json.split_at(start);
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
        let text = plain_text(&values.next()?.ok()?);
        compact.push_str(before);
        compact.push_str(&Value::String(text).to_string());
        json = rest.get(values.byte_offset()..)?;
    }
    compact.push_str(json);
    serde_json::from_str(&compact).ok()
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn elements_with_details_are_parsed_as_plain_text() {
        let listing = r#"{"comment": "{\"elem\": {", "log": {"prefix": "x"}, "elem": ["192.0.2.1",
            {"elem": {"val": "192.0.2.2", "timeout": 60}}, {"prefix": {"addr": "10.0.0.0", "len": 8}},
            [{"elem": {"val": {"prefix": {"addr": "fd00::", "len": 8}}, "expires": 1}}, {"drop": null}]]}"#;
        let elements = json!(["192.0.2.1", "192.0.2.2", "10.0.0.0/8", ["fd00::/8", {"drop": null}]]);
        let expected = json!({"comment": "{\"elem\": {", "log": {"prefix": "x"}, "elem": elements});
        assert_eq!(parse_json(listing), Some(expected));
    }
}
