//! Carries out the core's commands about data, as the agent's `data/copies` does, and lets workloads write.
//!
//! Each command is a task that takes steps at random intervals. A step is atomic and durable at once.

use std::task::Poll;

use dunlin_core::Node;
use dunlin_core::contract::{
    CopyAtRest, CopyCommand, CopyReport, DriverCommand, DriverEvent, FeedOutcome, Input, MoveCommand, MoveFailure,
    MoveOutcome, MoveReport, MoveStep, OldDataOutcome, OldDataStep, SealedCut, StartFailure, Transfer,
};
use dunlin_core::data::copies::verdict::{OfferedData, Verdict, judge_offer, list_lineages};
use dunlin_core::data::copies::{Goal, InTheWay, Operation, Seal};
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{BranchId, GroupId, Lineages, MoveId, MovedData, PointKind, ServiceKey, VolumeName};
use dunlin_gossip::time::Duration;

use crate::check::{p12_data, p13_failover, p15_rollback};
use crate::world::World;
use crate::world::data::{FAST_HOUR, Task, Work};
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};
use crate::world::store::{Cut, Files, Origin, Store};
use crate::world::workload::WriteKind;

/// The core hears of a cut this often.
const REPORT_INTERVAL: Nanos = 15 * SECOND;
/// The seconds between two rounds in which an agent saves points and gives copies up.
const UPKEEP_PAUSE: u64 = 60;

/// The result of one step of a task.
enum Progress<T> {
    Continues(Option<T>),
    Ends(T),
}

fn transient(why: &str) -> MoveFailure {
    MoveFailure::Transient(why.to_owned())
}

fn permanent(why: &str) -> MoveFailure {
    MoveFailure::Permanent(why.to_owned())
}

impl World {
    pub(crate) fn store(&self, no: HostNo) -> &Store {
        &self.hosts[no as usize].disk.data
    }

    /// Changes the data on a disk, and checks that no write is destroyed.
    pub(crate) fn change_store<T>(&mut self, no: HostNo, change: impl FnOnce(&mut Store) -> T) -> T {
        let store = &mut self.hosts[no as usize].disk.data;
        let before = store.versions().collect();
        let result = change(store);
        p12_data::check_change(self, no, before);
        result
    }

    /// The host of a node, if a stream from `from` reaches its agent.
    pub(crate) fn reach(&self, from: HostNo, node: NodeId) -> Option<HostNo> {
        let to = *self.by_id.get(&node)?;
        (self.hosts[to as usize].answers(self.now) && (from == to || !self.net.is_partitioned(from, to))).then_some(to)
    }

    /// The core of a host, once it has come up.
    pub(crate) fn ready_node(&self, no: HostNo) -> Option<&Node> {
        self.hosts[no as usize].node.get().filter(|node| node.has_come_up())
    }

    /// Lets a process write to each of its volumes.
    pub(crate) fn write_data(&mut self, no: HostNo, service: &ServiceKey, version: u64, kind: WriteKind) {
        let volumes = self.data.volumes_of(service, version);
        for name in &volumes {
            self.data.failover.writers.entry(name.clone()).or_default().insert(no);
        }
        if self.data.idle.contains(&no) {
            return;
        }
        for name in volumes {
            if kind == WriteKind::Acknowledged {
                p13_failover::check_write(self, no, &name);
                p15_rollback::check_write(self, no, &name, version);
            }
            let store = &mut self.hosts[no as usize].disk.data;
            self.data.write(name.clone(), store.places.entry(name).or_default(), version, kind, self.now);
            p12_data::record_state(self, no);
        }
    }

    /// The failure of a start with data that is missing, or whose copy is sealed and not installed.
    pub(crate) fn refuse_data(&self, no: HostNo, command: &DriverCommand) -> Option<DriverEvent> {
        let DriverCommand::Start(spec) = command else { return None };
        let store = self.store(no);
        let volumes = self.data.volumes_for(spec);
        let is_missing = |name| store.is_sealed(name) || (spec.data.contains(name) && !store.places.contains_key(name));
        volumes.iter().any(is_missing).then(|| {
            let failure = StartFailure::Other("its data is not in its place".to_owned());
            DriverEvent::StartFailed { alloc: spec.alloc, attempt: spec.attempt, failure }
        })
    }

