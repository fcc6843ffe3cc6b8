//! The `nodes` key of a scenario: the capacity, labels and zone of individual hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{DeviceGroup, ExtraCapacity, NodeName, Resources, Taint};

use super::notation::{BOOLEAN, BYTES, MAX_ZONES, QUOTED, U32, U64, quoted, zone_letter, zone_number};
use super::syntax::{Checked, Custom, Keys, List, Mapping, Scalar, Syntax as _, block_list};
use super::yaml::Value;
use super::zones::number_zones_except;
use super::{MAX_HOSTS, Scenario};

/// The label that holds a node's zone.
pub(super) const ZONE: &str = "zone";

/// One entry of `nodes`: a group of identical hosts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeLine {
    /// The number of hosts in the group.
    pub count: u32,
    /// The name, if the group is a single named host. Other hosts are named by their number.
    pub name: Option<NodeName>,
    /// The CPU and memory of each host.
    pub capacity: Resources,
    /// The process limit, disk space and devices of each host.
    pub supply: ExtraCapacity,
    /// The labels. They include `zone` only if it differs from the zone's letter.
    pub labels: BTreeMap<String, String>,
    /// The number of the hosts' zone. `None` assigns zones round-robin.
    pub zone: Option<u32>,
    /// The node operations that apply to each host from the start.
    pub ordered: InitialOrders,
}

/// The node operations that operators applied before the run starts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InitialOrders {
    /// The node accepts no new replicas.
    pub cordoned: bool,
    /// The node's replicas move elsewhere.
    pub drained: bool,
    /// The taints, which keep away replicas that do not tolerate them.
    pub taints: Vec<Taint>,
}

/// `{count: 3, zone: a, cpu-milli: 4000, memory: 8GiB, labels: {disk: ssd}}`. `capacity` is the default.
pub(super) fn syntax(capacity: Resources) -> Mapping<NodeLine> {
    let defaults = NodeLine {
        count: 1,
        name: None,
        capacity,
        supply: ExtraCapacity::default(),
        labels: BTreeMap::new(),
        zone: None,
        ordered: InitialOrders::default(),
    };
    Mapping { defaults, keys }
}

fn keys(line: &mut NodeLine, defaults: &NodeLine, keys: &mut Keys<'_>) {
    keys.check("count", !keys.has("name"), "cannot be combined with `name`, which names a single host");
    if line.name.is_none() {
        keys.always("count", &mut line.count, &Checked(&U32, |count| *count > 0, "must be at least 1"));
    }
    keys.maybe("name", &mut line.name, &NAME);
    keys.maybe("zone", &mut line.zone, &ZONE_LETTER);
    keys.always("cpu-milli", &mut line.capacity.cpu_milli, &U64);
    keys.always("memory", &mut line.capacity.memory_bytes, &BYTES);
    keys.optional("pids", &mut line.supply.further.pids, &0, &U64);
    keys.optional("disk", &mut line.supply.further.disk_bytes, &0, &BYTES);
    keys.optional("devices", &mut line.supply.devices, &defaults.supply.devices, &List(&device_group()));
    keys.optional("labels", &mut line.labels, &defaults.labels, &LABELS);
    keys.optional("cordoned", &mut line.ordered.cordoned, &false, &BOOLEAN);
    keys.optional("drained", &mut line.ordered.drained, &false, &BOOLEAN);
    keys.optional("taints", &mut line.ordered.taints, &defaults.ordered.taints, &TAINTS);
}

const NAME: Custom<NodeName> = Custom {
    read: |value| NodeName::new(&value.text()?).map_err(|e| value.error(&e.to_string())),
    write: |name| quoted(name.as_str()),
};
const ZONE_LETTER: Scalar<u32> = Scalar {
    parse: zone_number,
    format: |zone| zone_letter(*zone).to_string(),
    error: "must be a letter such as a, b",
};
const LABELS: Custom<BTreeMap<String, String>> = Custom { read: |value| value.table(Value::text), write: quoted };
const TAINT: Scalar<Taint> = Scalar {
    parse: Taint::parse,
    format: Taint::to_string,
    error: "must be KEY or KEY=VALUE, optionally followed by :no-schedule or :no-execute",
};
const TAINTS: Custom<Vec<Taint>> = Custom {
    read: |value| List(&TAINT).read(value),
    write: |taints| quoted(&taints.iter().map(|taint| TAINT.write(taint)).collect::<Vec<_>>()),
};

