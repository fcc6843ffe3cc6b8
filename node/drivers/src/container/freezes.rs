//! Finds the containers that write to data, and has the [freezer](crate::keeper::freezer) hold them for a cut.
//!
//! `docker pause` would mark them unhealthy, so the engine knows nothing of a freeze. Its runtime refuses to start a
//! command in a frozen container, so freezes and the starts of commands take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use bollard::models::{ContainerSummary, ContainerSummaryStateEnum};
use bollard::query_parameters::ListContainersOptions;
use dunlin_core::contract::StartSpec;
use dunlin_core::view::mounts::is_within;
use dunlin_data::{ControlGroup, FREEZE_LIMIT, Hold, Writers};
use dunlin_gossip::model::{AllocId, VolumeName};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::bound_volumes::list_with_folders;
use super::calls::{call, describe_error, status};
use super::engine::Engine;
use super::report::{OURS, label};
use super::running_writers::can_write;
use crate::Drivers;
use crate::keeper::freeze::thaw_unless_held;

/// The containers are listed again after this long, in case a user has started one of them.
const LIST_PAUSE: Duration = Duration::from_secs(300);
/// The pause between two looks whether a container has started. The engine has a time limit for that.
const START_POLL: Duration = Duration::from_millis(50);
/// A deletion that the engine does not confirm prevents cuts for this long.
const REMOVAL_LIMIT: Duration = Duration::from_mins(5);
/// The freezer has this long for an answer, beyond the limit of the freeze.
const ANSWER_TIMEOUT: Duration = FREEZE_LIMIT.saturating_mul(3);
/// After a long pause, a service has this long for the requests that have queued up. A guess.
const CATCH_UP: Duration = Duration::from_secs(5);
/// How many starts are remembered. A long pause fails if it overlaps more.
const RECENT_STARTS: usize = 1_024;
/// A younger container is not throttled, because Java and Go size their pools by the quota that they see at their
/// start. The figure is a guess, and stays below the patience of a cut.
const STARTUP: Duration = Duration::from_secs(10);

/// A container that is running or paused.
struct Container {
    group: ControlGroup,
    started_at: SystemTime,
}

impl Container {
    fn is_frozen(&self) -> bool {
        self.group.is_frozen().unwrap_or(false)
    }

    fn may_throttle(&self) -> bool {
        !self.started_at.elapsed().is_ok_and(|age| age < STARTUP) && self.group.can_throttle()
    }

    /// Ends the hold of a freezer that has died. One that is only late still needs the record of the group's own limit.
    fn release(&self) -> io::Result<()> {
        let unthrottled = self.group.restore_limit();
        if self.group.is_freeze_requested()? { thaw_unless_held(&self.group).and(unthrottled) } else { unthrottled }
    }
}

/// The socket to the freezer, once that runs.
type Freezer = Option<UnixStream>;

/// The state that the freezes of all groups share.
#[derive(Debug, Default)]
pub(crate) struct Freezes {
    turn: Arc<RwLock<Freezer>>,
    /// Long pauses have their own freezer, so that the cuts of other groups need not wait.
    long_turn: Arc<RwLock<Freezer>>,
    /// True once this node makes cuts.
    are_expected: AtomicBool,
    /// The data of each container that is being started, and the volumes that are being deleted.
    starting: Mutex<BTreeMap<Activity, BTreeSet<VolumeName>>>,
    /// The number of such activities that have ended.
    ended: AtomicU64,
    /// The last starts, each by the number of activities that had ended before it.
    recent_starts: Mutex<BTreeMap<u64, AllocId>>,
    /// The end of the last freeze that could exceed [`FREEZE_LIMIT`], or its latest end while it lasts.
    long_pause_end: Mutex<Option<Instant>>,
}

/// Work of the engine that writes to data, and that no freeze would pause.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Activity {
    Start(AllocId),
    /// The deletion of a volume, since this time.
    Removal(VolumeName, Instant),
}

/// An [`Activity`] that is in progress until this is dropped.
pub(crate) struct Starting<'a>(&'a Freezes, Activity);

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        let mut recent = self.0.recent_starts.lock();
        let number = self.0.ended.fetch_add(1, Ordering::SeqCst);
        if let Activity::Start(alloc) = self.1 {
            recent.insert(number, alloc);
        }
        if recent.len() > RECENT_STARTS {
            recent.pop_first();
        }
        self.0.starting.lock().remove(&self.1);
    }
}

