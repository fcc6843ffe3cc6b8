//! What a flock of a few nodes does, told as incident reports.

mod acks;
mod agents;
mod asking;
mod conflicts;
mod crons;
mod depending;
mod deploys;
mod failures;
mod fetches;
mod flock;
mod holddown;
mod jobs;
mod learning;
mod naming;
mod network;
mod orders;
mod peers;
mod placing;
mod ports;
mod races;
mod readiness;
mod reason_codes;
mod removal;
mod replacing;
mod restarts;
mod rollouts;
mod shares;
mod stand_ins;
mod tokens;
mod ttl;
mod versions;
mod volumes;
mod waiting;
mod waves;
mod workloads;

use std::collections::BTreeMap;

use dunlin_core::contract::{Ack, Exit, Input, OrderEdit, ProblemKind, Reply, Request};
use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::model::{
    Constraint, ConstraintOp, HealthCheck, Mode, Probe, Resources, RestartCondition, RosterEntry,
};
use dunlin_gossip::time::Duration;
use flock::{Flock, id, key, service, stack};

fn written(reply: &Reply) -> &dunlin_core::contract::Written {
    match reply {
        Reply::Written(written) => written,
        other => panic!("{other:?}"),
    }
}

fn refused(reply: &Reply) -> (ProblemKind, String) {
    match reply {
        Reply::Problem(problem) => (problem.kind(), problem.to_string()),
        other => panic!("{other:?}"),
    }
}

fn order(flock: &mut Flock, n: usize, edit: OrderEdit) {
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let request = flock.request(0, Request::Order { node: id(n), edit, ack, timeout });
    written(&flock.reply(request));
}
