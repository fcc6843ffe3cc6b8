//! The drivers start and stop allocations on this node. They implement the core's contract: [`DriverCommand`] in,
//! [`DriverEvent`] out.
//!
//! [`Drivers`] passes each command to its allocation's task, so allocations never wait for each other. Processes run
//! under keepers ([`keeper`], [`process`]), and containers under an engine. Each workload is marked with its
//! cluster and node, in its spec, labels and control group. The drivers touch nothing else.
//!
//! The drivers make no decisions. The core decides on restarts, back-off and the meaning of a failed probe.

mod blocking;
mod cgroup;
mod container;
mod faults;
mod files;
mod health;
mod images;
pub mod keeper;
mod logs;
mod memory_folders;
pub mod mount_points;
pub mod paths;
mod ports;
mod probe;
mod process;
pub mod quit;
pub mod removal;
pub mod resolv_conf;
pub mod resolvers;
mod session;
mod signal;
mod tasks;
mod usage;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use container::adopt::find_containers;
pub use container::bridge::EngineSurvey;
pub use container::comparison;
use container::engine::Engine;
pub use container::engine::LOOKUP_TIMEOUT;
pub use container::engine::{Login, SocketOffers, read_origin};
use container::guard::Guards;
pub use container::logging::{LogDefaults, ReadLogOptions};
pub use container::moves::RenamedData;
pub use container::network::{AppliedMap, EngineObstacle, NameTag};
pub use container::network::{NetworkLink, remove_docker_networks};
pub use container::offers::{Offer, OfferError, judge_copy_error, on_thread};
pub use container::old_data::{MovedFolder, OldCopyStage};
use container::task::ContainerTask;
use dunlin_core::contract::{
    Adopted, DriverCommand, DriverEvent, ProbeOutcome, ProbeRequest, StartSpec, StoppedContainer,
};
use dunlin_core::lease::terms::LEASE;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{AllocId, DriverKind, GroupId, HostFault, Probe, StopPolicy, Workload};
use dunlin_host::gpus::Gpu;
use dunlin_host::process_ids;
pub use faults::Faults;
use files::AllocDirs;
use futures_util::StreamExt;
pub use images::{Archive, ImageSource, PullAnswer, RegistryEndpoint, Transfer};
use keeper::mounts;
pub use logs::LogQuery;
use parking_lot::Mutex;
pub use ports::PublishOn;
pub use ports::{Publisher, listen_address};
use process::ProcessDriver;
use process::runner::{AdoptedProcess, Runner};
pub use process::terminal::TerminalSize;
use resolvers::Resolvers;
pub use session::{ExecCommand, ExecOutput, RunningCommand};
use tasks::{NewTask, TaskTable};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
pub use usage::Meter;

/// The maximum number of concurrent command probes, apart from those that follow a late one. HTTP and TCP probes cost
/// only a socket and are not limited.
const MAX_PROBES: usize = 64;
/// Time beyond a probe's timeout for finding its target and killing a command that runs too long. The core waits half a
/// second beyond the timeout.
const PROBE_MARGIN: Duration = Duration::from_millis(400);
/// How long agent startup waits for the engine. A node that stays silent for longer is considered dead.
const FIRST_PING_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for adopting the workloads of earlier agents, including the first engine ping. It must be shorter
/// than a lease: until adoption is complete, the core renews no lease and restarts nothing.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
const _: () = assert!(
    ADOPTION_TIMEOUT.as_millis() < LEASE.as_millis() && FIRST_PING_TIMEOUT.as_millis() < ADOPTION_TIMEOUT.as_millis()
);
/// How often the engine is pinged.
const ENGINE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the resource usage of allocations is sampled.
const USAGE_INTERVAL: Duration = Duration::from_secs(15);
/// The agent looks for containers without a task once per this many engine pings. A failed removal leaves some.
const POLLS_PER_SWEEP: u32 = 12;
/// The maximum number of allocations that are adopted concurrently.
const MAX_ADOPTING: usize = 32;
/// The number of log chunks that are buffered for a slow reader.
const LOG_QUEUE: usize = 16;

