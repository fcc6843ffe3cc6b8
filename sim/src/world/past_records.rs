//! Makes the records that a cluster wrote before its simulated world begins: roster, headers, voters and volume homes.

use std::collections::BTreeMap;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, ClusterId, Generation, NodeId};
use dunlin_gossip::model::{MAX_VOTERS, Requester, RosterEntry, ServiceSpec, StackName, VolumeName, VoterList};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Context, Record, RecordId, Stamp, codec};

use crate::world::host::Host;

/// The records on a disk, by slot.
pub(crate) type Slots = BTreeMap<Vec<u8>, Record>;

/// How long before time 0 the agents started and the stack was deployed, in milliseconds. Both lie in past hours.
const BEGAN: u64 = 3 * 3_600_000;
pub(crate) const DEPLOYED: u64 = 2 * 3_600_000;

/// A host's wall time `millis` before time 0.
pub(crate) fn before(host: &Host, millis: u64) -> Wall {
    Wall(host.clock.wall(0).0.saturating_sub(millis))
}

/// Indexes records by slot.
pub(crate) fn by_slot(records: Vec<Record>) -> Slots {
    records.into_iter().map(|record| (record.slot(), record)).collect()
}

/// The roster records of these hosts, all admitted by the first.
pub(crate) fn roster(hosts: &[Host]) -> Vec<Record> {
    let Some(first) = hosts.first() else { return Vec::new() };
    let wall = first.clock.wall(0);
    let author = Actor { node: first.id, generation: Generation(0) };
    let entry = |host: &Host| {
        let by = (host.no != 0).then_some(first.id);
        let entry: RosterEntry = host.roster_entry(by, wall);
        let payload = codec::encode(&entry);
        Record::write(RecordId::roster(host.id), Stamp::Fact { author }, Hlc::from_wall(wall), Some(&payload))
    };
    hosts.iter().map(entry).collect()
}

/// The voter list that a long-running cluster has converged on.
pub(crate) fn voters(hosts: &[Host]) -> Option<Record> {
    let first = hosts.first()?;
    let most = hosts.len().min(MAX_VOTERS);
    let most = if most.is_multiple_of(2) { most - 1 } else { most };
    let last = hosts.get(..most)?.iter().skip(1);
    let list = last.fold(VoterList::first(first.id), |list, host| list.toggled(host.id));
    Some(written(first, BEGAN, RecordId::voters(), &codec::encode(&list)))
}

/// The record of a volume's home on a host, dated right after the deploy.
pub(crate) fn home(host: &Host, stack: &StackName, spec: &ServiceSpec, volume: &VolumeName) -> Record {
    let claimed = DEPLOYED - 1;
    let since = Hlc::from_wall(before(host, claimed));
    let home = spec.home(stack, volume, since, host.id);
    written(host, claimed, RecordId::volume(volume), &codec::encode(&home))
}

/// A record that a host's agent wrote `ago` milliseconds before time 0, with no concurrent write.
fn written(host: &Host, ago: u64, register: RecordId, value: &[u8]) -> Record {
    let author = Actor { node: host.id, generation: generation(host) };
    let hlc = Hlc::from_wall(before(host, ago));
    let stamp = Context { author, asker: Requester::default(), seen: vec![(author, hlc.0)], below: 0 }.into();
    Record::write(register, stamp, hlc, Some(value))
}

pub(crate) const fn anonymous_actor() -> Actor {
    Actor { node: NodeId([0; 16]), generation: Generation(0) }
}

/// The generation that a host is in at time 0.
pub(crate) fn generation(host: &Host) -> Generation {
    Generation::next(None, before(host, BEGAN).0, 0)
}

pub(crate) fn header(host: &Host, cluster: ClusterId) -> Record {
    let header = codec::encode(&host.config(cluster).header);
    let stamp = Stamp::Sequence { generation: generation(host), sequence: 1 };
    Record::write(RecordId::header(host.id), stamp, Hlc::from_wall(before(host, BEGAN)), Some(&header))
}

/// Adds the records in which each node publishes the past hours, and the records that settle those hours.
pub(crate) fn close_hours(hosts: &[Host], held: &mut State) {
    let publication = |host: &Host| {
        let me = Actor { node: host.id, generation: generation(host) };
        held.held_by(me).publish_hours(host.clock.wall(0))
    };
    let published: Vec<Record> = hosts.iter().filter_map(publication).collect();
    published.iter().for_each(|record| held.restore(record.clone()));
    let settled = held.settle();
    settled.iter().for_each(|record| held.restore(record.clone()));
}
