//! The top-level keys of a scenario file. Any error rejects the whole file, with its location, before anything runs.

use dunlin_gossip::model::Resources;

use super::notation::{BOOLEAN, BYTES, MILLIS, QUOTED, TEXT, TIME, U32, U64};
use super::service::SERVICES;
use super::syntax::{Checked, Custom, Keys, List, Mapping, Syntax as _};
use super::timeline::Timeline;
use super::yaml::{DefinedNames, Reader, Value, document, no_files};
use super::{InitialOrders, Limits, MAX_HOSTS, Recorded, Scenario, ServiceLine, ServiceNetwork, Start, Zones};
use super::{churn, compose, latency, limits, lists, load, node, service_network, sites, waves, zones};
use crate::world::net::Conditions;

/// The largest clock drift, in parts per million.
const MAX_DRIFT_PPM: u64 = 10_000;

/// Parses a scenario that refers to no other files.
///
/// # Errors
/// Returns one line with the file, line and key, what is wrong, and what to write instead.
pub fn parse(file: &str, text: &str) -> Result<Scenario, String> {
    parse_with(file, text, &no_files)
}

/// Parses a scenario. `reader` loads each file that it refers to, and returns the resolved path and the content.
///
/// # Errors
/// Returns one line with the file, line and key, what is wrong, and what to write instead.
pub fn parse_with(file: &str, text: &str, reader: Reader<'_>) -> Result<Scenario, String> {
    syntax().read(&Value::root(file, "", &document(file, text)?, reader))
}

/// True if `text` is a Compose file. Its `services` is a mapping, whereas a scenario's is a list.
#[must_use]
pub fn is_compose(text: &str) -> bool {
    let Ok(root) = document("", text) else { return false };
    let services = Value::root("", "", &root, &no_files).map().ok().and_then(|mut map| map.take("services"));
    services.is_some_and(|services| services.is_map())
}

impl Scenario {
    /// Formats the scenario as a file that parses back to an equal scenario.
    #[must_use]
    pub fn text(&self) -> String {
        let mut file = String::new();
        for (key, text) in syntax().entries(self) {
            let space = if text.starts_with('\n') { "" } else { " " };
            file.push_str(&format!("{key}:{space}{text}\n"));
        }
        file
    }
}

fn syntax() -> Mapping<Scenario> {
    let defaults = Scenario {
        name: String::new(),
        about: String::new(),
        hosts: 0,
        start: Start::Warm,
        zones: Zones::default(),
        capacity: Resources { cpu_milli: 8_000, memory_bytes: 16 << 30 },
        nodes: Vec::new(),
        skew_ms: 0,
        drift_ppm: 0,
        forget: None,
        rebalance: 0,
        network: Conditions::default(),
        service_network: None,
        sites: None,
        waves: None,
        services: Vec::new(),
        timeline: Vec::new(),
        churn: None,
        load: Vec::new(),
        settle: 0,
        limits: Limits::default(),
        end: 0,
        may_miss: false,
        recorded: None,
    };
    Mapping { defaults, keys }
}