/// The configuration of the drivers.
#[derive(Clone, Debug)]
pub struct DriversConfig {
    /// Files are kept below `allocs` in this directory.
    pub data_dir: PathBuf,
    /// The cluster that owns the workloads.
    pub cluster: ClusterId,
    /// The node that owns the workloads.
    pub node: NodeId,
    /// The program with the hidden `keep` subcommand, normally `std::env::current_exe`.
    pub keeper: PathBuf,
    /// The GPUs of this host, by number. Empty if they were declared instead of detected.
    pub gpus: Vec<Gpu>,
    /// The name servers for workloads.
    pub resolvers: Arc<Resolvers>,
    /// The address that the agent listens on. Unspecified means all addresses.
    pub bind: IpAddr,
    /// Where containers publish ports that name no address.
    pub publish_on: PublishOn,
}

/// A command for one allocation's task.
#[derive(Debug)]
enum TaskCommand {
    Start(Box<StartSpec>),
    Stop(StopPolicy),
    Extend { until: dunlin_gossip::time::Instant, group: Option<GroupId> },
    Guard { attempt: u32, until: Option<dunlin_gossip::time::Instant> },
    Resume { attempt: u32, until: dunlin_gossip::time::Instant },
    End(End),
}

/// What becomes of the container of an allocation whose claim has ended. A process is always forgotten.
#[derive(Debug)]
enum End {
    Keep(Box<StoppedContainer>),
    SetAside,
    Forget,
}

struct Shared {
    exec: Arc<ProcessDriver>,
    engine: Arc<Engine>,
    guards: Arc<Guards>,
    is_engine_up: AtomicBool,
    resolvers: Arc<Resolvers>,
    bind: IpAddr,
    table: Mutex<TaskTable>,
    /// True once adoption is complete and the task table accepts commands.
    is_open: watch::Sender<bool>,
    probes: Semaphore,
    /// The allocations whose last probe began too late to count. Their next one does not wait for a turn,
    /// because hung commands may hold all turns for ever.
    late_probes: Mutex<BTreeSet<AllocId>>,
    sessions: Arc<Semaphore>,
    events: mpsc::Sender<DriverEvent>,
    runtime: Handle,
}

/// The drivers of one node. Dropping them stops their tasks but leaves workloads running for the next agent to adopt.
pub struct Drivers {
    shared: Arc<Shared>,
}

impl fmt::Debug for Drivers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Drivers").field("kinds", &self.kinds()).finish_non_exhaustive()
    }
}

impl Drivers {
    /// Starts the drivers and the adoption of earlier agents' workloads. `events` receives [`DriverEvent::Adopted`]
    /// exactly once, before any other event but [`DriverEvent::FoundStopped`].
    ///
    /// # Errors
    /// If the directory for the allocations' files cannot be created.
    pub async fn start(config: DriversConfig, events: mpsc::Sender<DriverEvent>) -> io::Result<Self> {
        Self::start_with_engine(config, container::engine::host_from_environment(), events).await
    }

