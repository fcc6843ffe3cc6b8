//! Carries out the core's commands about data, as the agent's `storage/copies` does, and lets workloads write.
//!
//! Each command is a task that takes steps at random intervals. A step is atomic and durable at once.

use dunlin_core::Node;
use dunlin_core::contract::{
    CopyAtRest, CopyCommand, CopyReport, DriverCommand, DriverEvent, FeedOutcome, Input, MoveCommand, MoveFailure,
    MoveOutcome, MoveReport, MoveStep, OldDataOutcome, OldDataStep, StartFailure, Transfer,
};
use dunlin_core::storage::groups::standby::{OfferedData, Verdict, judge_offer, judge_retirement, list_marks};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, MoveId, MovedData, PointKind, VolumeName};
use dunlin_gossip::time::Duration;

use crate::check::{p12_data, p13_failover};
use crate::world::World;
use crate::world::data::{Content, Cut, Files, Origin, Sealed, Store, Task, Work};
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};

/// The core hears of a cut this often.
const REPORT_INTERVAL: Nanos = 15 * SECOND;
/// The seconds between two rounds in which an agent saves points and gives copies up.
const UPKEEP_PAUSE: u64 = 60;

/// The result of one step of a task.
enum Progress<T> {
    Continues(Option<T>),
    Ends(T),
}

fn passing(why: &str) -> MoveFailure {
    MoveFailure::Passing(why.to_owned())
}