    /// Runs once a second: processes write, and some agents look after their copies.
    pub(crate) fn data_round(&mut self) {
        self.queue.push(self.now + SECOND, Event::DataRound);
        self.backup_round();
        p13_failover::check_survival(self);
        let pause = if self.data.hastened_at.is_some() { FAST_HOUR } else { UPKEEP_PAUSE };
        for no in 0..self.host_count() {
            let host = &self.hosts[no as usize];
            let awake = host.processes.all.values().filter(|_| host.clock.suspended_until <= self.now);
            let writers: Vec<_> = awake
                .filter_map(|it| Some((it.write_kind()?, it.replica.service.clone(), it.behaviour.version)))
                .collect();
            if host.answers(self.now) && (self.now / SECOND + 7 * u64::from(no)).is_multiple_of(pause) {
                self.begin_upkeep(no);
            }
            for (kind, service, version) in writers {
                self.write_data(no, &service, version, kind);
            }
            p12_data::record_unheard(self, no);
            p12_data::check_lag(self, no);
            p13_failover::record_faults(self, no);
            p13_failover::check_arming(self, no);
            p13_failover::check_pauses(self, no);
            self.finish_departure(no);
        }
    }

    pub(crate) fn carry_out_move(&mut self, no: HostNo, command: MoveCommand) {
        let is_transfer = |task: &Task| {
            let Work::Move(MoveCommand { id, step, .. }) = &task.work else { return false };
            task.host == no && *id == command.id && !matches!(step, MoveStep::Install(..) | MoveStep::Discard(_))
        };
        if command.step == MoveStep::Finish {
            for task in self.data.tasks.values_mut().filter(|task| is_transfer(task)) {
                task.may_finish = true;
            }
            return;
        }
        self.data.tasks.retain(|_, task| !is_transfer(task));
        if command.step != MoveStep::Abort {
            self.start_task(no, Work::Move(command));
        }
    }

    pub(crate) fn carry_out_copy(&mut self, no: HostNo, command: CopyCommand) {
        let is_feed = |task: &Task, group| {
            task.host == no
                && matches!(&task.work, Work::Copy(CopyCommand::Feed { transfer, .. }) if transfer.group == group)
        };
        if let CopyCommand::Stop(group) | CopyCommand::Feed { transfer: Transfer { group, .. }, .. } = command {
            self.data.tasks.retain(|_, task| !is_feed(task, group));
        }
        if let CopyCommand::Cut(group) = command {
            for task in self.data.tasks.values_mut().filter(|task| is_feed(task, group)) {
                task.reported = None;
            }
        }
        if let CopyCommand::SaveHorizon(horizon) = command {
            self.hosts[no as usize].disk.data.horizon = Some(horizon);
        }
        if let CopyCommand::SaveAges(groups) = &command {
            let host = &mut self.hosts[no as usize];
            for (_, cut) in
                host.disk.data.copies.iter_mut().filter(|(id, it)| groups.contains(id) && it.boot == host.boot)
            {
                cut.saved_at = cut.at;
            }
        }
        // Every host has every image.
        if matches!(
            command,
            CopyCommand::Feed { .. }
                | CopyCommand::OldData { .. }
                | CopyCommand::Inspect(_)
                | CopyCommand::SaveBefore { .. }
                | CopyCommand::AwaitPoint(..)
        ) {
            self.start_task(no, Work::Copy(command));
        }
    }

    pub(super) fn start_task(&mut self, host: HostNo, work: Work) {
        let boot = self.hosts[host as usize].boot;
        self.data.started_tasks += 1;
        let task = Task {
            id: self.data.started_tasks,
            host,
            boot,
            work,
            accepted_by: None,
            lineages: Lineages::new(),
            holder: None,
            number: None,
            reported: None,
            may_finish: false,
            result: None,
        };
        self.schedule_task(task);
    }

    fn schedule_task(&mut self, task: Task) {
        let id = task.id;
        let is_local = task.holder.is_some() || matches!(task.work, Work::Upkeep(..));
        let is_quick = is_local && !self.data.shaky.contains(&task.host);
        let longest = if is_quick || self.data.rng.below(2) == 0 { 20 * MS } else { 2 * SECOND };
        let after = self.data.rng.range(MS..longest) + self.hosts[task.host as usize].disk.slower;
        self.queue.push(self.now + self.lag + after, Event::DataTask { host: task.host, id });
        self.data.tasks.insert(id, task);
    }

