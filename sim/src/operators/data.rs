//! Operators who protect, move, promote and restore data. Each decides by the records of the node that it asks.

use dunlin_core::contract::edits::BackupEdit;
use dunlin_core::contract::settings::{Encoded, Setting};
use dunlin_core::contract::{Ack, Input, Promotion, Request, SealedEdit, StackRollback};
use dunlin_core::jobs::cron;
use dunlin_core::requests::copies::{SurveyedCopy, choose_copy};
use dunlin_core::requests::rollback::choose_points;
use dunlin_core::{Node, query};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    BackupTarget, Constraint, CopyState, PointId, Protection, ProtectionLevel, Requester, Sealed, Service, VolumeName,
    ZoneName,
};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::RecordId;

use super::TIMEOUT;
use super::state::Pending;
use crate::check::{p12_data, p13_failover};
use crate::scenario::{DataOrder, Files};
use crate::world::World;
use crate::world::bucket::{KEEP, TARGET};
use crate::world::data::ADDED_VOLUME;
use crate::world::net::HostNo;
use crate::world::store::SavedPoint;

impl World {
    /// Sends an order about a random volume to the host `no`, or else to the next responsive one.
    pub(super) fn order_data(&mut self, word: &'static str, how: DataOrder, no: HostNo) {
        let Some(at) = self.next_to_ask(no + self.host_count() - 1) else { return };
        let volumes: Vec<VolumeName> = self.data.mounts.values().flatten().cloned().collect();
        let Some(volume) = self.data.rng.pick(&volumes).cloned() else {
            if how == DataOrder::PullPlug {
                self.pull_plug(word, no);
            }
            return;
        };
        let node = self.hosts[no as usize].id;
        let protect = |level, standby| Request::Protect { volume: None, level, standby };
        self.data.failover.is_asked |= how == DataOrder::FailOver;
        let level = if self.data.failover.is_asked { ProtectionLevel::Failover } else { ProtectionLevel::Standby };
        let requests = match how {
            DataOrder::Protect => vec![protect(ProtectionLevel::Standby, None)],
            DataOrder::FailOver => vec![protect(level, None)],
            DataOrder::NameStandby => vec![protect(level, Some(node))],
            DataOrder::RestartAgent | DataOrder::Reboot => {
                return self.begin_departure(word, no, how == DataOrder::Reboot);
            }
            DataOrder::Move => vec![Request::MoveData { volume, to: Some(node), may_replace: true }],
            DataOrder::Cancel => vec![Request::CancelMove { volume }],
            DataOrder::Promote => Vec::from_iter(self.promotion(at, &volume, true)),
            DataOrder::PromoteSafely => Vec::from_iter(self.promotion(at, &volume, false)),
            DataOrder::AddVolume => {
                self.data.added_in.get_or_insert(self.operator.versions + 1);
                self.faults.count_effect(word);
                return self.deploy(&[at], Files::Different);
            }
            DataOrder::ProtectByDefault => {
                // Only the restore of a backup writes this value into a running cluster.
                let setting = Setting::Protection(None, Encoded(Protection::OF_NEW_CLUSTER));
                vec![Request::Sealed(SealedEdit::Backup(Box::new(BackupEdit::RestoreSetting(setting))))]
            }
            DataOrder::StopWrites => {
                self.data.idle.insert(no);
                return self.faults.count_effect(word);
            }
            DataOrder::FillToReserve => {
                self.hosts[no as usize].disk.data.is_nearly_full = true;
                return self.faults.count_effect(word);
            }
            DataOrder::ShakeCopies => {
                self.data.shaky.insert(no);
                return;
            }
            DataOrder::StallRestores => {
                self.data.stalled_restores.insert(no);
                return self.faults.count_effect(word);
            }
            DataOrder::CalmCopies => return self.faults.count_effect(word),
            DataOrder::HastenHistory => {
                self.data.hastened_at.get_or_insert(self.now);
                return self.faults.count_effect(word);
            }
            DataOrder::AddBucket => vec![add_bucket(self.hosts[at as usize].clock.wall(self.now))],
            DataOrder::ShareBucket => {
                self.data.bucket.is_shared = true;
                return self.faults.count_effect(word);
            }
            DataOrder::PullPlug => return self.pull_plug(word, no),
            DataOrder::Flicker => return self.flicker(word, no),
            DataOrder::RollBack => {
                self.data.rollback_in = Some(self.operator.versions);
                Vec::from_iter(self.rollback(at))
            }
            DataOrder::Restore => Vec::from_iter(self.restoration(at, volume)),
            DataOrder::SetHome => volumes.into_iter().map(|volume| set_home(volume, node)).collect(),
            DataOrder::Repair => {
                let repairs = self.repairs(at);
                if repairs.iter().any(|request| self.needs_stop(at, request)) {
                    self.repair_while_stopped(at);
                }
                repairs
            }
        };
        for request in requests {
            if let Request::Promote(promotion) = &request {
                p12_data::check_promotion(self, at, promotion);
            }
            let may_override = how != DataOrder::PromoteSafely || !p13_failover::is_cut_off(self, at);
            self.data.failover.is_overridden |=
                may_override && matches!(request, Request::SetVolumeHome { .. } | Request::Promote(_));
            self.state_changed();
            self.send_data_request(at, word, request);
        }
    }