    /// Starts the drivers with the container engine at this address (`unix:///path`), ignoring `DOCKER_HOST`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with_engine(
        config: DriversConfig,
        engine: String,
        events: mpsc::Sender<DriverEvent>,
    ) -> io::Result<Self> {
        let DriversConfig { data_dir, cluster, node, keeper, gpus, resolvers, bind, publish_on } = config;
        let dirs = AllocDirs::new(&data_dir, cluster, node)?;
        let guards = Arc::new(Guards::new(&data_dir, keeper.clone(), engine.clone())?);
        let engine = Engine::new(cluster, node, engine, gpus, Arc::clone(&resolvers), dirs.clone(), publish_on);
        let engine = Arc::new(engine);
        let exec = Arc::new(ProcessDriver::new(dirs, cluster, node, keeper, Arc::clone(&engine), events.clone()));
        let is_engine_up = AtomicBool::new(engine.ping(FIRST_PING_TIMEOUT).await);
        let shared = Arc::new(Shared {
            exec,
            engine,
            guards,
            is_engine_up,
            resolvers,
            bind,
            table: Mutex::new(TaskTable::new()),
            is_open: watch::Sender::new(false),
            probes: Semaphore::new(MAX_PROBES),
            late_probes: Mutex::default(),
            sessions: Arc::new(Semaphore::new(session::MAX_SESSIONS)),
            events,
            runtime: Handle::current(),
        });
        shared.runtime.spawn(adopt_and_monitor(Arc::downgrade(&shared)));
        shared.runtime.spawn(health::watch_host(Arc::downgrade(&shared), data_dir));
        shared.runtime.spawn(container::engine::verify_logins(Arc::downgrade(&shared.engine)));
        shared.runtime.spawn(measure(Arc::downgrade(&shared)));
        shared.runtime.spawn(container::implicit::watch(Arc::downgrade(&shared)));
        Ok(Self { shared })
    }

    /// Accepts a command without blocking. Results arrive as events.
    pub fn command(&self, command: DriverCommand) {
        match command {
            DriverCommand::Start(mut spec) => {
                self.shared.resolvers.set_search_path(&mut spec);
                ports::set_listen_addresses(&mut spec, self.shared.bind);
                self.shared.dispatch(spec.alloc, TaskCommand::Start(spec));
            }
            DriverCommand::Stop { alloc, stop } => self.shared.dispatch(alloc, TaskCommand::Stop(stop)),
            DriverCommand::Fetch { alloc, image, may_pull } => {
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(async move {
                    let fetch = shared.engine.fetch(&image, may_pull);
                    let outcome =
                        shared.engine.report_pulls(alloc, vec![image.clone()], shared.events.clone(), fetch).await;
                    shared.emit(DriverEvent::Fetched { alloc, image, outcome }).await;
                });
            }
            DriverCommand::Attach { alloc, attempt, address } => {
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(async move {
                    // A new device would lead around the container's fence.
                    shared.engine.pauses.wait_until_far_from_pause(alloc).await;
                    let outcome = shared.engine.attach(alloc, attempt, address).await;
                    shared.emit(DriverEvent::Attached { alloc, attempt, address, outcome }).await;
                });
            }
            DriverCommand::Extend { alloc, until, group } => {
                self.shared.dispatch(alloc, TaskCommand::Extend { until, group });
            }
            DriverCommand::Guard { alloc, attempt, until } => {
                self.shared.dispatch(alloc, TaskCommand::Guard { attempt, until });
            }
            DriverCommand::Resume { alloc, attempt, until } => {
                self.shared.dispatch(alloc, TaskCommand::Resume { attempt, until });
            }
            DriverCommand::WatchPorts { alloc, image } => {
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(async move {
                    if shared.engine.wait_until_listening(alloc, &image).await {
                        shared.emit(DriverEvent::Listening { alloc }).await;
                    }
                });
            }
            DriverCommand::MarkServer { alloc } => self.shared.engine.watches.waive_exit_code(alloc),
            DriverCommand::Clear { alloc, is_job } => {
                let ended = self.shared.table.lock().clear(alloc, is_job);
                if let Some(ended) = ended {
                    self.shared.dispatch(ended, TaskCommand::End(End::Forget));
                }
            }
            DriverCommand::Forget { alloc } => self.shared.dispatch(alloc, TaskCommand::End(End::Forget)),
            DriverCommand::SetAside { alloc } => self.shared.dispatch(alloc, TaskCommand::End(End::SetAside)),
            DriverCommand::Keep(stopped) => self.shared.dispatch(stopped.alloc, TaskCommand::End(End::Keep(stopped))),
            DriverCommand::Recorded(volume) => {
                let engine = Arc::clone(&self.shared.engine);
                self.shared.runtime.spawn(async move { engine.implicit.unwatch(volume).await });
            }
            DriverCommand::Protect(volumes) => self.shared.engine.implicit.protect(volumes),
            DriverCommand::Probe { alloc, token, trial } => {
                let ProbeRequest { probe, ports, address, is_at_container, timeout } = *trial;
                let address = if is_at_container { address } else { ports::probe_address(address, self.shared.bind) };
                let target = probe::Target { ports, address, found: None, mounts: None };
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(async move {
                    let began = std::time::Instant::now();
                    let outcome = match shared.probe(alloc, &probe, target, timeout).await {
                        ProbeOutcome::Failed(_) if shared.engine.freezes.excuses_check(began) => ProbeOutcome::Unknown,
                        // A replica that is stopped for this could not start again.
                        ProbeOutcome::Failed(_) if matches!(probe, Probe::Command(_)) && process_ids::are_used_up() => {
                            ProbeOutcome::Unknown
                        }
                        outcome => outcome,
                    };
                    shared.emit(DriverEvent::Probed { alloc, token, outcome }).await;
                });
            }
        }
    }

    /// Creates this host's network and fetches the workloads' shipped files. A start repeats a step that has failed.
    pub async fn prepare_starts(&self, workloads: &[Workload]) {
        let engine = &self.shared.engine;
        if let Err(why) = engine.prepare_network().await {
            tracing::debug!(why, "cannot create the network ahead of a takeover");
        }
        for workload in workloads {
            if let Err(failure) = engine.fetch_files(workload).await {
                tracing::debug!(?failure, "cannot fetch shipped files ahead of a takeover");
            }
        }
    }

    /// The lasting faults of this agent, which `dunlin problems` shows.
    #[must_use]
    pub fn faults(&self) -> &Faults {
        &self.shared.engine.faults
    }

    /// The drivers that are currently available.
    #[must_use]
    pub fn kinds(&self) -> Vec<DriverKind> {
        self.shared.kinds()
    }

    /// The address at which containers reach this host. None until an engine has reported it.
    #[must_use]
    pub fn bridge(&self) -> Option<IpAddr> {
        self.shared.engine.bridge()
    }

    /// Removes a volume of the container engine, with its data and with this node's stopped containers that mount it.
    /// Succeeds if the volume does not exist.
    ///
    /// # Errors
    /// The engine's reason for refusing, for example that a container uses the volume.
    pub async fn remove_volume(&self, name: &str) -> Result<(), String> {
        let engine = &self.shared.engine;
        for found in engine.list_stopped_users(name).await {
            if found.expires.is_some() || !self.shared.table.lock().is_active_container(found.alloc) {
                tracing::info!(volume = name, container = found.id, "removes a stopped container with its volume");
                engine.remove(&found.id).await;
            }
        }
        engine.remove_volume(name).await
    }

    /// Checks that the output of an allocation can be read now. [`Self::logs`] cannot report an error.
    ///
    /// # Errors
    /// The allocation is a container, and the engine that has its output does not answer.
    pub fn check_logs(&self, alloc: AllocId) -> Result<(), HostFault> {
        let is_container = self.shared.table.lock().kind(alloc) == Some(DriverKind::Docker);
        if is_container && self.shared.engine.client().is_err() { Err(HostFault::EngineDown) } else { Ok(()) }
    }

    /// Streams the retained output of all runs of an allocation, with standard error interleaved. The channel closes at
    /// the end of the output or, for a follower, when the allocation has ended for good.
    #[must_use]
    pub fn logs(&self, alloc: AllocId, query: LogQuery) -> mpsc::Receiver<Bytes> {
        let (to, from) = mpsc::channel(LOG_QUEUE);
        let engine = Arc::clone(&self.shared.engine);
        let dirs = self.shared.exec.dirs.clone();
        let drivers = Arc::downgrade(&self.shared);
        let mut is_open = self.shared.is_open.subscribe();
        self.shared.runtime.spawn(async move {
            // Before adoption is complete, a container would be mistaken for a process without output.
            if is_open.wait_for(|is_open| *is_open).await.is_err() {
                return;
            }
            let kind = drivers.upgrade().and_then(|shared| shared.table.lock().kind(alloc));
            let sink = logs::Sink::new(query, to);
            let _is_done = match kind {
                Some(DriverKind::Docker) => {
                    let may_run = move || drivers.upgrade().is_some_and(|shared| !shared.table.lock().has_ended(alloc));
                    container::task::send(&engine, alloc, may_run, sink).await
                }
                Some(DriverKind::Exec) | None => logs::send(dirs, alloc, sink).await,
            };
        });
        from
    }
}

