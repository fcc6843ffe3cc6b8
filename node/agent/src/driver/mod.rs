//! The drivers: what really starts and stops allocations on this node, behind the core's contract
//! ([`DriverCommand`] in, [`DriverEvent`] out).
//!
//! [`Drivers`] hands each command to its allocation's own task; no command waits for another allocation's. Processes run
//! under keepers ([`crate::keeper`], [`process`]), containers under an engine. Everything that runs belongs to one node
//! of one cluster and says so (in its specification, its labels, its control group): nothing else is ever touched.
//!
//! Never here: decisions. What to restart, when, with which back-off, and what a failed probe means is the core's.

pub(crate) mod cgroup;
mod container;
mod files;
mod logs;
mod ports;
mod probe;
mod process;
pub(crate) mod quit;
mod session;
mod signal;
mod tasks;
mod usage;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use dunlin_core::contract::{Adopted, DriverCommand, DriverEvent, ProbeOutcome, StartSpec, Trial};
use dunlin_core::lease::terms::LEASE;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{AllocId, DriverKind, Probe, StopPolicy};
use futures_util::StreamExt;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};

use container::adopt::find_containers;
use container::engine::Engine;
pub(crate) use container::engine::LOOKUP;
use container::guard::Guards;
pub use container::network::EngineObstacle;
pub(crate) use container::network::{NetworkLink, remove_docker_networks};
use container::task::Container;
use files::Place;
pub use ports::PublishOn;
pub(crate) use ports::{Publisher, listened_at};
use process::Exec;
use process::runner::{Runner, Taken};
use tasks::{Books, New};
use usage::Meter;

use crate::dns::resolvers::Resolvers;
use crate::host::gpus::Gpu;
use crate::keeper::mounts;

/// Commands that probe at a time; more wait for their turn. The other kinds are but a socket each.
const MAX_PROBES: usize = 64;
/// What a probe may take beyond its own time: to find what it is about, and to kill what takes too long. The core waits
/// half a second longer than that time.
const AROUND_PROBE: Duration = Duration::from_millis(400);
/// What the agent's start waits for an engine: a node that says nothing for longer is held for dead.
const FIRST_LOOK: Duration = Duration::from_secs(1);
/// What earlier agents left is found out for so long, that first look included, whatever keepers, processes and the
/// engine are at. Until the core hears what runs it renews no lease and restarts nothing, so that this is less than a
/// lease lasts.
const ADOPTING: Duration = Duration::from_secs(5);
const _: () = assert!(ADOPTING.as_millis() < LEASE.as_millis() && FIRST_LOOK.as_millis() < ADOPTING.as_millis());
/// How often the engine is looked for.
const LOOK_FOR_ENGINE: Duration = Duration::from_secs(5);
/// How often it is looked at what allocations use.
const MEASURE: Duration = Duration::from_secs(15);
/// At each so manieth look containers that nobody claims are removed (such as could not be when they were forgotten).
const LOOKS_PER_SWEEP: u32 = 12;
/// Allocations that are adopted at a time.
const MAX_ADOPTING: usize = 32;
/// Pieces of a log on their way to a reader that is slow.
const LOG_QUEUE: usize = 16;

/// What the drivers need to know.
#[derive(Clone, Debug)]
pub struct DriversConfig {
    /// Files are kept below `allocs` in this directory.
    pub data_dir: PathBuf,
    /// Whose workloads these are.
    pub cluster: ClusterId,
    /// Whose workloads these are.
    pub node: NodeId,
    /// The program that has the hidden `keep` subcommand: this one (`std::env::current_exe`).
    pub keeper: PathBuf,
    /// The GPUs of this host, by number; none if they were declared instead of found.
    pub gpus: Vec<Gpu>,
    /// What workloads are told to ask for names.
    pub resolvers: Arc<Resolvers>,
    /// Where the agent itself listens; unspecified: everywhere.
    pub bind: IpAddr,
    /// Where containers publish ports that name no address.
    pub publish_on: PublishOn,
}

/// What an allocation's task is told.
#[derive(Debug)]
enum Order {
    Start(Box<StartSpec>),
    Stop(StopPolicy),
    Extend(dunlin_gossip::time::Instant),
    Forget,
}

struct Shared {
    exec: Arc<Exec>,
    engine: Arc<Engine>,
    guards: Arc<Guards>,
    engine_answers: AtomicBool,
    resolvers: Arc<Resolvers>,
    bind: IpAddr,
    books: Mutex<Books>,
    /// Whether the books are open.
    is_open: watch::Sender<bool>,
    probes: Semaphore,
    sessions: Arc<Semaphore>,
    events: mpsc::Sender<DriverEvent>,
    runtime: Handle,
}

