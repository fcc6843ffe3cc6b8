//! The state of a simulated run: hosts, network, time and the ground truth. `shell` changes it, and `check` reads it.

pub(crate) mod boot;
pub(crate) mod bucket;
pub(crate) mod by_id;
pub(crate) mod clock;
pub(crate) mod core_slot;
pub(crate) mod data;
pub(crate) mod disk;
pub(crate) mod event;
pub(crate) mod host;
pub(crate) mod host_names;
pub(crate) mod host_network;
pub(crate) mod host_set;
pub(crate) mod internet;
pub(crate) mod join_queue;
pub(crate) mod net;
pub(crate) mod past;
pub(crate) mod past_records;
pub(crate) mod queue;
pub(crate) mod store;
pub(crate) mod workload;

use std::sync::Arc;

use dunlin_core::contract::Outputs;
use dunlin_gossip::id::ClusterId;
use dunlin_gossip::rng::{Rng, Seed};

use crate::check::answers::Answers;
use crate::check::draining_answers::state::Withdrawals;
use crate::check::state::Checks;
use crate::check::truth::Truth;
use crate::fault::state::Faults;
use crate::operators::state::Operator;
use crate::scenario::{Scenario, Step};
use crate::trace::recording::Recorder;
use crate::trace::run_log::RunLog;
use crate::world::by_id::ById;
use crate::world::data::DataWorld;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::net::Net;
use crate::world::past::Past;
use crate::world::queue::{Nanos, Queue};

/// The whole state of one simulated run.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) scenario: Arc<Scenario>,
    pub(crate) seed: Seed,
    pub(crate) cluster: ClusterId,
    pub(crate) now: Nanos,
    pub(crate) queue: Queue<Event>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) by_id: ById,
    pub(crate) net: Net,
    pub(crate) truth: Truth,
    pub(crate) data: DataWorld,
    pub(crate) loads: crate::shell::load::Loads,
    /// The current DNS answers of each host.
    pub(crate) answers: Answers,
    pub(crate) withdrawals: Withdrawals,
    pub(crate) operator: Operator,
    pub(crate) faults: Faults,
    pub(crate) checks: Checks,
    /// The scenario's steps, plus those that they add during the run.
    pub(crate) timeline: Vec<Step>,
    /// The duration of the current call into a core. Its outputs are delayed by this much.
    pub(crate) lag: Nanos,
    /// The generator for random choices that have no generator of their own.
    pub(crate) chance: Rng,
    pub(crate) trace: u64,
    pub(crate) events: u64,
    /// The sum of the costs that the cores have counted.
    pub(crate) work: u64,
    /// The cluster's history before time 0, if the scenario starts with one.
    pub(crate) past: Option<Past>,
    /// Set only if a report was requested.
    pub(crate) recorder: Option<Recorder>,
    pub(crate) run_log: Option<Box<RunLog>>,
    /// The buffer for the outputs of the current call into a core.
    pub(crate) outputs: Outputs,
    /// Set only while the world uses several threads.
    pub(crate) lookahead: Option<crate::shell::lookahead::Lookahead>,
}