fn lasting(why: &str) -> MoveFailure {
    MoveFailure::Lasting(why.to_owned())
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
        self.hosts[no as usize].node.as_deref().filter(|node| node.has_come_up())
    }

    /// Lets a process write to each of its volumes.
    pub(crate) fn write_data(&mut self, no: HostNo, volumes: Vec<VolumeName>) {
        if self.data.idle.contains(&no) {
            return;
        }
        for name in volumes {
            p13_failover::check_write(self, no, &name);
            let store = &mut self.hosts[no as usize].disk.data;
            self.data.write(name.clone(), store.places.entry(name).or_default(), self.now);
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

    /// Runs once a second: processes write, and some agents look after their mirrors.
    pub(crate) fn data_round(&mut self) {
        self.queue.push(self.now + SECOND, Event::DataRound);
        for no in 0..self.host_count() {
            let host = &self.hosts[no as usize];
            let running = host.processes.all.values().filter(|it| it.runs() && host.clock.suspended_until <= self.now);
            let volumes = running.flat_map(|process| self.data.volumes_in(process)).collect();
            if host.answers(self.now) && (self.now / SECOND + 7 * u64::from(no)).is_multiple_of(UPKEEP_PAUSE) {
                self.maintain_mirrors(no);
                self.report_set_aside(no);
            }
            self.write_data(no, volumes);
            p12_data::record_unheard(self, no);
            p12_data::check_lag(self, no);
            p13_failover::record_faults(self, no);
            p13_failover::check_arming(self, no);
            self.finish_departure(no);
        }
    }

    /// Gives up the copies that no node needs. The first point of a group stands for the hourly ones.
    fn maintain_mirrors(&mut self, no: HostNo) {
        let now = self.now;
        for (group, cut) in self.store(no).mirrors.clone() {
            let stream = self.data.turns.get(&(no, group)).and_then(|id| self.data.tasks.get(id));
            let is_busy = stream.is_some_and(|task| self.hosts[task.host as usize].boot == task.boot);
            if !is_busy
                && let Some(node) = self.ready_node(no)
                && let Some(kind) = judge_retirement(node.view(), group, &cut.roots(), Some(&cut.describe()))
            {
                p12_data::check_retirement(self, no, group, kind);
                self.change_store(no, |store| {
                    store.unseal(group, None);
                    store.save_cut(group, kind, now);
                    store.mirrors.remove(&group);
                });
            } else if self.store(no).points.values().all(|point| point.group != group) {
                self.change_store(no, |store| store.save_cut(group, PointKind::Hourly, now));
            }
        }
    }

    fn report_set_aside(&mut self, no: HostNo) {
        for (id, point) in self.store(no).points.clone() {
            if point.kind == PointKind::SetAside {
                let volumes = point.content.into_keys().collect();
                self.feed(no, Input::Copy(Box::new(CopyReport::SetAside { group: point.group, point: id, volumes })));
            }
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
                host.disk.data.mirrors.iter_mut().filter(|(id, it)| groups.contains(id) && it.boot == host.boot)
            {
                cut.saved_at = cut.at;
            }
        }
        // Every host has every image.
        if matches!(command, CopyCommand::Feed { .. } | CopyCommand::OldData { .. } | CopyCommand::Inspect(_)) {
            self.start_task(no, Work::Copy(command));
        }
    }

    fn start_task(&mut self, host: HostNo, work: Work) {
        let boot = self.hosts[host as usize].boot;
        let task = Task {
            host,
            boot,
            work,
            accepted_by: None,
            marks: None,
            number: None,
            reported: None,
            may_finish: false,
            result: None,
        };
        self.data.started_tasks += 1;
        self.schedule_task(self.data.started_tasks, task);
    }

    fn schedule_task(&mut self, id: u64, task: Task) {
        let longest = if self.data.rng.below(2) == 0 { 20 * MS } else { 2 * SECOND };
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
            Work::Move(MoveCommand { id: order, attempt, step }) => {
                let input = |outcome| Input::Move(Box::new(MoveReport { id: order, attempt, outcome }));
                match self.step_move(id, &mut task, order, &step) {
                    Ok(Progress::Continues(outcome)) => news = outcome.map(input),
                    Ok(Progress::Ends(outcome)) => task.result = Some(input(outcome)),
                    Err(failure) => task.result = Some(input(MoveOutcome::Failed(failure))),
                }
            }
            Work::Copy(CopyCommand::Feed { attempt, to, transfer }) => {
                let input =
                    |outcome| Input::Copy(Box::new(CopyReport::Feed { group: transfer.group, attempt, outcome }));
                match self.step_stream(id, &mut task, to, &transfer) {
                    Ok(Progress::Continues(outcome)) => news = outcome.map(input),
                    Ok(Progress::Ends(outcome)) => task.result = Some(input(outcome)),
                    Err(failure) => task.result = Some(input(FeedOutcome::Failed(failure))),
                }
            }
            Work::Copy(CopyCommand::OldData { id, group, step }) => {
                let outcome = self.work_on_old_data(no, group, step);
                task.result = Some(Input::Copy(Box::new(CopyReport::OldData(id, outcome))));
            }
            Work::Copy(CopyCommand::Inspect(group)) => {
                let copy = self.store(no).mirrors.get(&group).map(|cut| CopyAtRest {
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
                | CopyCommand::Prepare { .. }
                | CopyCommand::WriteNotes { .. },
            ) => return,
        }
        self.schedule_task(id, task);
        if let Some(input) = news {
            self.feed(no, input);
        }
    }

    /// Offers a stream, or sends its next cut.
    fn step_stream(
        &mut self,
        id: u64,
        task: &mut Task,
        node: NodeId,
        transfer: &Transfer,
    ) -> Result<Progress<FeedOutcome>, MoveFailure> {
        let Some(to) = self.reach(task.host, node) else {
            // A stream may outlive a short fault.
            return if self.data.rng.below(8) == 0 { Err(passing("timed out")) } else { Ok(Progress::Continues(None)) };
        };
        let Some(boot) = task.accepted_by else { return self.offer(id, task, to, transfer) };
        let group = transfer.group;
        if self.hosts[to as usize].boot != boot || self.data.turns.get(&(to, group)) != Some(&id) {
            return Err(passing("the stream has ended"));
        }
        if self.hosts[to as usize].disk.full || self.store(to).is_nearly_full {
            return Ok(Progress::Ends(FeedOutcome::Refused("its disk has no room".to_owned())));
        }
        let source = self.store(task.host);
        let content = source.content(transfer.roots.keys());
        if content.len() < transfer.roots.len() || content.keys().any(|name| source.is_sealed(name)) {
            return Err(lasting("the data is not in its place"));
        }
        if let Some(marks) = task.marks.take() {
            return Ok(Progress::Continues(Some(FeedOutcome::Found(marks))));
        }
        let last = self.store(to).mirrors.get(&group);
        let marks = content.keys().filter_map(|name| source.places[name].mark);
        let before = task.number.or_else(|| marks.chain(last.map(|cut| cut.number)).max()).unwrap_or(0);
        let number = before + u64::from(task.number.is_none() || last.is_none_or(|cut| cut.content() != content));
        task.number = Some(number);
        let saved_at = last.filter(|cut| cut.number == number).map_or(self.now, |cut| cut.saved_at);
        let mut cut = Cut { number, at: self.now, saved_at, boot: self.hosts[to as usize].boot, ..Cut::default() };
        for (name, version) in content {
            let files = Files { version, mark: transfer.protected.contains_key(&name).then_some(number) };
            if files.mark.is_some() {
                self.hosts[task.host as usize].disk.data.places.insert(name.clone(), files);
            }
            cut.members.insert(name.clone(), (transfer.roots[&name], files));
            self.data.copied.insert((group, node, name));
        }
        let disk = &mut self.hosts[task.host as usize].disk;
        if !disk.full {
            disk.data.manifests.insert(group, (node, cut.clone()));
        }
        self.change_store(to, |store| store.mirrors.insert(group, cut));
        self.data.cuts.insert((group, node), self.now);
        let is_due = task.reported.is_none_or(|at| at + REPORT_INTERVAL <= self.now);
        if is_due {
            task.reported = Some(self.now);
        }
        Ok(Progress::Continues(is_due.then_some(FeedOutcome::Cut(Duration::ZERO))))
    }

    fn offer(
        &mut self,
        id: u64,
        task: &mut Task,
        to: HostNo,
        transfer: &Transfer,
    ) -> Result<Progress<FeedOutcome>, MoveFailure> {
        let group = transfer.group;
        let offered = transfer.roots.iter().map(|(name, since)| {
            let files = self.store(task.host).places.get(name).filter(|_| transfer.protected.contains_key(name));
            OfferedData { name: name.clone(), since: *since, mark: files.and_then(|files| files.mark), is_file: false }
        });
        let offered: Vec<OfferedData> = offered.collect();
        let held = self.store(to).mirrors.get(&group).map(Cut::describe);
        let view = self.ready_node(to).ok_or_else(|| passing("its agent is starting"))?.view();
        let last_point = match judge_offer(view, self.hosts[task.host as usize].id, group, &offered, held.as_ref()) {
            Verdict::Accept { last_point } => last_point,
            Verdict::Diverged(name) => return Ok(Progress::Ends(FeedOutcome::Diverged(name))),
            Verdict::NotNow(why) => return Err(MoveFailure::Passing(why)),
        };
        p12_data::check_offer(self, task.host, to, &transfer.roots);
        let now = self.now;
        self.change_store(to, |store| {
            store.unseal(group, None);
            if let Some(kind) = last_point {
                store.save_cut(group, kind, now);
            }
            if let Some(cut) = store.mirrors.get_mut(&group) {
                cut.members.retain(|name, _| transfer.roots.contains_key(name));
            }
        });
        self.data.turns.insert((to, group), id);
        task.accepted_by = Some(self.hosts[to as usize].boot);
        let last_cut = self.data.cuts.get(&(group, self.hosts[to as usize].id));
        task.marks = Some(list_marks(&offered));
        let copy_age =
            last_cut.filter(|_| held.is_some() && last_point.is_none()).map(|at| Duration::from_nanos(now - at));
        Ok(Progress::Continues(Some(FeedOutcome::Accepted { copy_age })))
    }

    fn step_move(
        &mut self,
        id: u64,
        task: &mut Task,
        order: MoveId,
        step: &MoveStep,
    ) -> Result<Progress<MoveOutcome>, MoveFailure> {
        let no = task.host;
        let now = self.now;
        let is_caught_up = task.reported.is_some();
        let (to, transfer, renewed, origin, mut cut) = match step {
            MoveStep::Send { to, transfer } => {
                let is_last = is_caught_up && task.may_finish;
                // Only a cut counts as progress here, so the stream has to report each one.
                let reported = task.reported.take();
                let progress = self.step_stream(id, task, *to, transfer)?;
                task.reported = task.reported.or(reported);
                match (progress, self.reach(no, *to)) {
                    (Progress::Ends(why), _) => return Err(lasting(&format!("{why:?}"))),
                    (Progress::Continues(Some(FeedOutcome::Cut(_))), Some(to)) if is_last => {
                        p12_data::check_unused(self, no, transfer.roots.keys());
                        p12_data::check_not_stale(self, no, transfer.roots.keys().cloned().collect());
                        let cut = self.store(to).mirrors.get(&transfer.group).cloned().unwrap_or_default();
                        (to, transfer, None, Origin::Move(no, now), cut)
                    }
                    _ => {
                        let is_news = !is_caught_up && task.reported.is_some();
                        return Ok(Progress::Continues(is_news.then_some(MoveOutcome::CaughtUp)));
                    }
                }
            }
            MoveStep::Promote { .. } | MoveStep::Restore { .. } if !is_caught_up || !task.may_finish => {
                task.reported = Some(now);
                return Ok(Progress::Continues((!is_caught_up).then_some(MoveOutcome::CaughtUp)));
            }
            MoveStep::Promote { since, transfer } => {
                self.data.turns.remove(&(no, transfer.group));
                let group = self.ready_node(no).and_then(|node| node.view().data_groups().get(&transfer.group));
                if let Some(home) = group.and_then(|group| self.by_id.get(&group.home)).copied() {
                    p13_failover::check_takeover(self, no, home);
                }
                let mut cut = self.store(no).mirrors.get(&transfer.group).cloned().unwrap_or_default();
                cut.members.retain(|name, (since, _)| transfer.roots.get(name) == Some(since));
                (no, transfer, Some(*since), Origin::Promotion, cut)
            }
            MoveStep::Restore { since, point, transfer } => {
                let holder = self.reach(no, point.node).ok_or_else(|| passing("timed out"))?;
                let content = self.store(holder).points.get(&point.id).into_iter().flat_map(|it| &it.content);
                let members = content.map(|(name, version)| {
                    let mark = self.store(no).places.get(name).and_then(|replaced| replaced.mark);
                    (name.clone(), (*since, Files { version: *version, mark }))
                });
                let cut = Cut { members: members.collect(), ..Cut::default() };
                p12_data::check_unused(self, no, transfer.roots.keys());
                let present = self.store(no).content(transfer.roots.keys());
                self.data.rolled_back.extend(present.values());
                self.change_store(no, |store| store.save_point(point.group, PointKind::Last, present, now));
                (no, transfer, Some(*since), Origin::Restore, cut)
            }
            MoveStep::Install(group, roots) => return self.install(no, *group, roots).map(Progress::Ends),
            MoveStep::Discard(group) => {
                self.change_store(no, |store| {
                    store.unseal(*group, Some(order));
                    store.mirrors.retain(|other, _| other != group || group.0 != order.0);
                });
                return Ok(Progress::Ends(MoveOutcome::Done(Vec::new())));
            }
            MoveStep::Finish | MoveStep::Abort => unreachable!("no task is started for {step:?}"),
        };
        cut.members.retain(|name, _| transfer.roots.contains_key(name));
        if cut.members.len() < transfer.roots.len() {
            return Err(lasting("the copy is incomplete"));
        }
        for (name, (since, files)) in cut.members {
            let since = renewed.unwrap_or(since);
            let seal = Sealed { id: order, group: transfer.group, since, files, origin, is_installed: false };
            self.hosts[to as usize].disk.data.seals.insert(name, seal);
        }
        Ok(Progress::Ends(MoveOutcome::Sealed((origin != Origin::Restore).then_some(cut.number))))
    }

    fn install(&mut self, no: HostNo, group: GroupId, roots: &MovedData) -> Result<MoveOutcome, MoveFailure> {
        self.data.turns.remove(&(no, group));
        let seals = &self.store(no).seals;
        let mut due = Vec::new();
        for (name, since) in roots {
            let seal =
                seals.get(name).filter(|seal| seal.since == *since).ok_or_else(|| lasting("the copy is gone"))?;
            due.extend((!seal.is_installed).then(|| (name.clone(), *seal)));
        }
        let Some(id) = due.first().map(|(_, seal)| seal.id) else { return Ok(MoveOutcome::Done(Vec::new())) };
        if seals.iter().any(|(name, seal)| seal.id == id && !seal.is_installed && !roots.contains_key(name)) {
            return Err(passing("this node is not the home of all data yet"));
        }
        p12_data::check_installation(self, no, &due);
        self.faults.count_effect("install-data");
        self.data.failover.installed.extend(due.iter().map(|(name, _)| (no, name.clone())));
        let now = self.now;
        self.change_store(no, |store| {
            if store.mirrors.get(&group).is_some_and(|cut| cut.content().len() > due.len()) {
                store.save_cut(group, PointKind::Last, now);
            }
            store.mirrors.remove(&group);
            for (name, seal) in due {
                let other = store.places.insert(name.clone(), seal.files).filter(|_| seal.origin != Origin::Restore);
                store.renamed.extend(other.map(|files| files.version));
                store.seals.insert(name, Sealed { is_installed: true, ..seal });
            }
        });
        Ok(MoveOutcome::Done(Vec::new()))
    }

    fn work_on_old_data(&mut self, no: HostNo, group: GroupId, step: OldDataStep) -> OldDataOutcome {
        let now = self.now;
        if let OldDataStep::Save(names, _) | OldDataStep::Release(names) | OldDataStep::Discard(names) = &step {
            if self.hosts[no as usize].disk.full {
                return OldDataOutcome::Failed("no space left on device".to_owned());
            }
            p12_data::check_unused(self, no, names.iter());
        }
        if let OldDataStep::Save(names, PointKind::SetAside) = &step {
            p12_data::check_set_aside(self, no, names);
        }
        if matches!(step, OldDataStep::Release(_) | OldDataStep::Discard(_)) {
            self.data.turns.remove(&(no, group));
        }
        // A disk that returns to a snapshot loses its point, while the record still names it.
        if let OldDataStep::Release(names) = &step {
            let content = self.store(no).content(names.iter());
            let has_all = |saved: &Content| content.iter().all(|(name, version)| saved.get(name) == Some(version));
            if !content.is_empty() && !self.store(no).points.values().any(|point| has_all(&point.content)) {
                self.change_store(no, |store| store.save_point(group, PointKind::SetAside, content, now));
            }
        }
        self.change_store(no, |store| match step {
            OldDataStep::Compare(names) => OldDataOutcome::Compared(store.compare(group, &names)),
            OldDataStep::Save(..) if store.is_nearly_full => OldDataOutcome::NoRoom("its disk has no room".to_owned()),
            OldDataStep::Save(names, kind) => {
                let content = store.content(names.iter());
                OldDataOutcome::Saved((!content.is_empty()).then(|| store.save_point(group, kind, content, now)))
            }
            OldDataStep::Release(names) | OldDataStep::Discard(names) => {
                for name in names {
                    // The data becomes the base of the next copy, and takes the place of the last cut.
                    if store.places.remove(&name).is_some() {
                        store.save_cut(group, PointKind::Last, now);
                        store.mirrors.remove(&group);
                    }
                }
                OldDataOutcome::Released
            }
            OldDataStep::Find(names) => OldDataOutcome::Remaining(store.content(names.iter()).into_keys().collect()),
            OldDataStep::FindPoint(id) => OldDataOutcome::Saved(store.points.contains_key(&id).then_some(id)),
        })
    }
}