fn keys(scenario: &mut Scenario, defaults: &Scenario, keys: &mut Keys<'_>) {
    keys.required("name", &mut scenario.name, &QUOTED);
    keys.required("about", &mut scenario.about, &QUOTED);
    host_keys(scenario, defaults, keys);
    keys.define(|| defined_names(scenario));
    keys.always("skew", &mut scenario.skew_ms, &MILLIS);
    keys.always("drift-ppm", &mut scenario.drift_ppm, &DRIFT);
    keys.maybe("forget", &mut scenario.forget, &TIME);
    keys.optional("rebalance", &mut scenario.rebalance, &0, &U32);
    keys.always("network", &mut scenario.network, &latency::conditions(&defaults.network));
    keys.maybe("service-network", &mut scenario.service_network, &service_network::syntax());
    keys.maybe("sites", &mut scenario.sites, &sites::syntax());
    let has_addresses = scenario.service_network.as_ref().is_some_and(ServiceNetwork::assigns_addresses);
    keys.check("sites", !has_addresses, "cannot be combined with `lans`, `public` or `floating` of `service-network`");
    keys.maybe("waves", &mut scenario.waves, &waves::SYNTAX);
    keys.always("services", &mut scenario.services, &SERVICES);
    let has_ports = scenario.services.iter().any(|line| line.port.is_some());
    keys.check("services", !has_ports || scenario.service_network.is_some(), "has a `port`, so add `service-network`");
    let has_stacks = scenario.services.iter().any(|line| line.stacks.is_some());
    keys.check("services", !has_stacks || scenario.start == Start::Running, "has `stacks`, so add `start: running`");
    // These two keys import services, which are then written under `services`.
    keys.on_read("tasks", &mut |value| add_services(scenario, lists::tasks(value)?, value));
    keys.on_read("compose", &mut |value| {
        let (lines, waves) = compose::read(value, scenario.hosts)?;
        scenario.waves = scenario.waves.or(waves);
        add_services(scenario, lines, value)
    });
    keys.define(|| defined_names(scenario));
    keys.on_read("service-network", &mut service_network::check_members);
    let has_floating = scenario.service_network.as_ref().is_some_and(|network| !network.floating.is_empty());
    let is_cold = matches!(scenario.start, Start::Cold { .. });
    keys.check("service-network", !(has_floating && is_cold), "a cold start cannot have floating addresses");
    keys.always("timeline", &mut scenario.timeline, &Timeline { initial_network: &scenario.network });
    keys.maybe("churn", &mut scenario.churn, &churn::SYNTAX);
    keys.optional("load", &mut scenario.load, &defaults.load, &List(&load::LINE));
    let driven = scenario.services.iter().filter(|line| scenario.load.iter().any(|load| load.drives(line)));
    let is_matched = driven.count() == scenario.load.len();
    keys.check("load", is_matched, "must name each service once, with the measure of its `x-dunlin.autoscale`");
    keys.required("settle", &mut scenario.settle, &TIME);
    keys.optional("limits", &mut scenario.limits, &defaults.limits, &limits::syntax());
    keys.required("end", &mut scenario.end, &TIME);
    keys.optional("faults-may-miss", &mut scenario.may_miss, &false, &BOOLEAN);
    keys.maybe("recorded", &mut scenario.recorded, &RECORDED);
    keys.on_read("end", &mut |end| {
        if scenario.quiet_from() + scenario.settle > scenario.end {
            return Err(end.error("must be at least `settle` after the last action and the last `from` or `to`"));
        }
        Ok(())
    });
}

/// Declares the keys that describe the hosts.
fn host_keys(scenario: &mut Scenario, defaults: &Scenario, keys: &mut Keys<'_>) {
    let hosts = Checked(&U32, |hosts| *hosts > 0, "must be at least 1");
    if keys.has("nodes") {
        keys.always("hosts", &mut scenario.hosts, &hosts);
    } else {
        keys.required("hosts", &mut scenario.hosts, &hosts);
    }
    keys.check("hosts", scenario.hosts <= MAX_HOSTS, &format!("must be at most {MAX_HOSTS}"));
    keys.always("start", &mut scenario.start, &START);
    keys.optional("zones", &mut scenario.zones, &defaults.zones, &zones::syntax());
    keys.always("capacity", &mut scenario.capacity, &CAPACITY);
    keys.on_write("nodes", &|| node::list_text(&scenario.nodes));
    keys.on_read("nodes", &mut |list| {
        let lines = if list.is_map() { lists::nodes(list) } else { List(&node::syntax(scenario.capacity)).read(list) };
        node::set_nodes(scenario, lines?, list)
    });
    let has_orders = scenario.nodes.iter().any(|line| line.ordered != InitialOrders::default());
    keys.on_read("start", &mut |start| {
        if has_orders && matches!(scenario.start, Start::Cold { .. }) {
            let cold = start.map()?.require("cold")?;
            return Err(cold.error("cannot start with cordoned, drained or tainted nodes; use the timeline"));
        }
        Ok(())
    });
}

fn defined_names(scenario: &Scenario) -> DefinedNames {
    let mut names = DefinedNames {
        zones: node::zone_names(&scenario.nodes),
        hosts: node::host_names(&scenario.nodes),
        ..DefinedNames::default()
    };
    names.services.extend(scenario.services.iter().map(|line| line.name.clone()));
    names
}