impl Freezes {
    pub(crate) fn count_start(&self, spec: &StartSpec) -> Starting<'_> {
        let mut all = self.starting.lock();
        // A removal whose end is unknown has failed if its volume is used again.
        all.retain(|activity, _| !matches!(activity, Activity::Removal(name, _) if spec.data.contains(name)));
        all.insert(Activity::Start(spec.alloc), spec.data.clone());
        Starting(self, Activity::Start(spec.alloc))
    }

    /// Makes the next cuts list their writers again, because a user has restarted a container.
    pub(crate) fn count_restart(&self, alloc: AllocId) {
        drop(Starting(self, Activity::Start(alloc)));
    }

    /// Prevents cuts of a volume that is being deleted. The standby would keep half of it as its last state.
    pub(crate) fn count_removal(&self, name: VolumeName) -> Starting<'_> {
        let now = Instant::now();
        self.starting.lock().insert(Activity::Removal(name.clone(), now), [name.clone()].into());
        Starting(self, Activity::Removal(name, now))
    }

    /// True while a container is being started with one of these roots, or one is being deleted.
    fn is_starting(&self, roots: &BTreeSet<VolumeName>) -> bool {
        let mut all = self.starting.lock();
        all.retain(|activity, _| !matches!(activity, Activity::Removal(_, since) if since.elapsed() > REMOVAL_LIMIT));
        all.values().flatten().any(|name| roots.iter().any(|root| is_within(&name.0, &root.0)))
    }

    /// The allocations that have started since `before` activities had ended. None if a volume was deleted since, or
    /// a start is forgotten.
    fn list_starts_since(&self, before: u64) -> Option<Vec<AllocId>> {
        let recent = self.recent_starts.lock();
        (before..self.ended.load(Ordering::SeqCst)).map(|number| recent.get(&number).copied()).collect()
    }

    /// The most time that a long pause in progress can still take.
    pub(crate) fn long_pause_left(&self) -> Duration {
        self.long_pause_end.lock().map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }

    /// True if a long pause may be why a health check that began then has failed. That holds for each service of this
    /// host, because its check may need a paused one.
    pub(crate) fn excuses_check(&self, began: Instant) -> bool {
        self.long_pause_end.lock().is_some_and(|end| began < end + CATCH_UP)
    }

    /// Waits for the end of a freeze. No other begins while the result lives. None if this node makes no cuts.
    pub(crate) async fn hold_off(&self) -> Option<[OwnedRwLockReadGuard<Freezer>; 2]> {
        if !self.are_expected.load(Ordering::Relaxed) {
            return None;
        }
        Some([Arc::clone(&self.long_turn).read_owned().await, Arc::clone(&self.turn).read_owned().await])
    }
}

impl Engine {
    /// True if the engine confirms that none of these allocations can write to `names`. The data of a [`StartSpec`]
    /// cannot tell that, because it lacks some mounts.
    async fn are_unrelated(&self, allocs: &[AllocId], names: &BTreeSet<VolumeName>) -> bool {
        let Ok(docker) = self.client() else { return false };
        let Ok(ours) = self.list(None).await else { return false };
        let options = ListContainersOptions { all: true, ..ListContainersOptions::default() };
        let Ok(listed) = list_with_folders(&docker, Some(options)).await else { return false };
        allocs.iter().all(|alloc| {
            let own = ours.iter().filter(|found| found.alloc == *alloc);
            let own: Vec<_> =
                own.filter_map(|found| listed.iter().find(|it| it.id.as_ref() == Some(&found.id))).collect();
            !own.is_empty() && !own.iter().any(|container| names.iter().any(|name| can_write(container, name)))
        })
    }