/// Adopts existing workloads, then monitors whether the engine is available.
async fn adopt_and_monitor(drivers: Weak<Shared>) {
    let Some(shared) = drivers.upgrade() else { return };
    let exec = Arc::clone(&shared.exec);
    let engine = Arc::clone(&shared.engine);
    let guards = Arc::clone(&shared.guards);
    drop(shared);
    // The address that the caller of `Drivers::start` has seen.
    let mut bridge = engine.bridge();
    let until = tokio::time::Instant::now() + ADOPTION_TIMEOUT.saturating_sub(FIRST_PING_TIMEOUT);
    let (processes, containers) = tokio::join!(find_processes(exec, until), find_containers(&engine, &guards, until));
    let Some(shared) = drivers.upgrade() else { return };
    shared.finish_adoption(processes, containers, until).await;
    drop(shared);
    let mut watchers = tokio::task::JoinSet::new();
    watchers.spawn(container::engine::keep_set_aside_stopped(Arc::clone(&engine)));
    let mut polls = 0_u32;
    loop {
        let Some(shared) = drivers.upgrade() else { return };
        let is_up = engine.client().is_ok();
        let has_bridge_changed = engine.bridge() != bridge;
        bridge = engine.bridge();
        let changed = shared.is_engine_up.swap(is_up, Ordering::Relaxed) != is_up;
        polls = polls.wrapping_add(1);
        if is_up && (changed || polls.is_multiple_of(POLLS_PER_SWEEP)) {
            shared.sweep_containers().await;
            shared.forget_abandoned().await;
        }
        if changed && is_up {
            tracing::info!("the container engine is available");
        } else if changed {
            tracing::warn!("the container engine does not answer: this node takes no containers");
        }
        if changed || has_bridge_changed {
            shared.emit(DriverEvent::Drivers(shared.kinds())).await;
        }
        drop(shared);
        tokio::time::sleep(ENGINE_POLL_INTERVAL).await;
        engine.ping(container::engine::PING_TIMEOUT).await;
    }
}