fn add_services(scenario: &mut Scenario, lines: Vec<ServiceLine>, place: &Value<'_>) -> Result<(), String> {
    if lines.iter().any(|line| scenario.services.iter().any(|other| other.name == line.name)) {
        return Err(place.error("has a service whose name this scenario already uses; rename one of them"));
    }
    scenario.services.extend(lines);
    Ok(())
}

const DRIFT: Custom<u64> = Custom { read: |value| Ok(U64.read(value)?.min(MAX_DRIFT_PPM)), write: u64::to_string };

const START: Custom<Start> = Custom {
    read: |value| match value.text().as_deref() {
        Ok("warm") => Ok(Start::Warm),
        Ok("joined") => Ok(Start::Joined),
        Ok("running") => Ok(Start::Running),
        Ok(_) => Err(value.error("must be `warm`, `joined`, `running`, or a mapping `cold: {within: 5s}`")),
        Err(_) => {
            let mut map = value.map()?;
            let cold = map.require("cold");
            map.reject_unknown("; write `warm`, `joined`, `running`, or `cold: {within: 5s}`")?;
            let within = TIME.take(&mut cold?.map()?.check_keys(&["within"])?, "within")?;
            Ok(Start::Cold { within })
        }
    },
    write: |start| match start {
        Start::Warm => "warm".to_owned(),
        Start::Joined => "joined".to_owned(),
        Start::Running => "running".to_owned(),
        Start::Cold { within } => format!("{{cold: {{within: {}}}}}", TIME.write(within)),
    },
};

const CAPACITY: Mapping<Resources> = Mapping {
    defaults: Resources { cpu_milli: 0, memory_bytes: 0 },
    keys: |capacity, _, keys| {
        keys.required("cpu-milli", &mut capacity.cpu_milli, &U64);
        keys.required("memory", &mut capacity.memory_bytes, &BYTES);
    },
};

const RECORDED: Mapping<Recorded> = Mapping {
    defaults: Recorded { seed: 0, trace_hash: String::new(), breaks: Vec::new() },
    keys: |recorded, _, keys| {
        keys.required("seed", &mut recorded.seed, &U64);
        keys.required("trace-hash", &mut recorded.trace_hash, &QUOTED);
        keys.required("breaks", &mut recorded.breaks, &List(&TEXT));
    },
};

#[cfg(test)]
mod tests {
    use super::super::{names, text};
    use super::*;
    use crate::search::swarm;

    #[test]
    fn scenarios_round_trip_through_text() -> Result<(), String> {
        for name in names() {
            let scenario = parse(name, text(name).unwrap_or_default())?;
            assert_eq!(parse(name, &scenario.text())?, scenario, "{}", scenario.text());
        }
        for seed in 0..200 {
            let scenario = swarm::draw(seed, 20);
            assert_eq!(parse("drawn", &scenario.text())?, scenario, "{}", scenario.text());
        }
        Ok(())
    }

    #[test]
    fn duplicate_key_is_rejected_with_both_lines() {
        for (text, expected) in [
            ("a: 1\nb: 2\na: 3\n", "x:3:1: a: the key 'a' is given twice, first at 1:1; "),
            ("a: {b: 3, b: 5}\n", "x:1:11: a.b: the key 'b' is given twice, first at 1:5; "),
            (
                "a:\n  - {at: 1}\n  - {at: 1,\n     b: {c: 1, \"c\": 2}}\n",
                "x:4:16: a[1].b.c: the key 'c' is given twice",
            ),
        ] {
            let error = parse("x", text).expect_err(text);
            assert!(error.starts_with(expected), "{text}: {error}");
        }
        for text in ["a: {b: 1}\nb: {b: 1}\nc: [b, b, {b: 1}, {b: 1}]\n", "a: &x b\nb: [*x, *x]\n"] {
            assert!(document("x", text).is_ok(), "{text}");
        }
    }

    #[test]
    fn scenario_may_exceed_the_size_limits_of_a_compose_file() -> Result<(), String> {
        let steps = "  - {at: 1s, crash-hosts: [0, 1, 2, 3, 4, 5, 6, 7]}\n".repeat(21_000);
        let text = format!("name: x\nabout: y\nhosts: 9\nsettle: 1s\nend: 9s\ntimeline:\n{steps}");
        assert!(text.len() > 1 << 20);
        assert_eq!(parse("x", &text)?.timeline.len(), 21_000);
        Ok(())
    }
}
