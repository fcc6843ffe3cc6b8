//! The state of a cluster that existed before time 0. All hosts share one copy of it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use dunlin_core::contract::{NodeConfig, Outputs};
use dunlin_core::{Base, Node};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::Boot;
use dunlin_gossip::model::ServiceKey;
use dunlin_gossip::rng::Seed;
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_names::NameChange;

use crate::check::answers::{Answers, Reported};
use crate::operators::state::AckedWrite;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::past_records::Slots;
use crate::world::past_records::{anonymous_actor, generation};

/// The initial state of a cluster whose agents have been running for a long time.
#[derive(Debug)]
pub(crate) struct Past {
    records: Arc<Slots>,
    pub(crate) base: Base,
    /// The state that a boot reads from an unchanged disk.
    common: OnceLock<Base>,
    /// The initial deploy of the stack.
    pub(crate) deployed: Option<AckedWrite>,
    /// The initial DNS answers of all hosts, by service.
    reported: BTreeMap<ServiceKey, Reported>,
}

impl Past {
    pub(crate) fn new(records: Slots, base: Base, deployed: Option<AckedWrite>) -> Self {
        let reported = base.name_changes().iter().filter_map(|change| match change {
            NameChange::Service { service, instances, .. } => Some((service.clone(), Reported::of(instances))),
            _ => None,
        });
        let reported = reported.collect_map();
        Self { records: Arc::new(records), base, common: OnceLock::new(), deployed, reported }
    }

    /// The initial records of every disk.
    pub(crate) const fn records(&self) -> &Arc<Slots> {
        &self.records
    }

    /// The state on a host's disk, if the disk is unchanged. It is read once for all such hosts.
    pub(crate) fn common(&self, host: &Host) -> Option<&Base> {
        let is_as_it_was = host.skip.is_empty() && host.disk.image.is_unchanged(&self.records);
        is_as_it_was.then(|| {
            self.common.get_or_init(|| {
                let mut held = State::new(anonymous_actor());
                self.records.values().for_each(|record| held.restore(record.clone()));
                Base::new(held, &[], host.clock.wall(0))
            })
        })
    }

    /// Gives a host the initial DNS answers.
    pub(crate) fn answer(&self, host: HostNo, answers: &mut Answers) {
        for (service, reported) in &self.reported {
            answers.set(host, service, reported);
        }
    }

    /// Creates the node of a host's first boot, which continues the generation that ran before time 0.
    pub(crate) fn take_over(
        &self,
        host: &mut Host,
        config: NodeConfig,
        seed: Seed,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) -> Node {
        let generation = generation(host);
        host.disk.image.raise_generation(generation);
        let boot = Boot { base: None, records: Vec::new(), first: false, generation, alive: Vec::new() };
        Node::from_base(&self.base, config, boot, seed, now, wall, out)
    }
}