/// Reports the resource usage of allocations until the drivers are dropped.
async fn measure(drivers: Weak<Shared>) {
    let mut meter = Meter::default();
    loop {
        tokio::time::sleep(USAGE_INTERVAL).await;
        let Some(shared) = drivers.upgrade() else { return };
        for (alloc, used) in shared.measure(&mut meter, |_| true, 4 * USAGE_INTERVAL).await {
            shared.emit(DriverEvent::Used { alloc, used }).await;
        }
    }
}

async fn find_processes(exec: Arc<ProcessDriver>, until: tokio::time::Instant) -> Vec<AdoptedProcess> {
    let scanner = Arc::clone(&exec);
    let found = tokio::task::spawn_blocking(move || scanner.scan()).await.unwrap_or_default();
    let taken = futures_util::stream::iter(found).map(|found| Runner::adopt(Arc::clone(&exec), found, until));
    taken.buffer_unordered(MAX_ADOPTING).collect().await
}

/// Returns a callback that removes a task from the table, unless a command is queued for it.
fn retire(shared: &Arc<Shared>) -> impl Fn(AllocId, &mpsc::UnboundedReceiver<TaskCommand>) -> bool + Send + use<> {
    let shared = Arc::downgrade(shared);
    move |alloc, commands| shared.upgrade().is_none_or(|shared| shared.table.lock().retire(alloc, commands))
}

impl Shared {
    fn kinds(&self) -> Vec<DriverKind> {
        let docker = self.is_engine_up.load(Ordering::Relaxed).then_some(DriverKind::Docker);
        [DriverKind::Exec].into_iter().chain(docker).collect()
    }