    /// Those of this node's containers that are running or paused, and that `is_wanted`.
    async fn find_groups(
        &self,
        is_wanted: impl Fn(&ContainerSummary) -> bool,
    ) -> io::Result<Vec<io::Result<Container>>> {
        let docker = self.client().map_err(|_| io::Error::other("the container engine does not answer"))?;
        let failed = |error| io::Error::other(describe_error(&error));
        let listed = list_with_folders(&docker, None).await.map_err(failed)?;
        let mut groups = Vec::new();
        for id in
            listed.iter().filter(|it| label(it, OURS).is_some() && is_wanted(it)).filter_map(|it| it.id.as_deref())
        {
            let find = async || match call(self.inspect(&docker, id)).await {
                Err(error) if status(&error) == Some(404) => Ok(None),
                Err(error) => Err(failed(error)),
                Ok(details) => {
                    let state = details.state.unwrap_or_default();
                    let pid = state.pid.and_then(|pid| u32::try_from(pid).ok()).filter(|pid| *pid > 0);
                    let started_at = state.started_at.and_then(|at| at.parse::<jiff::Timestamp>().ok());
                    let started_at =
                        SystemTime::UNIX_EPOCH + started_at.unwrap_or_default().as_duration().unsigned_abs();
                    Ok(pid.map(|pid| ControlGroup::find(pid, id).map(|group| Container { group, started_at })))
                }
            };
            // A container that has just exited has no group. The engine learns of that a moment later.
            let mut found = find().await?;
            if found.as_ref().is_some_and(Result::is_err) {
                tokio::time::sleep(FREEZE_LIMIT).await;
                found = find().await?;
            }
            groups.extend(found);
        }
        Ok(groups)
    }
}

impl Drivers {
    /// The containers that write to these volumes and folders. Only a thread outside the runtime may use the result.
    #[must_use]
    pub fn writers_of(&self, names: BTreeSet<VolumeName>) -> Box<dyn Writers> {
        let engine = Arc::clone(&self.shared.engine);
        engine.freezes.are_expected.store(true, Ordering::Relaxed);
        let program = self.shared.guards.program().to_owned();
        let runtime = self.shared.runtime.clone();
        Box::new(Containers {
            engine,
            runtime,
            program,
            names,
            containers: Vec::new(),
            frozen: None,
            listed: None,
            limit: FREEZE_LIMIT,
            turn: None,
        })
    }

    /// Releases the containers that were held when an earlier agent and its freezer were both killed.
    ///
    /// # Errors
    /// The engine does not answer.
    pub async fn thaw_containers(&self) -> io::Result<()> {
        let engine = &self.shared.engine;
        let containers =
            engine.find_groups(|container| container.state == Some(ContainerSummaryStateEnum::RUNNING)).await?;
        let _turn = engine.freezes.turn.write().await;
        containers.iter().flatten().try_for_each(Container::release)
    }
}

struct Containers {
    engine: Arc<Engine>,
    runtime: Handle,
    /// The program that has the `keep` subcommand.
    program: PathBuf,
    names: BTreeSet<VolumeName>,
    containers: Vec<Container>,
    /// During a hold, the groups that it keeps frozen.
    frozen: Option<Vec<ControlGroup>>,
    /// When the containers were listed, and how many starts had ended before.
    listed: Option<(Instant, u64)>,
    limit: Duration,
    /// Set during a hold that needs the freezer.
    turn: Option<OwnedRwLockWriteGuard<Freezer>>,
}

fn start_freezer(program: &Path) -> io::Result<UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut command = tokio::process::Command::new(program);
    command.args(["keep", "--freezer"]).env_clear().current_dir("/").stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.stdin(OwnedFd::from(theirs)).spawn()?;
    // This task reaps the child. If the agent exits first, the child's new parent does.
    tokio::spawn(async move { child.wait().await });
    Ok(ours)
}

impl Containers {
    fn refresh(&mut self) -> io::Result<()> {
        let ended = self.engine.freezes.ended.load(Ordering::SeqCst);
        if !self.listed.is_some_and(|(at, before)| before == ended && at.elapsed() < LIST_PAUSE) {
            let is_writer = |container: &ContainerSummary| self.names.iter().any(|name| can_write(container, name));
            match self.runtime.block_on(self.engine.find_groups(is_writer)).and_then(|all| all.into_iter().collect()) {
                Ok(containers) => self.containers = containers,
                // Containers outlive their engine, and none starts without it.
                Err(_) if self.listed.is_some_and(|(_, before)| before == ended) => {}
                Err(error) => return Err(error),
            }
            self.listed = Some((Instant::now(), ended));
        }
        Ok(())
    }