    pub(crate) fn send_data_request(&mut self, at: HostNo, word: &'static str, request: Request) {
        let new_home = match &request {
            Request::SetVolumeHome { volume, node: Some(node), .. } => Some((volume.clone(), *node)),
            _ => None,
        };
        let id = self.operator.ask(Pending::Data { host: at, word, new_home });
        self.feed(at, Input::Request(id, Requester::new("operator"), Box::new(request)));
    }

    /// Does what `dunlin volume home --now` does on the new home: whatever is at the volume's place counts as its data.
    pub(super) fn declare_data(&mut self, volume: VolumeName, node: NodeId) {
        let Some(no) = self.by_id.get(&node).copied() else { return };
        self.change_store(no, |store| {
            store.seals.retain(|name, seal| *name != volume || seal.is_installed);
            store.places.entry(volume).or_default();
        });
    }

    /// The hosts whose copies and points an operator at `at` can see.
    pub(crate) fn survey(&self, at: HostNo) -> impl Iterator<Item = (NodeId, HostNo)> {
        self.hosts.iter().filter_map(move |host| Some((host.id, self.reach(at, host.id)?)))
    }

    /// The promotion of the copy that the node at `at` chooses, unless it refuses.
    fn promotion(&self, at: HostNo, volume: &VolumeName, is_forced: bool) -> Option<Request> {
        let mut copies = Vec::new();
        for (node, no) in self.survey(at) {
            copies.extend(self.store(no).copies.iter().map(|(group, cut)| SurveyedCopy {
                node,
                group: *group,
                roots: cut.roots(),
                number: cut.number,
                age: Duration::from_nanos(self.now - cut.at),
                is_half_deleted: false,
            }));
        }

        let asked = self.ready_node(at)?;
        let SurveyedCopy { node: to, group, roots: held, .. } =
            choose_copy(asked.view(), &asked.voters().voters, volume, copies, is_forced).ok()?;
        Some(Request::Promote(Promotion { volume: volume.clone(), to, group, held, without: [].into() }))
    }

    /// The restore of a random point.
    fn restoration(&mut self, at: HostNo, volume: VolumeName) -> Option<Request> {
        let mut requests = Vec::new();
        for (node, no) in self.survey(at) {
            let points = self.store(no).points.iter().filter(|(_, point)| point.content.contains_key(&volume));
            for (id, SavedPoint { group, content, .. }) in points {
                let point = PointId { node, group: *group, id: id.clone(), target: None };
                let roots = content.keys().cloned().collect();
                requests.push(Request::RestoreData { volume: volume.clone(), point, roots });
            }
        }
        self.data.rng.pick(&requests).cloned()
    }

    /// The rollback of the last update, unless a point is missing.
    fn rollback(&self, at: HostNo) -> Option<Request> {
        let mut listed = Vec::new();
        for (node, no) in self.survey(at) {
            for (id, saved) in &self.store(no).points {
                listed.push((PointId { node, group: saved.group, id: id.clone(), target: None }, saved.point.clone()));
            }
        }

        let view = self.ready_node(at)?.view();
        let stack = super::stack();
        let (update, _) = view.updates_of(&stack).next_back()?;
        let points = choose_points(view, &stack, update, listed).ok()?;
        let sources = points.into_iter().map(|(root, (source, _))| (root, source)).collect();
        Some(Request::RollBack {
            rollback: StackRollback { stack, update, sources },
            ack: Ack::Default,
            timeout: TIMEOUT,
        })
    }