    /// Takes one step of a task. Its last report is a step of its own, so that a crash can come before it.
    pub(crate) fn step_task(&mut self, no: HostNo, id: u64) {
        let boot = self.hosts[no as usize].boot;
        let Some(mut task) = self.data.tasks.remove(&id).filter(|task| task.boot == boot) else { return };
        if let Some(result) = task.result {
            return self.feed(no, result);
        }
        let mut news = None;
        match task.work.clone() {
            Work::Move(MoveCommand { step: MoveStep::Restore { .. }, .. })
                if self.data.stalled_restores.contains(&no) => {}
            Work::Move(MoveCommand { id: order, attempt, step }) => {
                let input = |outcome| Input::Move(Box::new(MoveReport { id: order, attempt, outcome }));
                match self.step_move(&mut task, order, &step) {
                    Ok(Progress::Continues(outcome)) => news = outcome.map(input),
                    Ok(Progress::Ends(outcome)) => task.result = Some(input(outcome)),
                    Err(failure) => task.result = Some(input(MoveOutcome::Failed(failure))),
                }
            }
            Work::Copy(CopyCommand::Feed { attempt, to, transfer }) => {
                let input =
                    |outcome| Input::Copy(Box::new(CopyReport::Feed { group: transfer.group, attempt, outcome }));
                match self.step_stream(&mut task, to, &transfer) {
                    Ok(Progress::Continues(outcome)) => news = outcome.map(input),
                    Ok(Progress::Ends(outcome)) => task.result = Some(input(outcome)),
                    Err(failure) if task.accepted_by.is_none() && self.reach(no, to).is_none() => {
                        task.result = Some(input(FeedOutcome::Unreachable(failure.to_string())));
                    }
                    Err(failure) => task.result = Some(input(FeedOutcome::Failed(failure))),
                }
            }
            Work::Copy(CopyCommand::OldData { id, group, step }) => {
                let outcome = self.work_on_old_data(&mut task, group, step);
                task.result = outcome.map(|outcome| Input::Copy(Box::new(CopyReport::OldData(id, outcome))));
            }
            Work::Upkeep(group, mut goals) => {
                let Some(goal) = goals.pop_front() else { return self.report_set_aside(no, group) };
                if let Poll::Ready(result) = self.pursue(&mut task, group, goal.clone()) {
                    news = matches!(goal, Goal::Retire { .. }).then(|| self.describe_retirement(no, group, result));
                    task.work = Work::Upkeep(group, goals);
                }
            }
            Work::Copy(CopyCommand::SaveBefore { update, group, standby }) => {
                let is_kept = self.save_before(&mut task, update, group, standby);
                task.result =
                    is_kept.map(|is_kept| Input::Copy(Box::new(CopyReport::SavingBefore(update, group, is_kept))));
            }
            Work::Copy(CopyCommand::AwaitPoint(update, group)) => {
                let is_saved = self
                    .store(no)
                    .points
                    .values()
                    .any(|it| it.group == group && it.point.precedes_update == Some(update));
                let result = if is_saved { Ok(()) } else { Err(MoveFailure::Permanent("it is gone".to_owned())) };
                task.result = Some(Input::Copy(Box::new(CopyReport::SavedBefore(update, group, result))));
            }
            Work::Copy(CopyCommand::Inspect(group)) => {
                let copy = self.store(no).copies.get(&group).map(|cut| CopyAtRest {
                    roots: cut.roots(),
                    age: Duration::from_nanos(self.now - if cut.boot == boot { cut.at } else { cut.saved_at }),
                    was_fed: cut.boot == self.hosts[no as usize].boot,
                });
                return self.feed(no, Input::Copy(Box::new(CopyReport::Inspected(group, copy))));
            }
            Work::Copy(
                CopyCommand::Cut(_)
                | CopyCommand::Stop(_)
                | CopyCommand::SaveAges(_)
                | CopyCommand::SaveHorizon(_)
                | CopyCommand::Prepare(_)
                | CopyCommand::PrepareStarts(_)
                | CopyCommand::RetireFolders { .. },
            ) => return,
        }
        self.schedule_task(task);
        if let Some(input) = news {
            self.feed(no, input);
        }
    }