/// The drivers of one node. Dropping them ends their tasks and leaves everything running, for the next to adopt.
pub struct Drivers {
    shared: Arc<Shared>,
}

impl fmt::Debug for Drivers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Drivers").field("kinds", &self.kinds()).finish_non_exhaustive()
    }
}

impl Drivers {
    /// Starts them and begins to look for what earlier agents left; `events` gets [`DriverEvent::Adopted`] exactly once,
    /// before anything else.
    ///
    /// # Errors
    /// If the directory for the allocations' files cannot be made.
    pub async fn start(config: DriversConfig, events: mpsc::Sender<DriverEvent>) -> io::Result<Self> {
        Self::start_with_engine(config, container::engine::host_from_environment(), events).await
    }

    /// The same with the container engine at this address (`unix:///path`), whatever `DOCKER_HOST` says.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with_engine(
        config: DriversConfig,
        engine: String,
        events: mpsc::Sender<DriverEvent>,
    ) -> io::Result<Self> {
        let DriversConfig { data_dir, cluster, node, keeper, gpus, resolvers, bind, publish_on } = config;
        let place = Place::new(&data_dir, cluster, node)?;
        let guards = Arc::new(Guards::new(&data_dir, keeper.clone(), engine.clone())?);
        let engine = Engine::new(cluster, node, engine, gpus, Arc::clone(&resolvers), place.clone(), publish_on);
        let engine = Arc::new(engine);
        let exec = Arc::new(Exec::new(place, cluster, node, keeper, Arc::clone(&engine), events.clone()));
        let engine_answers = AtomicBool::new(engine.look(FIRST_LOOK).await);
        let shared = Arc::new(Shared {
            exec,
            engine,
            guards,
            engine_answers,
            resolvers,
            bind,
            books: Mutex::new(Books::new()),
            is_open: watch::Sender::new(false),
            probes: Semaphore::new(MAX_PROBES),
            sessions: Arc::new(Semaphore::new(session::MAX_SESSIONS)),
            events,
            runtime: Handle::current(),
        });
        shared.runtime.spawn(attend(Arc::downgrade(&shared)));
        shared.runtime.spawn(measure(Arc::downgrade(&shared)));
        Ok(Self { shared })
    }

    /// Takes a command; never waits. What it leads to comes as events.
    pub fn command(&self, command: DriverCommand) {
        match command {
            DriverCommand::Start(mut spec) => {
                self.shared.resolvers.tell_process(&mut spec);
                ports::settle(&mut spec, self.shared.bind);
                self.shared.order(spec.alloc, Order::Start(spec));
            }
            DriverCommand::Stop { alloc, stop } => self.shared.order(alloc, Order::Stop(stop)),
            DriverCommand::Fetch { alloc, image, may_pull } => {
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(async move {
                    let outcome = shared.engine.fetch(&image, may_pull).await;
                    shared.tell(DriverEvent::Fetched { alloc, image, outcome }).await;
                });
            }
            DriverCommand::Attach { alloc, attempt, address } => {
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(async move {
                    let outcome = shared.engine.attach(alloc, attempt, address).await;
                    shared.tell(DriverEvent::Attached { alloc, attempt, address, outcome }).await;
                });
            }
            DriverCommand::Extend { alloc, until } => self.shared.order(alloc, Order::Extend(until)),
            DriverCommand::Clear { alloc } => {
                let over = self.shared.books().clear(alloc);
                over.into_iter().for_each(|over| self.shared.order(over, Order::Forget));
            }
            DriverCommand::Forget { alloc } => self.shared.order(alloc, Order::Forget),
            DriverCommand::Probe { alloc, token, trial } => {
                let Trial { probe, ports, address, timeout } = *trial;
                let address = ports::seen_from_here(address, self.shared.bind);
                let target = probe::Target { ports, address, found: None, mounts: None };
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(async move {
                    let outcome = shared.probe(alloc, &probe, target, timeout).await;
                    shared.tell(DriverEvent::Probed { alloc, token, outcome }).await;
                });
            }
        }
    }

    /// The drivers that answer now.
    #[must_use]
    pub fn kinds(&self) -> Vec<DriverKind> {
        self.shared.kinds()
    }

    /// The address by which containers reach this host; none while no engine says.
    #[must_use]
    pub fn bridge(&self) -> Option<IpAddr> {
        self.shared.engine.bridge()
    }

    /// Removes a volume of the container engine with its data. That it is not there is as good.
    ///
    /// # Errors
    /// Why the engine did not do it, such as since a container has it.
    pub async fn remove_volume(&self, name: &str) -> Result<(), String> {
        self.shared.engine.remove_volume(name).await
    }

    /// The output of an allocation, errors in between as they came, over all of its runs as far back as it is kept: all
    /// of it or the last lines. The channel closes at the end; following, when the allocation has ended for good.
    #[must_use]
    pub fn logs(&self, alloc: AllocId, follow: bool, tail: Option<usize>) -> mpsc::Receiver<Bytes> {
        let (to, from) = mpsc::channel(LOG_QUEUE);
        let (engine, place) = (Arc::clone(&self.shared.engine), self.shared.exec.place.clone());
        let (drivers, mut is_open) = (Arc::downgrade(&self.shared), self.shared.is_open.subscribe());
        self.shared.runtime.spawn(async move {
            // Until then a container would be taken for a process that has said nothing.
            if is_open.wait_for(|is_open| *is_open).await.is_err() {
                return;
            }
            let kind = drivers.upgrade().and_then(|shared| shared.books().kind(alloc));
            match kind {
                Some(DriverKind::Docker) => {
                    let goes_on =
                        move || follow && drivers.upgrade().is_some_and(|shared| !shared.books().is_over(alloc));
                    container::task::send(engine, alloc, goes_on, tail, to).await;
                }
                Some(DriverKind::Exec) | None => logs::send(place, alloc, follow, tail, to).await,
            }
        });
        from
    }
}