/// `{kind: gpu, model: A100, count: 2}`.
fn device_group() -> Mapping<DeviceGroup> {
    Mapping {
        defaults: DeviceGroup { kind: "gpu".to_owned(), model: String::new(), count: 1 },
        keys: |group, _, keys| {
            keys.always("kind", &mut group.kind, &QUOTED);
            keys.always("model", &mut group.model, &QUOTED);
            keys.always("count", &mut group.count, &U32);
        },
    }
}

/// Parses one entry of `nodes`. `capacity` is the default.
pub(crate) fn read_node(text: &str, capacity: Resources) -> Result<NodeLine, String> {
    syntax(capacity).read_text("nodes", text)
}

/// Formats the value of `nodes`. It is empty if no host is listed.
pub(super) fn list_text(nodes: &[NodeLine]) -> String {
    if nodes.is_empty() { String::new() } else { block_list(nodes.iter().map(NodeLine::text)) }
}

impl NodeLine {
    /// Formats the entry as YAML that parses back to an equal value.
    #[must_use]
    pub fn text(&self) -> String {
        syntax(self.capacity).write(self)
    }
}

/// Checks the entries of `nodes` and stores them. They set the number of hosts, unless the scenario states it.
pub(super) fn set_nodes(scenario: &mut Scenario, mut nodes: Vec<NodeLine>, list: &Value<'_>) -> Result<(), String> {
    if nodes.is_empty() {
        return Err(list.error("must list at least one host; omit it if all hosts are identical"));
    }
    assign_zones(&mut nodes, list)?;
    let listed = nodes.iter().try_fold(0_u32, |sum, line| sum.checked_add(line.count));
    let listed = listed.ok_or_else(|| list.error("has too many hosts"))?;
    let mut names = BTreeSet::new();
    if let Some(twice) = nodes.iter().filter_map(|line| line.name.as_ref()).find(|name| !names.insert(*name)) {
        return Err(list.error(&format!("names the host {twice} twice")));
    }
    if listed > MAX_HOSTS {
        return Err(list.error(&format!("must list at most {MAX_HOSTS} hosts")));
    }
    if scenario.hosts == 0 {
        scenario.hosts = listed;
    }
    let zones = nodes.iter().filter_map(|line| line.zone).max().map_or(1, |last| last + 1);
    scenario.zones.count = scenario.zones.count.max(zones.min(MAX_ZONES));
    scenario.nodes = nodes;
    Ok(())
}

/// Assigns hosts without a zone letter to the zone that their `zone` label names. Fails if two zones have one name.
fn assign_zones(nodes: &mut [NodeLine], list: &Value<'_>) -> Result<(), String> {
    let mut zones = zone_names(nodes);
    let unplaced = nodes.iter().filter(|line| line.zone.is_none()).filter_map(|line| line.labels.get(ZONE));
    let names: BTreeSet<String> = unplaced.filter(|name| !zones.contains_key(*name)).cloned().collect_set();
    let taken = nodes.iter().filter_map(|line| line.zone).collect_set();
    let others = number_zones_except(&names, taken);
    zones.extend(others.ok_or_else(|| list.error(&format!("must have at most {MAX_ZONES} zones")))?);
    for line in nodes {
        let Some((name, zone)) = line.labels.get(ZONE).and_then(|name| zones.get_key_value(name)) else { continue };
        let own = *line.zone.get_or_insert(*zone);
        if own != *zone {
            let a = zone_letter(own);
            let b = zone_letter(*zone);
            return Err(list.error(&format!("zones {a} and {b} are both labelled {name}")));
        }
    }
    Ok(())
}

/// Returns the numbers of the zones that have a name other than their letter.
pub(super) fn zone_names(nodes: &[NodeLine]) -> BTreeMap<String, u32> {
    let named = nodes.iter().filter_map(|line| Some((line.labels.get(ZONE)?.clone(), line.zone?)));
    named.filter(|(name, _)| zone_number(name).is_none()).collect_map()
}

/// Returns the name of each listed host, in order. An unnamed host is `None`.
pub(super) fn host_names(nodes: &[NodeLine]) -> Vec<Option<String>> {
    let names = |line: &NodeLine| repeat_n(line.name.as_ref().map(ToString::to_string), line.count as usize);
    nodes.iter().flat_map(names).collect()
}