    /// The remedies for the problems that need an operator.
    fn repairs(&self, at: HostNo) -> Vec<Request> {
        let Some(node) = self.ready_node(at) else { return Vec::new() };
        let state = node.gossip().state();
        let is_lost = |id: &NodeId| self.by_id.get(id).is_none();
        let lost = state.rostered().filter(|id| is_lost(id) && node.gossip().roster().admits(*id));
        let mut requests: Vec<Request> =
            lost.map(|node| Request::RemoveNode { node, ack: Ack::Default, timeout: TIMEOUT }).collect();
        for (volume, home) in node.view().volumes() {
            let register = RecordId::volume(volume);
            if let Some(kept) = state.value(&register).filter(|_| state.siblings(&register).len() > 1) {
                requests.push(Request::Resolve { register, keep: kept.hash(), ack: Ack::Default, timeout: TIMEOUT });
            } else {
                requests.extend(self.repair(at, node, volume, home.node));
            }
        }
        requests
    }

    fn repair(&self, at: HostNo, node: &Node, volume: &VolumeName, home: NodeId) -> Option<Request> {
        let store = self.by_id.get(&home).map(|no| self.store(*no));
        let order = query::moves(node).into_iter().find(|(row, _)| row.volumes.contains(&volume.0));
        if let Some((row, _)) = order.filter(|_| store.is_some()) {
            let is_failed = row.progress.state() == Some(query::MoveStatus::Failed);
            if !row.handed_over && (is_failed || row.kind() == Some(query::MoveRowKind::Restore)) {
                return Some(Request::CancelMove { volume: volume.clone() });
            }
            return is_failed.then(|| set_home(volume.clone(), home));
        }
        let group = node.view().group_of(volume);
        let is_diverged = group.is_some_and(|(_, group)| matches!(group.state, CopyState::Diverged(_)));
        let is_missing = store.is_none_or(|store| store.is_sealed(volume) || !store.places.contains_key(volume));
        let fallback = || set_home(volume.clone(), if store.is_some() { home } else { self.choose_home(at, volume) });
        // A promotion is refused if the copy lacks another member.
        let is_whole = |request: &Request| {
            let Request::Promote(promotion) = request else { return false };
            group.is_none_or(|(_, group)| {
                group.members.iter().all(|(name, since)| promotion.held.get(name) == Some(since))
            })
        };
        (is_diverged || is_missing).then(|| self.promotion(at, volume, true).filter(is_whole).unwrap_or_else(fallback))
    }

    /// True if a request keeps the diverged data of a home, and will be refused because a process runs with it.
    fn needs_stop(&self, at: HostNo, request: &Request) -> bool {
        let Request::SetVolumeHome { volume, node: Some(home), .. } = request else { return false };
        let Some(home) = self.by_id.get(home) else { return false };
        let group = self.ready_node(at).and_then(|node| node.view().group_of(volume));
        let mut running = self.hosts[*home as usize].processes.all.values().filter(|process| process.runs());
        group.is_some_and(|(_, group)| matches!(group.state, CopyState::Diverged(_)))
            && running.any(|process| self.data.volumes_in(process).contains(volume))
    }

    /// The next home of a volume whose home is lost: a node with old data of it, or else the node that is asked.
    fn choose_home(&self, at: HostNo, volume: &VolumeName) -> NodeId {
        let former = self.survey(at).find(|(_, no)| self.store(*no).places.contains_key(volume));
        former.map_or(self.hosts[at as usize].id, |(node, _)| node)
    }
}

pub(super) fn mount_added_volume(service: &mut Service) {
    let constraints = &mut service.spec.constraints;
    if constraints.iter().any(|constraint| constraint.data().is_some()) {
        constraints.push(Constraint::on_volume(ADDED_VOLUME));
    }
}

fn add_bucket(since: Wall) -> Request {
    let target = BackupTarget {
        since,
        location: format!("s3:{TARGET}"),
        node: None,
        calendar: cron::parse("* * * * *").expect("a valid schedule"),
        zone: ZoneName::UTC,
        keep: KEEP,
        secrets: Sealed { authority: 0, bytes: Vec::new() },
        upload_limit: 0,
    };
    Request::Sealed(SealedEdit::Backup(Box::new(BackupEdit::SetTarget(TARGET.to_owned(), target))))
}

const fn set_home(volume: VolumeName, node: NodeId) -> Request {
    Request::SetVolumeHome { volume, node: Some(node), stack: None, ack: Ack::Default, timeout: TIMEOUT }
}
