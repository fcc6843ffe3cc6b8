//! Tests of clusters of a few nodes, in virtual time. The harness is in `cluster/mod.rs`.

mod access;
mod acks;
mod agent_faults;
mod agents;
mod autoscale;
mod backup_expiry;
mod backups;
mod bound_volumes;
mod cluster;
mod cluster_size;
mod conflicts;
mod copy_reports;
mod crons;
mod data_remedies;
mod dependencies;
mod deploys;
mod dns;
mod entries;
mod exposure;
mod failover_races;
mod failures;
mod fed_cluster;
mod fetches;
mod forecast_budget;
mod forecasts;
mod half_dead;
mod holddown;
mod holder;
mod host_folders;
mod implicit_data;
mod jobs;
mod journals;
mod learnt_reservations;
mod lost_host;
mod migrations;
mod move_in;
mod moves;
mod moves_behind_jobs;
mod network;
mod notify;
mod one_offs;
mod orders;
mod originals;
mod partial_batches;
mod peers;
mod placement;
mod ports;
mod public_zone;
mod races;
mod readiness;
mod reason_codes;
mod rebalancing;
mod removal;
mod replacing;
mod restarts;
mod rollback_policy;
mod rollbacks;
mod rollouts;
mod secrets;
mod shared_data;
mod shutdowns;
mod spare_images;
mod stand_ins;
mod standby_images;
mod standby_reach;
mod standby_sites;
mod startup;
mod stopped_containers;
mod stops;
mod survival;
mod together;
mod tokens;
mod ttl;
mod unready;
mod versions;
mod volumes;
mod waiting;
mod waves;
mod workloads;

use std::collections::BTreeMap;

use cluster::{Cluster, id, key, service, stack};
use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::model::{
    Constraint, ConstraintOp, HealthCheck, Mode, Probe, Resources, RestartCondition, RosterEntry,
};
use dunlin_gossip::time::Duration;

use crate::contract::{Ack, Exit, Input, OrderEdit, RejectionKind, Reply, Request};

fn written(reply: &Reply) -> &crate::contract::Written {
    match reply {
        Reply::Written(written) => written,
        other => panic!("{other:?}"),
    }
}

fn refused(reply: &Reply) -> (RejectionKind, String) {
    match reply {
        Reply::Rejected(rejection) => (rejection.kind(), rejection.to_string()),
        other => panic!("{other:?}"),
    }
}

fn order(cluster: &mut Cluster, n: usize, edit: OrderEdit) {
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let request = cluster.request(0, Request::Order { node: id(n), edit, ack, timeout });
    written(&cluster.reply(request));
}