    /// Sends a request to the freezer, and returns its answer. If the freezer has failed, releases the containers.
    fn ask(&mut self, request: &[u8]) -> bool {
        let Some(freezer) = self.turn.as_deref_mut() else { return false };
        let mut answer = [0];
        if freezer.as_mut().is_none_or(|it| it.write_all(request).and_then(|()| it.read_exact(&mut answer)).is_err()) {
            *freezer = None;
            for container in &self.containers {
                let _is_gone = container.release();
            }
        }
        answer == [1]
    }
}

impl Writers for Containers {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        if self.frozen.is_none() {
            self.refresh()?;
        }
        Ok(self.containers.iter().flat_map(|container| container.group.processes()).collect())
    }

    fn list_running(&mut self) -> Vec<u32> {
        let is_frozen =
            |it: &Container| self.frozen.as_ref().map_or_else(|| it.is_frozen(), |all| all.contains(&it.group));
        self.containers.iter().filter(|it| !is_frozen(it)).flat_map(|it| it.group.processes()).collect()
    }

    fn hold(&mut self, hold: Hold, limit: Duration) -> io::Result<Option<Instant>> {
        while self.engine.freezes.is_starting(&self.names) {
            std::thread::sleep(START_POLL);
        }
        self.refresh()?;
        self.limit = limit;

        // The freezer tells whether paused containers have stayed so.
        let are_paused = self.containers.iter().all(Container::is_frozen);
        let mut frozen = Vec::new();
        let mut throttled = Vec::new();
        for container in &self.containers {
            if hold == Hold::Freeze || are_paused {
                frozen.push(container.group.clone());
            } else if hold != Hold::Nobody && container.may_throttle() {
                throttled.push(&container.group);
            }
        }
        let request = serde_json::to_string(&(&frozen, limit, &throttled))? + "\n";
        let needs_freezer = !frozen.is_empty() || !throttled.is_empty();
        self.frozen = Some(frozen);
        if !needs_freezer {
            return Ok((hold != Hold::Throttle).then(Instant::now));
        }

        let freezes = &self.engine.freezes;
        let lock = if self.limit > FREEZE_LIMIT { &freezes.long_turn } else { &freezes.turn };
        let mut turn = self.runtime.block_on(Arc::clone(lock).write_owned());
        if turn.is_none() {
            let _context = self.runtime.enter();
            *turn = Some(start_freezer(&self.program)?);
        }
        if let Some(freezer) = &*turn {
            freezer.set_read_timeout(Some(self.limit + ANSWER_TIMEOUT))?;
        }
        self.turn = Some(turn);
        let began = Instant::now();
        if self.limit > FREEZE_LIMIT {
            *self.engine.freezes.long_pause_end.lock() = Some(began + self.limit);
        }
        Ok(self.ask(request.as_bytes()).then_some(began))
    }

    fn release(&mut self) -> bool {
        self.frozen = None;
        let has_held = self.turn.is_none() || self.ask(&[0]);
        if self.limit > FREEZE_LIMIT {
            *self.engine.freezes.long_pause_end.lock() = Some(Instant::now());
        }
        self.turn = None;
        let freezes = &self.engine.freezes;
        if !has_held || freezes.is_starting(&self.names) {
            return false;
        }

        // A container that has started since the list was made was not held. A short hold is cheap to repeat.
        let Some(started) = self.listed.and_then(|(_, before)| freezes.list_starts_since(before)) else { return false };
        started.is_empty()
            || self.limit > FREEZE_LIMIT && self.runtime.block_on(self.engine.are_unrelated(&started, &self.names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_listed_unless_a_volume_was_deleted_since() {
        let freezes = Freezes::default();
        drop(freezes.count_removal(VolumeName("data".to_owned())));
        drop(Starting(&freezes, Activity::Start(AllocId(7))));
        assert_eq!(freezes.list_starts_since(0), None);
        assert_eq!(freezes.list_starts_since(1), Some(vec![AllocId(7)]));
        assert_eq!(freezes.list_starts_since(2), Some(Vec::new()));
    }

    #[test]
    fn only_checks_that_overlap_a_long_pause_are_excused() {
        let freezes = Freezes::default();
        let began = Instant::now();
        assert!(!freezes.excuses_check(began));

        let end = began + Duration::from_secs(10);
        *freezes.long_pause_end.lock() = Some(end);
        assert!(freezes.excuses_check(began));
        assert!(!freezes.excuses_check(end + CATCH_UP));
    }
}
