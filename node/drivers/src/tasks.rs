//! The task table, which routes each command to its allocation's task.
//!
//! Until adoption is complete, it is unknown which allocations are running. So the table starts closed and queues
//! commands in arrival order. That way no command reaches a task that is unaware of an earlier run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_gossip::model::{AllocId, DriverKind, Workload};
use tokio::sync::mpsc;

use crate::files::KEPT_LOGS;
use crate::{End, TaskCommand};

/// The handle of an allocation's task.
#[derive(Debug)]
struct Task {
    kind: DriverKind,
    /// Unbounded, because a stop must never be lost. The core has only a few commands pending per allocation.
    commands: mpsc::UnboundedSender<TaskCommand>,
}

/// A task that the caller has to spawn. Its inbox already holds its first command.
#[derive(Debug)]
pub(crate) struct NewTask {
    pub(crate) alloc: AllocId,
    pub(crate) kind: DriverKind,
    pub(crate) inbox: mpsc::UnboundedReceiver<TaskCommand>,
}

/// The tasks of all allocations.
#[derive(Debug)]
pub(crate) struct TaskTable {
    tasks: BTreeMap<AllocId, Task>,
    /// Jobs whose containers have exited for good and are kept for their output, oldest first.
    ended: VecDeque<AllocId>,
    /// Services whose containers have exited for good.
    ended_services: BTreeSet<AllocId>,
    /// Allocations whose claim has ended, and whose container waits for a later one.
    kept: BTreeSet<AllocId>,
    /// Commands queued while the table is closed. They are few, because the core starts nothing before adoption.
    queued: Option<Vec<(AllocId, TaskCommand)>>,
}

impl TaskTable {
    /// Creates an empty, closed table.
    pub(crate) const fn new() -> Self {
        Self {
            tasks: BTreeMap::new(),
            ended: VecDeque::new(),
            ended_services: BTreeSet::new(),
            kept: BTreeSet::new(),
            queued: Some(Vec::new()),
        }
    }

    /// Registers the task of an adopted allocation and returns its inbox.
    pub(crate) fn register(&mut self, alloc: AllocId, kind: DriverKind) -> mpsc::UnboundedReceiver<TaskCommand> {
        let (commands, inbox) = mpsc::unbounded_channel();
        if self.tasks.insert(alloc, Task { kind, commands }).is_some() {
            tracing::warn!(%alloc, "replaced the allocation's existing task");
        }
        inbox
    }

    /// Opens the table after adoption, and dispatches the queued commands before any later ones.
    pub(crate) fn open(&mut self) -> Vec<NewTask> {
        let queued = self.queued.take().unwrap_or_default();
        queued.into_iter().filter_map(|(alloc, command)| self.dispatch(alloc, command)).collect()
    }

    /// Sends a command to its allocation's task. If there is no task yet, returns a new one to spawn.
    pub(crate) fn dispatch(&mut self, alloc: AllocId, command: TaskCommand) -> Option<NewTask> {
        if let Some(queued) = self.queued.as_mut() {
            queued.push((alloc, command));
            return None;
        }
        if matches!(command, TaskCommand::Start(_)) {
            self.kept.remove(&alloc);
        } else if matches!(command, TaskCommand::End(End::Keep(_))) {
            self.kept.insert(alloc);
            self.ended.retain(|other| *other != alloc);
        }
        let command = match self.tasks.get(&alloc) {
            Some(task) => match task.commands.send(command) {
                Ok(()) => return None,
                // The task exited without retiring, which means that it panicked.
                Err(refused) => refused.0,
            },
            None => command,
        };
        let kind = match &command {
            TaskCommand::Start(spec) if matches!(spec.workload, Workload::Docker(_)) => DriverKind::Docker,
            // The engine may have been down at the adoption, and still have a container.
            TaskCommand::End(End::Keep(_) | End::SetAside) => DriverKind::Docker,
            // Both drivers handle a stop or forget of an unknown allocation in the same way.
            TaskCommand::Start(_) | TaskCommand::Stop(_) | TaskCommand::End(End::Forget) => DriverKind::Exec,
            // An unknown allocation has no lease to change.
            TaskCommand::Extend { .. } | TaskCommand::Guard { .. } | TaskCommand::Resume { .. } => return None,
        };
        self.tasks.remove(&alloc);
        let (commands, inbox) = mpsc::unbounded_channel();
        // Cannot fail: the receiver was created in the line above.
        let _sent = commands.send(command);
        self.tasks.insert(alloc, Task { kind, commands });
        Some(NewTask { alloc, kind, inbox })
    }

    /// Returns a task that removes a container's files, unless the allocation has one. A start then waits for it.
    pub(crate) fn forget_unknown_container(&mut self, alloc: AllocId) -> Option<NewTask> {
        if self.tasks.contains_key(&alloc) {
            return None;
        }
        let inbox = self.register(alloc, DriverKind::Docker);
        self.dispatch(alloc, TaskCommand::End(End::Forget));
        Some(NewTask { alloc, kind: DriverKind::Docker, inbox })
    }