    /// Registers all adopted tasks before it opens the table, and reports them to the core before any of them runs.
    async fn finish_adoption(
        self: &Arc<Self>,
        processes: Vec<AdoptedProcess>,
        containers: Vec<container::engine::ContainerInfo>,
        until: tokio::time::Instant,
    ) {
        let mut adopted = Vec::new();
        let mut runners = Vec::new();
        let mut tasks = Vec::new();
        for AdoptedProcess { runner, alloc, attempt, exit } in processes {
            adopted.push(Adopted { alloc, attempt, instance: None, network_address: None, exit });
            runners.push((runner, self.table.lock().register(alloc, DriverKind::Exec)));
        }
        let taken = futures_util::stream::iter(containers).map(|found| self.container(found.alloc).adopt(found, until));
        for (task, found) in taken.buffer_unordered(MAX_ADOPTING).collect::<Vec<_>>().await {
            tasks.push((task, self.table.lock().register(found.alloc, DriverKind::Docker)));
            adopted.push(found);
        }
        let stopped = self.engine.load_stopped().await;
        for StoppedContainer { alloc, .. } in &stopped {
            let mut table = self.table.lock();
            table.mark_kept(*alloc);
            if table.kind(*alloc).is_none() {
                tasks.push((self.container(*alloc), table.register(*alloc, DriverKind::Docker)));
            }
        }
        if !stopped.is_empty() {
            self.emit(DriverEvent::FoundStopped(stopped)).await;
        }
        adopted.sort_by_key(|adopted| adopted.alloc);
        self.emit(DriverEvent::Adopted(adopted)).await;
        for (runner, inbox) in runners {
            self.runtime.spawn(runner.run(inbox, retire(self)));
        }
        for (task, inbox) in tasks {
            self.runtime.spawn(task.run(inbox, retire(self)));
        }
        let new = self.table.lock().open();
        self.is_open.send_replace(true);
        for task in new {
            self.spawn_task(task);
        }
    }

    fn container(&self, alloc: AllocId) -> ContainerTask {
        ContainerTask::new(Arc::clone(&self.engine), Arc::clone(&self.guards), self.events.clone(), alloc)
    }

    async fn emit(&self, event: DriverEvent) {
        // Sending fails only while the agent is shutting down.
        let _ending = self.events.send(event).await;
    }

    fn dispatch(self: &Arc<Self>, alloc: AllocId, command: TaskCommand) {
        let new = self.table.lock().dispatch(alloc, command);
        if let Some(task) = new {
            self.spawn_task(task);
        }
    }

    fn spawn_task(self: &Arc<Self>, NewTask { alloc, kind, inbox }: NewTask) {
        match kind {
            DriverKind::Exec => {
                self.runtime.spawn(Runner::new(Arc::clone(&self.exec), alloc).run(inbox, retire(self)));
            }
            DriverKind::Docker => {
                self.runtime.spawn(self.container(alloc).run(inbox, retire(self)));
            }
        }
    }

    async fn probe(
        &self,
        alloc: AllocId,
        probe: &Probe,
        mut target: probe::Target,
        time_limit: Duration,
    ) -> ProbeOutcome {
        let kind = self.table.lock().kind(alloc);
        if let (Probe::Command(argv), Some(DriverKind::Docker)) = (probe, kind) {
            return match self.engine.check_inside(alloc, argv, time_limit).await {
                Ok(()) => ProbeOutcome::Passed,
                Err(why) if container::exec::lacked_room_to_start(&why) || self.engine.is_gone().await => {
                    ProbeOutcome::Unknown
                }
                Err(why) => ProbeOutcome::Failed(probe::one_line(&why)),
            };
        }

        let was_late = self.late_probes.lock().remove(&alloc);
        let needs_turn = matches!(probe, Probe::Command(_)) && !was_late;
        let tried = tokio::time::timeout(time_limit.saturating_add(PROBE_MARGIN), async {
            let _turn = if needs_turn { Some(self.probes.acquire().await) } else { None };
            if matches!(probe, Probe::Command(_)) {
                let dirs = self.exec.dirs.clone();
                let look = move || {
                    let found = dirs.find(alloc)?;
                    Some((mounts::open_namespace(&dirs.attempt(alloc, found.attempt)), found))
                };
                if let Ok(Some((mounts, found))) = tokio::task::spawn_blocking(look).await {
                    target.mounts = mounts;
                    target.found = Some(found);
                }
            }
            probe::run(probe, &target, time_limit).await
        });
        if let Ok(outcome) = tried.await {
            return outcome;
        }

        // A probe times out by itself. So this one began late and has not had its time, which is not the workload's
        // fault. A failure would restart healthy replicas on an overloaded host.
        let mut late_probes = self.late_probes.lock();
        late_probes.retain(|other| self.table.lock().kind(*other).is_some());
        late_probes.insert(alloc);
        ProbeOutcome::Unknown
    }
}

// The program `tests/keepers` shares a fixture with these tests, which names this package.
#[cfg(test)]
extern crate self as dunlin_drivers;
#[cfg(test)]
mod tests;