    /// Offers a stream, or sends its next cut.
    fn step_stream(
        &mut self,
        task: &mut Task,
        node: NodeId,
        transfer: &Transfer,
    ) -> Result<Progress<FeedOutcome>, MoveFailure> {
        let Some(to) = self.reach(task.host, node) else {
            // A stream may outlive a short fault.
            return if self.data.rng.below(8) == 0 {
                Err(transient("timed out"))
            } else {
                Ok(Progress::Continues(None))
            };
        };
        let Some(boot) = task.accepted_by else { return self.offer(task, to, transfer) };
        let group = transfer.group;
        if self.hosts[to as usize].boot != boot || self.data.turns.get(&(to, group)) != Some(&task.id) {
            return Err(transient("the stream has ended"));
        }
        if self.hosts[to as usize].disk.full || self.store(to).is_nearly_full {
            self.start_task(to, Work::Upkeep(group, [Goal::MakeRoom].into()));
            return Ok(Progress::Ends(FeedOutcome::Refused("its disk has no room".to_owned())));
        }
        let source = self.store(task.host);
        let content = source.content(transfer.roots.keys());
        if content.len() < transfer.roots.len() || content.keys().any(|name| source.is_sealed(name)) {
            return Err(permanent("the data is not in its place"));
        }
        if task.lineages.iter().any(|(name, own)| source.places[name].mark.as_ref().is_some_and(|it| !own.contains(it)))
        {
            return Err(transient("another stream has made a cut since the offer"));
        }

        let last = self.store(to).copies.get(&group);
        let marks = content.keys().filter_map(|name| Some(source.places[name].mark.as_ref()?.number));
        let before = task.number.or_else(|| marks.chain(last.map(|cut| cut.number)).max()).unwrap_or(0);
        let number = before + u64::from(task.number.is_none() || last.is_none_or(|cut| cut.content() != content));
        task.number = Some(number);
        let same = last.filter(|cut| cut.number == number);
        let today = self.data.read_calendar(self.now);
        let mut cut = Cut {
            number,
            source: Some(self.hosts[task.host as usize].id),
            at: self.now,
            seen: (same.map_or(today, |cut| cut.seen.0), today),
            saved_at: same.map_or(self.now, |cut| cut.saved_at),
            boot,
            members: [].into(),
            protected: transfer.protected.keys().cloned().collect(),
        };
        for (name, version) in content {
            let mut files = Files { version, mark: None };
            if transfer.protected.contains_key(&name) || task.lineages.contains_key(&name) {
                files.mark = Some(task.lineages.get(&name).cloned().unwrap_or_default().mark_at(number));
                self.hosts[task.host as usize].disk.data.places.insert(name.clone(), files.clone());
            }
            cut.members.insert(name.clone(), (transfer.roots[&name], files));
        }
        // The home has its marks by now.
        if self.data.shaky.contains(&to) && self.data.rng.below(20) == 0 {
            return Err(transient("the cut was lost"));
        }

        self.data.copied.extend(cut.members.keys().map(|name| (group, node, name.clone())));
        let disk = &mut self.hosts[task.host as usize].disk;
        if !disk.full {
            disk.data.manifests.insert(group, (node, cut.clone()));
        }
        self.change_store(to, |store| store.copies.insert(group, cut));
        self.data.cuts.insert((group, node), self.now);
        let is_due = task.reported.is_none_or(|at| at + REPORT_INTERVAL <= self.now);
        if is_due {
            task.reported = Some(self.now);
        }
        Ok(Progress::Continues(is_due.then_some(FeedOutcome::Cut(Duration::ZERO))))
    }