/// Adopts, then watches whether the engine comes or goes.
async fn attend(drivers: Weak<Shared>) {
    let Some(shared) = drivers.upgrade() else { return };
    let (exec, engine, guards) = (Arc::clone(&shared.exec), Arc::clone(&shared.engine), Arc::clone(&shared.guards));
    drop(shared);
    // As whoever started the drivers saw it.
    let mut bridge = engine.bridge();
    let until = tokio::time::Instant::now() + ADOPTING.saturating_sub(FIRST_LOOK);
    let (processes, containers) = tokio::join!(find_processes(exec, until), find_containers(&engine, &guards, until));
    let Some(shared) = drivers.upgrade() else { return };
    shared.take_over(processes, containers, until).await;
    drop(shared);
    let mut looks = 0_u32;
    loop {
        let Some(shared) = drivers.upgrade() else { return };
        let (answers, is_met) = (engine.client().is_ok(), engine.bridge() != bridge);
        bridge = engine.bridge();
        let changed = shared.engine_answers.swap(answers, Ordering::Relaxed) != answers;
        looks = looks.wrapping_add(1);
        if answers && (changed || looks.is_multiple_of(LOOKS_PER_SWEEP)) {
            shared.remove_unknown().await;
        }
        if changed && answers {
            tracing::info!("the container engine answers");
        } else if changed {
            tracing::warn!("the container engine does not answer: this node takes no containers");
        }
        if changed || is_met {
            shared.tell(DriverEvent::Drivers(shared.kinds())).await;
        }
        drop(shared);
        tokio::time::sleep(LOOK_FOR_ENGINE).await;
        engine.look(container::engine::PING).await;
    }
}

/// Tells what allocations use, as long as the drivers are there.
async fn measure(drivers: Weak<Shared>) {
    let mut meter = Meter::default();
    loop {
        tokio::time::sleep(MEASURE).await;
        let Some(shared) = drivers.upgrade() else { return };
        let known = shared.books().all();
        let of = |kind| known.iter().filter(move |(_, is)| *is == kind).map(|(alloc, _)| *alloc);
        let (place, processes) = (shared.exec.place.clone(), of(DriverKind::Exec).collect());
        let looked = tokio::task::spawn_blocking(move || usage::of_processes(&place, processes)).await;
        let mut seen = looked.unwrap_or_default();
        for alloc in of(DriverKind::Docker) {
            seen.extend(shared.engine.used(alloc).await.map(|used| (alloc, used)));
        }
        let now = Instant::now();
        for (alloc, seen) in seen {
            if let Some(used) = meter.used(alloc, seen, now) {
                shared.tell(DriverEvent::Used { alloc, used }).await;
            }
        }
        meter.keep(&known.into_iter().map(|(alloc, _)| alloc).collect());
    }
}

async fn find_processes(exec: Arc<Exec>, until: tokio::time::Instant) -> Vec<Taken> {
    let scanner = Arc::clone(&exec);
    let found = tokio::task::spawn_blocking(move || scanner.scan()).await.unwrap_or_default();
    let taken = futures_util::stream::iter(found).map(|found| Runner::adopt(Arc::clone(&exec), found, until));
    taken.buffer_unordered(MAX_ADOPTING).collect().await
}

/// Takes a task off the books, unless an order waits for it.
fn retire(shared: &Arc<Shared>) -> impl Fn(AllocId, &mpsc::UnboundedReceiver<Order>) -> bool + Send + use<> {
    let shared = Arc::downgrade(shared);
    move |alloc, orders| shared.upgrade().is_none_or(|shared| shared.books().retire(alloc, orders))
}

