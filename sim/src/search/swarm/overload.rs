//! Overloads all hosts of a swarm scenario at once.
//!
//! Other faults cause moves and deaths that no limit could tell from those of a storm. So half of the overloaded
//! scenarios have no other fault but crashes, and promise that the overload causes little surplus work.

use dunlin_gossip::rng::Rng;

use super::features::pick;
use super::{FIRST, fixed};
use crate::scenario::latency::preset;
use crate::scenario::{Action, Count, Crash, Files, HostFault, Limits, Scenario, ServiceLine, Start, Step, Target};
use crate::world::net::Conditions;
use crate::world::queue::{MS, Nanos, SECOND};

/// The overload begins this long before the first deploy.
const LEAD: Nanos = 2 * SECOND;

/// In one of eight scenarios, slows down the processors of all hosts, their disks, or both.
pub(super) fn add(scenario: &mut Scenario, mut rng: Rng) {
    if rng.below(8) != 0 {
        return;
    }
    let processors = HostFault::Slow(pick(&mut rng, &[300, 1_000, 3_000]));
    let disks = HostFault::SlowDisk(pick(&mut rng, &[500, 2_000, 5_000]) * MS);
    let faults = pick(&mut rng, &[[Some(processors), None], [None, Some(disks)], [Some(processors), Some(disks)]]);
    if rng.below(2) == 0 {
        keep_only_crashes(scenario, &mut rng);
    }

    for how in faults.into_iter().flatten() {
        let action = Action::HostFault { how, hosts: fixed(scenario.hosts) };
        scenario.timeline.push(Step { at: FIRST - LEAD, action });
    }
    Step::sort(&mut scenario.timeline);
}

/// Reduces a scenario to one deploy of a plain service, during which a tenth of the hosts may crash, and adds limits.
fn keep_only_crashes(scenario: &mut Scenario, rng: &mut Rng) {
    let hosts = scenario.hosts;
    let replicas = hosts * pick(rng, &[1, 2, 5]);
    scenario.start = Start::Joined;
    scenario.nodes.clear();
    scenario.network = Conditions { latency: preset("lan").unwrap_or_default(), ..Conditions::default() };
    scenario.services = vec![ServiceLine::plain("web", replicas)];

    let calm = scenario.quiet_from();
    scenario.timeline = vec![
        Step { at: FIRST, action: Action::Deploy { at: Target::ONE, files: Files::Different } },
        Step { at: calm, action: Action::Calm { core: fixed(hosts) } },
    ];
    if hosts > 2 && rng.below(2) == 0 {
        let action = Action::Crash { what: Crash::Hosts, hosts: fixed(hosts.div_ceil(10)) };
        scenario.timeline.push(Step { at: FIRST + rng.below(15_000) * MS, action });
    }
    scenario.rebalance = 0;
    scenario.limits = Limits {
        // A host that has measured no lag yet cannot tell late hosts from dead ones, and may take over the replicas of
        // two hosts. Among few hosts, those of one exceed a tenth.
        surplus_moves: Some(Count::Fixed(4 + replicas / hosts.min(10) + replicas / hosts)),
        false_positives: Some(Count::Fixed(0)),
        ..Limits::default()
    };
}