    fn offer(
        &mut self,
        task: &mut Task,
        to: HostNo,
        transfer: &Transfer,
    ) -> Result<Progress<FeedOutcome>, MoveFailure> {
        let group = transfer.group;
        if self.find_turn(to, group).is_some_and(|other| other.holder.is_some()) {
            return Ok(Progress::Continues(None));
        }
        let offered = transfer.roots.iter().map(|(name, since)| {
            let mut root = OfferedData::unmarked(name.clone(), *since);
            if let Some(files) = self.store(task.host).places.get(name)
                && (transfer.protected.contains_key(name) || files.mark.is_some())
            {
                let run = mix(task.host.into(), task.boot.into());
                root.set_mark(files.mark.clone(), false, BranchId::new(run, self.hosts[to as usize].id, *since));
            }
            root
        });
        let offered: Vec<OfferedData> = offered.collect();
        let held = self.store(to).copies.get(&group).map(Cut::describe);
        let view = self.ready_node(to).ok_or_else(|| transient("its agent is starting"))?.view();
        let last_point = match judge_offer(view, self.hosts[task.host as usize].id, group, &offered, held.as_ref()) {
            Verdict::Accept { last_point } => last_point,
            Verdict::Diverged(name) => return Ok(Progress::Ends(FeedOutcome::Diverged(name))),
            Verdict::NotNow(why) => return Err(MoveFailure::Transient(why)),
        };
        p12_data::check_offer(self, task.host, to, &transfer.roots);
        let now = self.now;
        self.pursue_at_once(to, group, Goal::Receive)?;
        if let Some(kind) = last_point
            && let Err(error) = self.try_operation(to, group, Operation::SaveCut(kind))
        {
            return Ok(Progress::Ends(FeedOutcome::Refused(error.failure.to_string())));
        }
        self.change_store(to, |store| {
            if let Some(cut) = store.copies.get_mut(&group) {
                cut.members.retain(|name, _| transfer.roots.contains_key(name));
            }
        });
        self.data.turns.insert((to, group), task.id);
        task.accepted_by = Some(self.hosts[to as usize].boot);
        let last_cut = self.data.cuts.get(&(group, self.hosts[to as usize].id));
        task.lineages = list_lineages(&offered);
        let copy_age =
            last_cut.filter(|_| held.is_some() && last_point.is_none()).map(|at| Duration::from_nanos(now - at));
        Ok(Progress::Continues(Some(FeedOutcome::Accepted { copy_age, lineages: task.lineages.clone() })))
    }

    fn step_move(
        &mut self,
        task: &mut Task,
        id: MoveId,
        step: &MoveStep,
    ) -> Result<Progress<MoveOutcome>, MoveFailure> {
        let no = task.host;
        let (group, goal, outcome) = match step {
            MoveStep::Send { to, transfer } => return self.step_send(task, id, *to, transfer),
            MoveStep::Restore { since, point, transfer } if task.reported.is_none() => {
                let holder = self.reach(no, point.node).ok_or_else(|| transient("timed out"))?;
                let saved = self.store(holder).points.get(&point.id).ok_or_else(|| permanent("the point is gone"))?;
                let mut cut = Cut { source: Some(point.node), at: self.now, ..Cut::default() };
                for name in transfer.roots.keys() {
                    let version = *saved.content.get(name).ok_or_else(|| permanent("the point lacks a volume"))?;
                    cut.members.insert(name.clone(), (*since, Files { version, mark: None }));
                }
                self.pursue_at_once(no, transfer.group, Goal::Receive)?;
                self.hosts[no as usize].disk.data.copies.insert(transfer.group, cut);
                task.reported = Some(self.now);
                return Ok(Progress::Continues(Some(MoveOutcome::CaughtUp)));
            }
            MoveStep::Promote { .. } | MoveStep::Restore { .. } if task.reported.is_none() || !task.may_finish => {
                let is_news = task.reported.replace(self.now).is_none();
                return Ok(Progress::Continues(is_news.then_some(MoveOutcome::CaughtUp)));
            }
            MoveStep::Promote { since, transfer: Transfer { group, roots, .. }, .. } => {
                let record = self.ready_node(no).and_then(|node| node.view().data_groups().get(group));
                if let Some(home) = record.and_then(|record| self.by_id.get(&record.home)).copied() {
                    p13_failover::check_takeover(self, no, home);
                }
                let goal = Goal::Promote { id, since: *since, roots: roots.clone(), is_rebuilt: false };
                let cut = self.store(no).copies.get(group).map(|cut| SealedCut { number: cut.number, receipt: None });
                (*group, goal, MoveOutcome::Sealed(cut))
            }
            MoveStep::Restore { since, point, transfer } => {
                (transfer.group, Goal::Restore { id, since: *since, history: point.group }, MoveOutcome::Sealed(None))
            }
            MoveStep::Install(group, roots) => (*group, Goal::Install(roots.clone()), MoveOutcome::Done(Vec::new())),
            MoveStep::Discard(group) => (*group, Goal::Abandon(id), MoveOutcome::Done(Vec::new())),
            MoveStep::Finish | MoveStep::Abort => unreachable!("no task is started for {step:?}"),
        };
        Ok(if self.pursue(task, group, goal)?.is_ready() { Progress::Ends(outcome) } else { Progress::Continues(None) })
    }