impl Scenario {
    /// Returns the entry of `nodes` for a host, and whether the host is within the list. The list repeats for hosts
    /// beyond its end.
    pub(crate) fn node(&self, no: u32) -> Option<(&NodeLine, bool)> {
        let listed = self.nodes.iter().map(|line| line.count).sum::<u32>();
        let mut left = no.checked_rem(listed)?;
        let of = self.nodes.iter().find(|line| {
            let is_it = left < line.count;
            left = left.saturating_sub(line.count);
            is_it
        });
        of.map(|line| (line, no < listed))
    }

    /// Returns a host's labels. They include `zone` if the scenario lists its hosts or has several zones.
    pub(crate) fn labels_of(&self, no: u32) -> BTreeMap<String, String> {
        let mut labels = self.node(no).map(|(line, _)| line.labels.clone()).unwrap_or_default();
        if !self.nodes.is_empty() || self.zones.count > 1 {
            labels.entry(ZONE.to_owned()).or_insert_with(|| zone_letter(self.zone_of(no)).to_string());
        }
        labels
    }

    /// Returns the number of a host's zone.
    #[must_use]
    pub fn zone_of(&self, no: u32) -> u32 {
        self.node(no).and_then(|(line, _)| line.zone).unwrap_or(no % self.zones.count)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse;

    const LISTED: &str = "name: x\nabout: y\nend: 9s\nsettle: 1s\nnodes:\n  - {count: 2, zone: c, labels: {disk: ssd}}\n  \
                          - {name: big, cpu-milli: 16000, memory: 64GiB, devices: [{model: A100, count: 2}]}\n";

    #[test]
    fn node_list_sets_host_count_and_repeats_for_further_hosts() -> Result<(), String> {
        let scenario = parse("x", LISTED)?;
        assert_eq!((scenario.hosts, scenario.zones.count), (3, 3));
        assert_eq!([0, 1, 2, 3, 5].map(|no| scenario.zone_of(no)), [2, 2, 2, 2, 2]);
        let name = |no| scenario.node(no).and_then(|(line, first)| line.name.as_ref().filter(|_| first)).cloned();
        assert_eq!(name(2).map(|n| n.to_string()).as_deref(), Some("big"));
        assert_eq!((name(5), name(0)), (None, None));
        assert_eq!(
            scenario.labels_of(4).into_iter().map(|(k, v)| k + "=" + &v).collect::<Vec<_>>(),
            ["disk=ssd", "zone=c"]
        );
        assert_eq!(parse("x", &scenario.text())?, scenario, "{}", scenario.text());
        Ok(())
    }

    #[test]
    fn zone_label_assigns_the_zone() -> Result<(), String> {
        let read = |nodes: &str| {
            let rest = "timeline: [{at: 1s, crash-hosts: zone-attic}]\n";
            parse("x", &format!("name: x\nabout: y\nend: 9s\nsettle: 1s\nnodes: [{nodes}]\n{rest}"))
        };
        let roof = "{labels: {zone: roof}}, {zone: d, labels: {zone: roof}}";
        let scenario = read(&format!("{{count: 2, labels: {{zone: attic}}}}, {{zone: a}}, {roof}"))?;
        assert_eq!([0, 1, 2, 3, 4].map(|no| scenario.zone_of(no)), [1, 1, 0, 3, 3]);
        let text = scenario.text();
        assert!(text.contains("crash-hosts: zone-b"), "{text}");
        assert_eq!(parse("x", &text)?, scenario, "{text}");
        let error = read("{zone: a, labels: {zone: attic}}, {zone: b, labels: {zone: attic}}").expect_err("one name");
        assert!(error.starts_with("x:5: nodes: zones a and b are both labelled attic"), "{error}");
        Ok(())
    }

    #[test]
    fn invalid_node_is_rejected_with_its_location() {
        for (from, to, expected) in [
            ("count: 2", "count: 0", "nodes[0].count: must be at least 1"),
            ("name: big", "name: big, count: 2", "nodes[1].count: cannot be combined with `name`"),
            ("zone: c", "zone: eu", "nodes[0].zone: must be a letter"),
            ("count: 2, zone: c", "name: big", "names the host big twice"),
            ("count: 2", "count: 100000", "nodes: must list at most 100000 hosts"),
            ("about: y", "about: y\nhosts: 100001", "hosts: must be at most 100000"),
        ] {
            let error = parse("x", &LISTED.replace(from, to)).expect_err(to);
            assert!(error.contains(expected), "{error}");
        }
    }
}