    /// Marks an allocation as ended for good, and returns the allocation to forget, if any. A process is forgotten at
    /// once, since its log stays. Removing a container deletes its output, so those of the latest jobs are kept.
    pub(crate) fn clear(&mut self, alloc: AllocId, is_job: bool) -> Option<AllocId> {
        if self.kind(alloc) != Some(DriverKind::Docker) {
            return Some(alloc);
        }
        if !is_job {
            self.ended_services.insert(alloc);
            return None;
        }
        let tasks = &self.tasks;
        self.ended.retain(|kept| *kept != alloc && tasks.contains_key(kept));
        self.ended.push_back(alloc);
        if self.ended.len() > KEPT_LOGS { self.ended.pop_front() } else { None }
    }

    /// True if an allocation will not run again.
    pub(crate) fn has_ended(&self, alloc: AllocId) -> bool {
        self.ended.contains(&alloc)
            || self.ended_services.contains(&alloc)
            || self.kept.contains(&alloc)
            || !self.tasks.contains_key(&alloc)
    }

    /// Notes that an earlier agent was told to keep an allocation's container.
    pub(crate) fn mark_kept(&mut self, alloc: AllocId) {
        self.kept.insert(alloc);
    }

    /// True if an allocation may have a running container.
    pub(crate) fn is_active_container(&self, alloc: AllocId) -> bool {
        self.kind(alloc) == Some(DriverKind::Docker) && !self.kept.contains(&alloc)
    }

    /// Removes a task from the table, unless a command is queued for it. Returns true if the task may exit.
    pub(crate) fn retire(&mut self, alloc: AllocId, inbox: &mpsc::UnboundedReceiver<TaskCommand>) -> bool {
        let idle = inbox.is_empty();
        if idle {
            self.tasks.remove(&alloc);
            self.kept.remove(&alloc);
            self.ended_services.remove(&alloc);
        }
        idle
    }

    /// All allocations, each with its driver.
    pub(crate) fn all(&self) -> Vec<(AllocId, DriverKind)> {
        self.tasks.iter().map(|(alloc, task)| (*alloc, task.kind)).collect()
    }

    /// The driver of this allocation, if it is known.
    pub(crate) fn kind(&self, alloc: AllocId) -> Option<DriverKind> {
        self.tasks.get(&alloc).map(|task| task.kind)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ALLOC: AllocId = AllocId(7);

    #[test]
    fn command_before_adoption_reaches_adopted_task() {
        let mut table = TaskTable::new();
        assert!(table.dispatch(ALLOC, TaskCommand::End(End::Forget)).is_none(), "the table is still closed");
        assert!(table.dispatch(AllocId(8), TaskCommand::End(End::Forget)).is_none());
        let mut inbox = table.register(ALLOC, DriverKind::Docker);
        let new = table.open();
        assert_matches!(inbox.try_recv(), Ok(TaskCommand::End(End::Forget)));
        assert_eq!(new.iter().map(|new| new.alloc).collect::<Vec<_>>(), [AllocId(8)], "it was not adopted");
        assert!(table.dispatch(ALLOC, TaskCommand::End(End::Forget)).is_none());
        assert_matches!(inbox.try_recv(), Ok(TaskCommand::End(End::Forget)));
    }

    #[test]
    fn task_retires_only_with_empty_inbox() {
        let mut table = TaskTable::new();
        assert!(table.open().is_empty());
        let mut new = table.dispatch(ALLOC, TaskCommand::End(End::Forget)).expect("a new task");
        assert!(!table.retire(ALLOC, &new.inbox));
        assert!(new.inbox.try_recv().is_ok());
        assert!(table.retire(ALLOC, &new.inbox));
        assert_eq!(table.kind(ALLOC), None);
        assert!(table.dispatch(ALLOC, TaskCommand::End(End::Forget)).is_some());
    }

    #[test]
    fn latest_ended_containers_are_kept() {
        let mut table = TaskTable::new();
        let kept: Vec<AllocId> = (0..).take(KEPT_LOGS).map(AllocId).collect();
        for alloc in &kept {
            drop(table.register(*alloc, DriverKind::Docker));
            assert!(!table.has_ended(*alloc));
            assert_eq!(table.clear(*alloc, true), None);
            assert!(table.has_ended(*alloc));
        }
        assert_eq!(table.clear(kept[1], true), None, "clearing is idempotent");
        let container = AllocId(1_000);
        let process = AllocId(1_001);
        drop((table.register(container, DriverKind::Docker), table.register(process, DriverKind::Exec)));
        assert_eq!(table.clear(container, false), None, "a service's container displaces none");
        assert_eq!(table.clear(container, true), Some(kept[0]), "the oldest is forgotten");
        assert_eq!(table.clear(process, true), Some(process), "a process is forgotten at once");
    }
}