impl Shared {
    fn books(&self) -> MutexGuard<'_, Books> {
        // The books are whole between any two statements that hold the lock.
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn kinds(&self) -> Vec<DriverKind> {
        let docker = self.engine_answers.load(Ordering::Relaxed).then_some(DriverKind::Docker);
        [DriverKind::Exec].into_iter().chain(docker).collect()
    }

    /// Every task is on the books before these are opened, and the core hears of it before the task says anything.
    async fn take_over(
        self: &Arc<Self>,
        processes: Vec<Taken>,
        containers: Vec<container::engine::Found>,
        until: tokio::time::Instant,
    ) {
        let mut adopted = Vec::new();
        let mut runners = Vec::new();
        let mut tasks = Vec::new();
        for Taken { runner, alloc, attempt, exit } in processes {
            adopted.push(Adopted { alloc, attempt, instance: None, network_address: None, exit });
            runners.push((runner, self.books().enlist(alloc, DriverKind::Exec)));
        }
        let taken = futures_util::stream::iter(containers).map(|found| self.container(found.alloc).adopt(found, until));
        for (task, found) in taken.buffer_unordered(MAX_ADOPTING).collect::<Vec<_>>().await {
            tasks.push((task, self.books().enlist(found.alloc, DriverKind::Docker)));
            adopted.push(found);
        }
        adopted.sort_by_key(|adopted| adopted.alloc);
        self.tell(DriverEvent::Adopted(adopted)).await;
        for (runner, inbox) in runners {
            self.runtime.spawn(runner.run(inbox, retire(self)));
        }
        for (task, inbox) in tasks {
            self.runtime.spawn(task.run(inbox, retire(self)));
        }
        let new = self.books().open();
        self.is_open.send_replace(true);
        new.into_iter().for_each(|new| self.employ(new));
    }

    /// Containers that could not be seen when the list was told, or not be removed when they were forgotten: nobody
    /// claims them. A container's task is on the books before there is a container, so none is taken for unknown.
    async fn remove_unknown(&self) {
        let found = match self.engine.list(None).await {
            Ok(found) => found,
            Err(failure) => {
                tracing::warn!(?failure, "containers that nobody claims are not told");
                return;
            }
        };
        self.engine.remove_revived(&found).await;
        let removals = futures_util::stream::iter(found).for_each_concurrent(MAX_ADOPTING, async |found| {
            let known = self.books().kind(found.alloc) == Some(DriverKind::Docker);
            if !known && self.engine.stop_and_remove(&found).await {
                tracing::warn!(alloc = %found.alloc, "a container that nobody claims was stopped and removed");
            }
        });
        removals.await;
    }

    fn container(&self, alloc: AllocId) -> Container {
        Container::new(Arc::clone(&self.engine), Arc::clone(&self.guards), self.events.clone(), alloc)
    }

    async fn tell(&self, event: DriverEvent) {
        // Without a listener the agent is ending.
        let _ending = self.events.send(event).await;
    }

    fn order(self: &Arc<Self>, alloc: AllocId, order: Order) {
        let new = self.books().order(alloc, order);
        new.into_iter().for_each(|new| self.employ(new));
    }

    fn employ(self: &Arc<Self>, New { alloc, kind, inbox }: New) {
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
        patience: Duration,
    ) -> ProbeOutcome {
        let kind = self.books().kind(alloc);
        if let (Probe::Command(argv), Some(DriverKind::Docker)) = (probe, kind) {
            let tried = self.engine.check_inside(alloc, argv, patience).await;
            return tried.map_or_else(|why| ProbeOutcome::Failed(probe::one_line(&why)), |()| ProbeOutcome::Passed);
        }
        let tried = tokio::time::timeout(patience.saturating_add(AROUND_PROBE), async {
            let _turn = match probe {
                Probe::Command(_) => Some(self.probes.acquire().await),
                Probe::Http { .. } | Probe::Tcp { .. } => None,
            };
            if matches!(probe, Probe::Command(_)) {
                let place = self.exec.place.clone();
                let look = move || {
                    let found = place.find(alloc)?;
                    Some((mounts::of(&place.attempt(alloc, found.attempt)), found))
                };
                if let Ok(Some((mounts, found))) = tokio::task::spawn_blocking(look).await {
                    (target.mounts, target.found) = (mounts, Some(found));
                }
            }
            probe::run(probe, &target, patience).await
        });
        tried.await.unwrap_or_else(|_| ProbeOutcome::Failed(format!("no answer within {patience:?}")))
    }
}

#[cfg(test)]
mod tests;
