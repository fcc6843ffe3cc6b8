//! The layout of a service's specification. The field names below are those of its JSON.

use alloc::borrow::Cow;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::labels::Labels;
use super::record::record;
use super::tail::{Behind, Tail};
use crate::model::{
    Affinity, Dependency, DeviceRequest, DnsPolicy, ExtraResources, HostIps, PlacementRules, PortRange, Preemptible,
    ServiceSpec, Skew, Strategy, Toleration,
};

record!(ServiceSpec {
    fields { workload, environment, ports, health, restart, stop, reservation, limits, constraints, priority, prefer }
    tails(spec) {
        placing: Tail<PlacingTail<'_>> = Tail(PlacingTail::of(spec)),
        later: Behind<Later<'_>> = Behind(Later::of(spec)),
    }
    from_tails {
        placing: PlacementRules {
            further: placing.0.further,
            devices: placing.0.devices.into_owned(),
            strategy: placing.0.strategy,
            spread: placing.0.spread.into_owned(),
            max_per_node: placing.0.max_per_node,
            affinities: placing.0.affinities.into_owned(),
            skews: placing.0.skews.into_owned(),
            tolerations: placing.0.tolerance.0.taints.into_owned(),
            preemptible: placing.0.tolerance.0.demand.0.standing.0.preemptible,
            stays: placing.0.tolerance.0.demand.0.standing.0.besides.0.stays,
        },
        pids_limit: placing.0.tolerance.0.demand.0.pids_limit,
        firm_cpu: placing.0.tolerance.0.demand.0.firm_cpu,
        firm_memory: placing.0.tolerance.0.demand.0.firm_memory,
        port_ranges: placing.0.tolerance.0.demand.0.ranges.into_owned(),
        local_ports: placing.0.tolerance.0.demand.0.local.into_owned(),
        labels: placing.0.tolerance.0.demand.0.standing.0.besides.0.labels.0.own.into_owned(),
        check_overrides: placing.0.tolerance.0.demand.0.standing.0.besides.0.labels.0.check_overrides,
        has_guessed_port: placing.0.tolerance.0.demand.0.standing.0.besides.0.labels.0.has_guessed_port,
        port_variable: placing.0.tolerance.0.demand.0.standing.0.besides.0.labels.0.port_variable,
        pre_start_for: placing.0.tolerance.0.demand.0.standing.0.besides.0.labels.0.pre_start_for,
        naming: later.0.naming,
        depends_on: later.0.starting.0.after.into_owned(),
        restarted_ms: later.0.starting.0.anew,
        host_ips: later.0.host_ips.0.into_owned(),
    }
    extensions {
        1 => networks,
        2 => caches,
        3 => cluster_ports,
        4 => docker_view,
        5 => cased_container_name,
        6 => http,
        7 => autoscale,
        8 => host_paths,
        9 => forwarded_ports,
        10 => copy_pause,
        11 => routes_to_lowest_port,
        12 => shared_names,
        13 => spares_only_replica,
        14 => stops_for_jobs,
        15 => restarts_only_server,
        18 => mount_findings,
    }
});

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct PlacingTail<'a> {
    further: ExtraResources,
    devices: Cow<'a, [DeviceRequest]>,
    strategy: Strategy,
    spread: Cow<'a, [String]>,
    max_per_node: Option<u32>,
    affinities: Cow<'a, [Affinity]>,
    skews: Cow<'a, [Skew]>,
    #[serde(default)]
    tolerance: Tail<Tolerance<'a>>,
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Tolerance<'a> {
    taints: Cow<'a, [Toleration]>,
    #[serde(default)]
    demand: Tail<Demand<'a>>,
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Demand<'a> {
    pids_limit: u64,
    firm_cpu: bool,
    firm_memory: bool,
    ranges: Cow<'a, [PortRange]>,
    local: Cow<'a, [u32]>,
    #[serde(default)]
    standing: Tail<Standing<'a>>,
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Standing<'a> {
    preemptible: Preemptible,
    #[serde(default)]
    besides: Tail<Besides<'a>>,
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Besides<'a> {
    stays: bool,
    #[serde(default)]
    labels: Tail<Labels<'a>>,
}

impl<'a> PlacingTail<'a> {
    fn of(spec: &'a ServiceSpec) -> Self {
        let PlacementRules {
            further,
            devices,
            strategy,
            spread,
            max_per_node,
            affinities,
            skews,
            tolerations,
            preemptible,
            stays,
        } = &spec.placing;
        let besides = Tail(Besides { stays: *stays, labels: Tail(Labels::of(spec)) });
        let demand = Tail(Demand {
            pids_limit: spec.pids_limit,
            firm_cpu: spec.firm_cpu,
            firm_memory: spec.firm_memory,
            ranges: Cow::Borrowed(&spec.port_ranges),
            local: Cow::Borrowed(&spec.local_ports),
            standing: Tail(Standing { preemptible: *preemptible, besides }),
        });
        Self {
            further: *further,
            devices: Cow::Borrowed(devices),
            strategy: *strategy,
            spread: Cow::Borrowed(spread),
            max_per_node: *max_per_node,
            affinities: Cow::Borrowed(affinities),
            skews: Cow::Borrowed(skews),
            tolerance: Tail(Tolerance { taints: Cow::Borrowed(tolerations), demand }),
        }
    }
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Later<'a> {
    naming: DnsPolicy,
    #[serde(default)]
    starting: Tail<Starting<'a>>,
    #[serde(default)]
    host_ips: Behind<Cow<'a, HostIps>>,
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Starting<'a> {
    after: Cow<'a, [Dependency]>,
    anew: u64,
}

impl<'a> Later<'a> {
    fn of(spec: &'a ServiceSpec) -> Self {
        Self {
            naming: spec.naming,
            starting: Tail(Starting { after: Cow::Borrowed(&spec.depends_on), anew: spec.restarted_ms }),
            host_ips: Behind(Cow::Borrowed(&spec.host_ips)),
        }
    }
}
