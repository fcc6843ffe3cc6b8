//! The `nodes` key of a scenario: the capacity, labels and zone of individual hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;

use dunlin_gossip::model::{DeviceGroup, ExtraCapacity, ExtraResources, NodeName, Resources, Taint};

use super::Scenario;
use super::model::quoted;
use super::notation::{MAX_ZONES, zone_letter, zone_number};
use super::yaml::{Value, parse_u32};
use super::zones::number_zones_except;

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

impl NodeLine {
    /// Parses `{count: 3, zone: a, cpu-milli: 4000, memory: 8GiB, labels: {disk: ssd}}`.
    pub(super) fn read(value: Value<'_>, usual: Resources) -> Result<Self, String> {
        let known = "count, name, zone, cpu-milli, memory, pids, disk, devices, labels, cordoned, drained, taints";
        let mut map = value.map()?.check_keys(known)?;
        let count = map.take("count");
        let name = map.take("name");
        if let (Some(count), Some(_)) = (&count, &name) {
            return Err(count.error("cannot be combined with `name`, which names a single host"));
        }
        let count = count.map_or(Ok(1), |v| match parse_u32(&v)? {
            0 => Err(v.error("must be at least 1")),
            n => Ok(n),
        })?;
        let name = name.map(|v| NodeName::new(&v.text()?).map_err(|e| v.error(&e.to_string()))).transpose()?;
        let capacity = Resources {
            cpu_milli: map.optional("cpu-milli", usual.cpu_milli, |v| v.number())?,
            memory_bytes: map.optional("memory", usual.memory_bytes, |v| v.bytes())?,
        };
        let supply = ExtraCapacity {
            further: ExtraResources {
                pids: map.optional("pids", 0, |v| v.number())?,
                disk_bytes: map.optional("disk", 0, |v| v.bytes())?,
            },
            devices: map.optional("devices", Vec::new(), |v| v.list()?.into_iter().map(devices).collect())?,
        };
        let labels = map.optional("labels", BTreeMap::new(), |v| {
            v.map()?.all().map(|(key, value)| Ok((key, value.text()?))).collect::<Result<_, String>>()
        })?;
        let zone = map.optional("zone", None, |v| {
            let zone = zone_number(&v.text()?);
            zone.map(Some).ok_or_else(|| v.error("must be a letter such as a, b"))
        })?;
        let ordered = InitialOrders {
            cordoned: map.optional("cordoned", false, |v| v.boolean())?,
            drained: map.optional("drained", false, |v| v.boolean())?,
            taints: map.optional("taints", Vec::new(), |v| v.list()?.into_iter().map(taint).collect())?,
        };
        Ok(Self { count, name, capacity, supply, labels, zone, ordered })
    }

    /// Formats the entry as YAML that parses back to an equal value.
    #[must_use]
    pub fn text(&self) -> String {
        let mut parts = vec![match &self.name {
            Some(name) => format!("name: {}", quoted(name.as_str())),
            None => format!("count: {}", self.count),
        }];
        parts.extend(self.zone.map(|zone| format!("zone: {}", zone_letter(zone))));
        parts.push(format!("cpu-milli: {}, memory: {}MiB", self.capacity.cpu_milli, self.capacity.memory_bytes >> 20));
        let ExtraCapacity { further, devices } = &self.supply;
        parts.extend((further.pids > 0).then(|| format!("pids: {}", further.pids)));
        parts.extend((further.disk_bytes > 0).then(|| format!("disk: {}MiB", further.disk_bytes >> 20)));
        if !devices.is_empty() {
            let group = |g: &DeviceGroup| {
                format!("{{kind: {}, model: {}, count: {}}}", quoted(&g.kind), quoted(&g.model), g.count)
            };
            parts.push(format!("devices: [{}]", devices.iter().map(group).collect::<Vec<_>>().join(", ")));
        }
        if !self.labels.is_empty() {
            parts.push(format!("labels: {}", quoted(&self.labels)));
        }
        let InitialOrders { cordoned, drained, taints } = &self.ordered;
        parts.extend(cordoned.then(|| "cordoned: true".to_owned()));
        parts.extend(drained.then(|| "drained: true".to_owned()));
        if !taints.is_empty() {
            let taints: Vec<String> = taints.iter().map(ToString::to_string).collect();
            parts.push(format!("taints: {}", quoted(&taints)));
        }
        format!("{{{}}}", parts.join(", "))
    }

    /// Returns the labels of one of these hosts that is in `zone`.
    pub(crate) fn labels_in(&self, zone: u32) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        labels.entry(ZONE.to_owned()).or_insert_with(|| zone_letter(zone).to_string());
        labels
    }
}

/// Parses `{kind: gpu, model: A100, count: 2}`.
fn devices(value: Value<'_>) -> Result<DeviceGroup, String> {
    let mut map = value.map()?.check_keys("kind, model, count")?;
    let kind = map.optional("kind", "gpu".to_owned(), |v| v.text())?;
    let model = map.optional("model", String::new(), |v| v.text())?;
    let count = map.optional("count", 1, |v| parse_u32(&v))?;
    Ok(DeviceGroup { kind, model, count })
}

/// Parses `gpu=yes:no-schedule`.
fn taint(value: Value<'_>) -> Result<Taint, String> {
    let error = value.error("must be KEY or KEY=VALUE, optionally followed by :no-schedule or :no-execute");
    Taint::parse(&value.text()?).ok_or(error)
}

/// Assigns hosts without a zone letter to the zone that their `zone` label names. Fails if two zones have one name.
pub(super) fn assign_zones(nodes: &mut [NodeLine], list: &Value<'_>) -> Result<(), String> {
    let mut zones = zone_names(nodes);
    let unplaced = nodes.iter().filter(|line| line.zone.is_none()).filter_map(|line| line.labels.get(ZONE));
    let names: BTreeSet<String> = unplaced.filter(|name| !zones.contains_key(*name)).cloned().collect();
    let taken = nodes.iter().filter_map(|line| line.zone).collect();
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
    named.filter(|(name, _)| zone_number(name).is_none()).collect()
}

/// Returns the name of each listed host, in order. An unnamed host is `None`.
pub(super) fn host_names(nodes: &[NodeLine]) -> Vec<Option<String>> {
    let names = |line: &NodeLine| repeat_n(line.name.as_ref().map(ToString::to_string), line.count as usize);
    nodes.iter().flat_map(names).collect()
}

/// Returns the number of listed hosts and the number of zones that they need.
pub(super) fn totals(nodes: &[NodeLine], value: &Value<'_>) -> Result<(u32, u32), String> {
    let hosts = nodes.iter().try_fold(0_u32, |sum, line| sum.checked_add(line.count));
    let hosts = hosts.ok_or_else(|| value.error("has too many hosts"))?;
    let zones = nodes.iter().filter_map(|line| line.zone).max().map_or(1, |last| last + 1);
    let mut names: Vec<_> = nodes.iter().filter_map(|line| line.name.as_ref()).collect();
    names.sort();
    if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(value.error(&format!("names the host {} twice", twice[0])));
    }
    Ok((hosts, zones.min(MAX_ZONES)))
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
        let labels = scenario.node(4).map(|(line, _)| line.labels_in(2));
        assert_eq!(
            labels.unwrap_or_default().into_iter().map(|(k, v)| k + "=" + &v).collect::<Vec<_>>(),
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