    /// Sends the next cut of a move. The target seals the last one.
    fn step_send(
        &mut self,
        task: &mut Task,
        id: MoveId,
        to: NodeId,
        transfer: &Transfer,
    ) -> Result<Progress<MoveOutcome>, MoveFailure> {
        let no = task.host;
        // Only a cut counts as progress here, so the stream has to report each one.
        let caught_up = task.reported.take();
        let progress = self.step_stream(task, to, transfer)?;
        task.reported = task.reported.or(caught_up);

        match (progress, self.reach(no, to)) {
            (Progress::Ends(why), _) => Err(permanent(&format!("{why:?}"))),
            (Progress::Continues(Some(FeedOutcome::Cut(_))), Some(to)) if caught_up.is_some() && task.may_finish => {
                let names: Vec<VolumeName> = transfer.roots.keys().cloned().collect();
                let seal = Seal { id, group: transfer.group, renewed: None, in_the_way: InTheWay::IsRenamed };
                self.hosts[to as usize].disk.data.seal(seal, &names, Origin::Move(no, self.now));
                p12_data::check_unused(self, no, names.iter());
                p12_data::check_not_stale(self, no, names);
                Ok(Progress::Ends(MoveOutcome::Sealed(task.number.map(|number| SealedCut { number, receipt: None }))))
            }
            _ => Ok(Progress::Continues(
                (caught_up.is_none() && task.reported.is_some()).then_some(MoveOutcome::CaughtUp),
            )),
        }
    }

    /// Returns None while the step goes on.
    fn work_on_old_data(&mut self, task: &mut Task, group: GroupId, step: OldDataStep) -> Option<OldDataOutcome> {
        let store = self.store(task.host);
        let needs_point = matches!(step, OldDataStep::Release(_));
        Some(match step {
            OldDataStep::Compare(names, _) => OldDataOutcome::Compared(store.compare(group, &names)),
            OldDataStep::Save { roots, kind, last_cut } => self.save_old_data(task.host, group, roots, kind, last_cut),
            OldDataStep::Release(roots) | OldDataStep::Discard(roots) => {
                match self.pursue(task, group, Goal::Release { roots, needs_point }) {
                    Poll::Pending => return None,
                    Poll::Ready(Ok(())) => OldDataOutcome::Released,
                    Poll::Ready(Err(failure)) => OldDataOutcome::Failed(failure.to_string()),
                }
            }
            OldDataStep::Find(names) => OldDataOutcome::Remaining(store.content(names.iter()).into_keys().collect()),
            OldDataStep::FindPoint(id) => OldDataOutcome::Saved(store.points.contains_key(&id).then_some(id)),
        })
    }

    fn save_old_data(
        &mut self,
        no: HostNo,
        group: GroupId,
        roots: MovedData,
        kind: PointKind,
        last_cut: u64,
    ) -> OldDataOutcome {
        if self.hosts[no as usize].disk.full || self.shake_operation(no) {
            return OldDataOutcome::Failed("its disk takes no writes".to_owned());
        }
        let names: Vec<VolumeName> = roots.keys().cloned().collect();
        p12_data::check_unused(self, no, names.iter());
        if kind == PointKind::SetAside {
            p12_data::check_set_aside(self, no, &names);
        }

        let now = self.data.read_calendar(self.now);
        let store = &mut self.hosts[no as usize].disk.data;
        if store.is_nearly_full {
            return OldDataOutcome::NoRoom("its disk has no room".to_owned());
        }
        let marks = roots.into_iter().filter_map(|(name, since)| {
            let mark = store.places.get(&name)?.mark.as_ref()?.limit_to(last_cut);
            Some((name, (since, mark)))
        });
        let point = store.save_data(group, &names, kind, marks.collect(), None, now);
        OldDataOutcome::Saved(point.map(|id| if kind == PointKind::SetAside { store.set_aside(&id, now) } else { id }))
    }
}
