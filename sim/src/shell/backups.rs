//! Runs the coordinators of backups against one bucket. Each sends a request a second, and any request may fail.

use std::collections::BTreeMap;

use dunlin_core::contract::edits::{BackupEdit, Progress};
use dunlin_core::contract::{Request, SealedEdit};
use dunlin_core::data::backup::coverage::{Source, Sources};
use dunlin_core::data::backup::deletion::plan_deletions;
use dunlin_core::data::backup::schedule::list_due;
use dunlin_core::data::backup::summary::{Part, Root, Summary, Upload};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{GroupId, StoredPoint, TargetLock, VolumeName};
use dunlin_gossip::time::Wall;

use crate::check::p14_restore;
use crate::world::World;
use crate::world::bucket::{Coordinator, KEEP, Run, Stage, TARGET};
use crate::world::clock::Clock;

/// One request in this many fails.
const FAILS_ONCE_IN: u64 = 40;
/// The mean pause between two runs of the other cluster, in seconds.
const STRANGER_PAUSE: u64 = 20;
/// The only group of the other cluster.
const STRANGER_GROUP: GroupId = GroupId(1);

impl World {
    /// Runs once a second.
    pub(super) fn backup_round(&mut self) {
        let hosts = &self.hosts;
        self.data.bucket.runs.retain(|coordinator, _| match coordinator {
            Coordinator::Agent(no, boot) => hosts[*no as usize].boot == *boot,
            Coordinator::Stranger => true,
        });
        for no in 0..self.host_count() {
            let host = &self.hosts[no as usize];
            let Some(node) = self.ready_node(no) else { continue };
            if host.answers(self.now) {
                let wall = host.clock.wall(self.now);
                let is_due = !list_due(node.view(), node.gossip().state(), wall).is_empty();
                self.step_coordinator(Coordinator::Agent(no, host.boot), is_due, wall);
            }
        }
        if self.data.bucket.is_shared {
            let is_due = self.data.rng.below(STRANGER_PAUSE) == 0;
            self.step_coordinator(Coordinator::Stranger, is_due, Clock::new(0, 0).wall(self.now));
        }
    }

    fn report_progress(&mut self, coordinator: Coordinator, progress: Progress) {
        if let Coordinator::Agent(no, _) = coordinator {
            let edit = BackupEdit::Report(TARGET.to_owned(), progress);
            self.send_data_request(no, "report-backup", Request::Sealed(SealedEdit::Backup(Box::new(edit))));
        }
    }

    fn step_coordinator(&mut self, coordinator: Coordinator, is_due: bool, wall: Wall) {
        let Some(mut run) = self.data.bucket.runs.remove(&coordinator) else {
            if is_due {
                self.begin_run(coordinator, wall);
            }
            return;
        };

        let result = self.send_request(coordinator, &mut run, wall);
        p14_restore::check_backups(self);
        if result == Ok(false) {
            self.data.bucket.runs.insert(coordinator, run);
        } else {
            self.data.bucket.locks.remove(&coordinator);
            self.report_progress(coordinator, Progress::Ended(result.err().map(str::to_owned)));
        }
    }

    fn begin_run(&mut self, coordinator: Coordinator, wall: Wall) {
        let (cluster, node, sources) = match coordinator {
            Coordinator::Agent(no, _) => {
                let Some(view) = self.ready_node(no).map(|node| node.view()) else { return };
                ("own", view.me().to_string(), Sources::of(view))
            }
            Coordinator::Stranger => {
                let members = [(VolumeName("other".to_owned()), Hlc(0))].into();
                let source = Source { standby: Err(String::new()), lag: None, awaits_cut: true, members };
                ("other", String::new(), Sources { groups: [(STRANGER_GROUP, source)].into(), ..Sources::default() })
            }
        };
        let summary = Summary {
            cluster: cluster.to_owned(),
            at: wall,
            known_since: wall,
            stacks: [].into(),
            parts: Vec::new(),
            faults: Vec::new(),
            left_out: Vec::new(),
        };

        let lock = TargetLock { host: node.clone(), node, at: wall };
        self.data.bucket.locks.insert(coordinator, lock.clone());
        let run = Run { lock, stage: Stage::Locking, sources, uploads: BTreeMap::new(), summary };
        self.data.bucket.runs.insert(coordinator, run);
        self.report_progress(coordinator, Progress::Began);
    }

    /// Returns true once the run is complete.
    fn send_request(&mut self, coordinator: Coordinator, run: &mut Run, wall: Wall) -> Result<bool, &'static str> {
        if run.lock.end() <= wall || self.data.rng.below(FAILS_ONCE_IN) == 0 {
            return Err("the target fails");
        }
        let bucket = &mut self.data.bucket;
        if run.lock.at.plus(TargetLock::RENEW_EVERY) <= wall {
            run.lock.at = wall;
            *bucket.locks.get_mut(&coordinator).ok_or("the lock is gone")? = run.lock.clone();
        }

        let next_group = run.sources.groups.iter().find(|(group, _)| !run.uploads.contains_key(group));
        match (&mut run.stage, next_group) {
            (Stage::Locking, _) => {
                if bucket.locks.values().any(|other| other.excludes(&run.lock, wall)) {
                    return Err("another node is working on the target");
                }
                bucket.locks.retain(|other, _| *other == coordinator);
                run.stage = Stage::Uploading(bucket.read().catalog);
            }
            (Stage::Uploading(_), Some((group, source))) => {
                let upload = self.upload(coordinator, *group, source, wall);
                run.uploads.insert(*group, upload.ok_or_else(|| "its standby does not answer".to_owned()));
            }
            (Stage::Uploading(earlier), None) => {
                run.summary.add_parts(&run.sources, run.uploads.clone(), earlier);
                bucket.backups.insert(format!("{coordinator:?} at {}", wall.0), run.summary.clone());
                run.stage = Stage::Listing;
                if run.summary.faults.is_empty() {
                    self.report_progress(coordinator, Progress::Saved(run.summary.at));
                }
            }
            (Stage::Listing, _) => {
                let stored = bucket.read();
                let expired = stored.catalog.list_expired(&run.summary.cluster, KEEP, wall);
                let live = run.sources.groups.keys().copied().collect();
                // The agent deletes nothing after a refusal either.
                run.stage = Stage::Deleting(plan_deletions(stored, &expired, &live, false).unwrap_or_default().into());
            }
            (Stage::Deleting(plan), _) => match plan.pop_front() {
                Some(deletion) => bucket.delete(deletion),
                None => return Ok(true),
            },
        }
        Ok(false)
    }

    fn upload(&mut self, coordinator: Coordinator, group: GroupId, source: &Source, at: Wall) -> Option<Upload> {
        let roots = match coordinator {
            Coordinator::Agent(no, _) => {
                let standby = self.reach(no, *source.standby.as_ref().ok()?)?;
                self.store(standby).copies.get(&group)?.roots()
            }
            Coordinator::Stranger => source.members.clone(),
        };
        let snapshot = format!("{coordinator:?} at {}", at.0);
        self.data.bucket.points.entry(group).or_default().insert(snapshot.clone(), StoredPoint::Own(at));

        let roots = roots.into_iter().map(|(name, since)| (name, Root { since, ..Root::default() })).collect();
        let part = Part { group, snapshot, at, bytes: 0, roots, user_mapping: None };
        Some(Upload { part, is_fresh: source.lag.is_none(), added_bytes: 0 })
    }
}
