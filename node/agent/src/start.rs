//! Starts an agent from its settings, restarts it when needed, and shuts it down.
//!
//! The order matters: lock the data directory, load the identity, open the disk and persist this boot's generation, and
//! only then open the first socket. The API opens last, so a client that reaches it reaches a running node.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::Node;
use dunlin_core::contract::{CurrentRecord, DriverEvent, NodeConfig, NodeEvent, Outputs};
use dunlin_core::exposure::ExposureTracker;
use dunlin_drivers::resolvers::Resolvers;
use dunlin_drivers::{Drivers, DriversConfig};
use dunlin_gossip::contract::Boot;
use dunlin_gossip::engine::Timing;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::invariant::{self, Violation};
use dunlin_gossip::model::{NodeHeader, NodeName, RosterEntry};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::wire::{Record, RecordId, WireVersion};
use dunlin_host::clock;
use dunlin_transport::{Net, NetConfig};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::api::Api;
use crate::data::copies::Transfers;
use crate::disk::{self, Disk, Loaded};
use crate::dns::{self, NameServer};
use crate::error::AgentError;
use crate::identity::certificates::{self, CertManager};
use crate::identity::duplicate_node::{self, OvertakeHistory, PeerAddresses};
use crate::identity::lock::{DataLock, LockError};
use crate::identity::setup::SetupError;
use crate::identity::setup::{self, Membership};
use crate::identity::standing::Standing;
use crate::identity::{lan, seeds, turned_away};
use crate::network::{self, Network};
use crate::run::call::LoopHandle;
use crate::run::{Agent, CallQueue, End, Parts, Sources, StopSignals, offending_record, read};
use crate::settings::Settings;
use crate::upgrade::Upgrader;
use crate::upgrade::trial::{self, Trial, TrialEnd};
use crate::watchdog::{self, Pulse};
use crate::{addresses, images};

/// Capacity of the queue of network events.
const NET_QUEUE: usize = 4_096;
/// Capacity of the queue of driver events.
const DRIVER_QUEUE: usize = 1_024;
/// How long a shutdown waits for blocking tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// How a boot ended without an error.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Ended {
    /// A signal stopped the agent.
    Stopped,
    /// The cluster had forgotten this node. It boots again at once.
    Restart,
    /// The host's address has changed to this one. The node boots again there.
    Moved(IpAddr),
    /// A new binary runs on trial. If it fails, the node boots again.
    Upgrade(Trial),
    /// Peers know a newer generation of this node. It boots again, unless that keeps happening.
    Overtaken,
    /// The core panicked over a record. The node boots again and skips that record.
    Poisoned {
        /// The record's hash.
        record: u64,
        /// The panic message.
        why: String,
    },
}

/// Maximum number of records that one process skips. A panic that no record causes would otherwise loop forever.
const MAX_LEFT_OUT: usize = 64;

/// Runs an agent until SIGTERM or SIGINT. One thread is enough, because nothing on it blocks or computes for long.
///
/// # Errors
/// [`AgentError`], in one line with the remedy.
pub fn run(settings: Settings) -> Result<(), AgentError> {
    dns::handover::inherit();
    invariant::set_reporter(log_violation);
    let mut lock = Some(DataLock::take(&settings.data_dir)?);
    turned_away::refuse_start(&settings.data_dir)?;
    dunlin_host::open_files::raise();
    if let Err(error) = dunlin_host::pressure::lock_program() {
        tracing::warn!(%error, "cannot lock the program in memory, so a leak can stall this node; raise `ulimit -l`");
    }
    if let Err(error) = dunlin_host::heap::keep_small() {
        tracing::warn!(%error, "cannot start the thread that returns free memory, so the agent may keep more");
    }
    trial::reap_inherited_children();
    let ended = run_boots(&settings, &mut lock);
    if let Err(error) = &ended {
        turned_away::turn_away_if_duplicate(&settings, error);
    }
    if matches!(ended, Err(AgentError::Removed(_) | AgentError::Setup(SetupError::Removed { .. })))
        && let Err(error) = crate::identity::removed::delete_secrets(&settings.data_dir)
    {
        tracing::error!(%error, "this removed node still has secrets of the cluster; run `dunlin uninstall`");
    }
    ended
}

/// Logs a broken invariant. The refused step is tried again and again, so each is logged only once.
fn log_violation(violation: Violation) {
    static LOGGED: Mutex<Vec<Violation>> = Mutex::new(Vec::new());
    let mut logged = LOGGED.lock();
    if !logged.contains(&violation) {
        logged.push(violation);
        tracing::error!("refuses a step; {violation}");
    }
}

/// Runs one boot after another, until a boot stops or fails.
fn run_boots(settings: &Settings, lock: &mut Option<DataLock>) -> Result<(), AgentError> {
    let pulse = Pulse::start(settings.keeper.clone());
    let pulse = pulse.map_err(|source| AgentError::System { what: "a thread", source })?;
    let mut stuck = watchdog::was_stuck();
    let mut left_out = BTreeSet::new();
    let mut overtaken = OvertakeHistory::default();
    let mut peer_addresses = PeerAddresses::default();
    let mut standing = Standing::new(&settings.data_dir);
    let mut moved_to = None;
    loop {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| AgentError::System { what: "a runtime", source })?;
        let past = EarlierBoots { standing: &standing, left_out: &left_out, moved_to: moved_to.take() };
        let ended = runtime.block_on(agent(settings, &pulse, stuck.take(), &past, &mut peer_addresses));
        standing.end_boot();
        // Tasks that are blocked on a file, a DNS lookup or a child process must not delay a restart or an exit.
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        match ended? {
            Ended::Stopped => return Ok(()),
            Ended::Restart => {}
            Ended::Moved(address) => {
                moved_to = Some(address);
                // A machine that is cloned with its memory has its original's uptime, and differs only by this move.
                standing = Standing::new(&settings.data_dir);
            }
            Ended::Upgrade(trial) => {
                *lock = None;
                match trial.run() {
                    TrialEnd::Stopped => return Ok(()),
                    TrialEnd::Failed => *lock = Some(trial::relock(&settings.data_dir)?),
                }
                turned_away::refuse_start(&settings.data_dir)?;
            }
            Ended::Overtaken => {
                if overtaken.record(clock::now(), standing.tolerance()) {
                    return Err(AgentError::Overtaken { data: settings.data_dir.clone() });
                }
            }
            Ended::Poisoned { record, why } => {
                let is_new = left_out.insert(record);
                if !is_new || left_out.len() > MAX_LEFT_OUT {
                    return Err(AgentError::Panicked { why });
                }
                tracing::error!("the agent panicked over a record ({why}); it restarts and skips that record");
            }
        }
    }
}

/// The facts that a boot needs about earlier boots of the same process.
struct EarlierBoots<'a> {
    /// This agent's claim to be the node, against a duplicate.
    standing: &'a Standing,
    /// Records at which the core panicked.
    left_out: &'a BTreeSet<u64>,
    /// The host's new address, if it changed during the previous boot.
    moved_to: Option<IpAddr>,
}

/// A started agent and its inputs.
struct Started {
    agent: Agent,
    sources: Sources,
    api: Api,
    handle: LoopHandle,
    resolvers: Arc<Resolvers>,
    cluster: ClusterId,
    at: SocketAddr,
    /// The addresses of this node in earlier boots.
    elsewhere: Vec<SocketAddr>,
    /// Entries of the state file that could not be read.
    skipped: Vec<String>,
}

async fn agent(
    settings: &Settings,
    pulse: &Arc<Pulse>,
    stuck: Option<String>,
    past: &EarlierBoots<'_>,
    peer_addresses: &mut PeerAddresses,
) -> Result<Ended, AgentError> {
    let mut signals =
        StopSignals::listen().map_err(|source| AgentError::System { what: "a signal handler", source })?;
    // A start that stalls must not leave inherited sockets unread. And the unit's `ExecStartPost` may have emptied
    // systemd's store only after a quick start had filled it.
    tokio::spawn(async {
        tokio::time::sleep(dns::HOLD).await;
        dns::handover::keep_only_served();
    });
    let begun = tokio::select! {
        begun = begin(settings, pulse, past) => begun?,
        name = signals.wait() => {
            tracing::info!("{name}: the agent stops during startup");
            return Ok(Ended::Stopped);
        }
    };
    let Started { mut agent, mut sources, api, handle, resolvers, cluster, at, elsewhere, skipped } = match begun {
        Ok(up) => up,
        Err(ended) => return Ok(ended),
    };
    // Restore the peers' last known addresses. The dials so far may have gone to stale addresses.
    for peer in peer_addresses.missing_in(agent.node.gossip().state()) {
        agent.net.update_peer(&peer);
    }
    log_startup_events(&mut agent, stuck, skipped);
    // The core needs the host's routes before it hears what the drivers have adopted.
    if let Ok(routes) = sources.network.try_recv() {
        agent.on_network(routes);
    }
    let upgrader = Arc::clone(&agent.upgrader);
    let api = api.serve(Arc::clone(&agent.drivers), Arc::clone(&agent.images), Arc::clone(&upgrader));
    tracing::info!(node = %agent.me, name = %read::name(&agent.node, agent.me), %cluster, %at, "the node is up");

    let prober = tokio::spawn(dns::probe::probe(handle.clone(), resolvers, cluster.to_string()));
    let sweeper = tokio::spawn(crate::data::work_dirs::sweep(handle.clone(), Arc::clone(&agent.drivers)));
    let releases =
        tokio::spawn(images::maintain(handle.clone(), Arc::clone(&agent.images), Arc::clone(&agent.drivers)));
    let sockets = tokio::spawn(crate::docker::serve(&agent, handle.clone(), settings));
    let https = tokio::spawn(crate::http::maintain(&agent, handle.clone()));
    let copies = tokio::spawn(agent.copier().maintain());
    let backups = tokio::spawn(agent.backups().maintain());
    let originals = tokio::spawn(crate::data::originals::maintain(&agent));
    let usage = tokio::spawn(crate::usage::measure(&agent, settings.data_dir.clone()));
    let faults = tokio::spawn(crate::faults::publish(&agent));
    let exposure = tokio::spawn(crate::exposure::learn(&agent, at.ip()));
    let public_checks = tokio::spawn(crate::public_zone::run_checks(&agent, at.ip()));
    let beacons = tokio::spawn(lan::announce(at.ip(), handle.clone(), agent.net.clone()));
    let engine_watch = tokio::spawn(agent.network.watch_engine(Arc::clone(&agent.drivers), at.ip()));
    let wait = seeds::first_wait(agent.node.gossip(), &agent.net);
    let search =
        seeds::search(settings.join.clone(), agent.me, at.ip(), wait, handle, agent.net.clone(), seeds::resolve);
    let seeds = tokio::spawn(search);
    tokio::spawn(past.standing.record_machine(settings.data_dir.clone(), at.ip()));
    let moves = addresses::watch(settings, Arc::clone(&agent.drivers), agent.net.local_addr(), at.ip());
    let (end, next) = tokio::select! {
        end = agent.run(&mut sources, &mut signals) => (end, None),
        address = moves => (End::Stopped, Some(Ended::Moved(address))),
        trial = upgrader.next_trial() => (End::Stopped, Some(Ended::Upgrade(trial))),
    };
    let end = match (end, &next) {
        (End::Stopped, None | Some(Ended::Upgrade(_))) => agent.depart(&mut sources, &mut signals).await,
        (end, _) => end,
    };
    agent.end_feeds();
    let next = next.filter(|_| !agent.is_signalled);
    if let End::DiskIsOld(_) = end {
        peer_addresses.update(agent.node.gossip().state());
    }
    for task in [seeds, beacons, engine_watch, prober, sweeper, releases, sockets, https, copies, backups, usage] {
        task.abort();
    }
    [faults, exposure, public_checks, originals].iter().for_each(tokio::task::JoinHandle::abort);
    api.stop();
    let ended = close(agent, end, settings, cluster, &elsewhere, past.standing).await?;
    // A signal that arrived during the shutdown is not sent again, so it must prevent a restart.
    let Some(name) = signals.pending() else { return Ok(next.unwrap_or(ended)) };
    tracing::info!("{name}: the agent stops; its workloads keep running");
    Ok(Ended::Stopped)
}

/// Builds everything that the loop needs, or returns how the boot ended early. May be cancelled at any point, just as a
/// crash may happen at any point.
async fn begin(
    settings: &Settings,
    pulse: &Arc<Pulse>,
    past: &EarlierBoots<'_>,
) -> Result<Result<Started, Ended>, AgentError> {
    let membership = certificates::renew_if_due(setup::load_or_join(settings).await?, settings)?;
    let cluster = membership.credentials.cluster;
    let seed = seed().map_err(|source| AgentError::System { what: "randomness", source })?;
    let chance = seed.split("generation").rng().next_u64();
    let (disk, loaded) = Disk::open(&settings.data_dir, cluster, clock::wall(), chance)?;

    let (net_events, net_queue) = mpsc::channel(NET_QUEUE);
    let config = NetConfig {
        bind: settings.bind,
        keys: membership.keys.clone(),
        credentials: membership.credentials.clone(),
        generation: loaded.generation,
        since: past.standing.first_link(),
    };
    let net = Net::start(config, net_events).await?;
    let me = membership.keys.id();
    let at = addresses::reached_at(settings, &net, past.moved_to.or_else(|| own_address(&loaded.records, me))).await?;
    // Check for a duplicate before sending anything: peers that learn of a newer generation would make the other agent
    // consider its disk stale. Check before adopting workloads too: the running keepers belong to the other data
    // directory, so here they would appear to be gone.
    let elsewhere = duplicate_node::check_at_boot(settings, &net, &loaded.records, me, at, past.standing).await?;
    let pool = own_header(&loaded.records, me).and_then(|header| find_pool_address(settings, &header));

    let (driver_events, driver_queue) = mpsc::channel(DRIVER_QUEUE);
    let resolvers = Arc::new(Resolvers::with_unknown_network(&settings.domain));
    let (names, drivers) =
        start_dns_and_drivers(settings, &membership, seed, &resolvers, at.ip(), pool, driver_events).await?;
    drivers.faults().resume(own_header(&loaded.records, me).map(|header| header.agent_faults).unwrap_or_default());

    let (handle, agent_handle, calls) = CallQueue::new();
    let images = images::ImageStore::open(settings, me, net.clone(), handle.clone());
    drivers.set_image_store(images.clone());
    drivers.set_log_options(network::dockerd::read_log_options);
    let api = Api::open(settings, me, net.clone(), handle.clone(), agent_handle.clone(), at)?;
    let (network, network_reports) =
        Network::start(settings, me, membership.credentials.cluster, at.ip(), &drivers).await?;
    if network.header().is_none() {
        resolvers.set_no_network();
    }
    let (certs, handed) = CertManager::new(membership.keys.clone(), settings, net.clone());
    let sources = Sources {
        net: net_queue,
        drivers: driver_queue,
        network: network_reports,
        calls,
        disk: disk.progress(),
        handed,
        certs_at: tokio::time::Instant::now(),
    };
    let skipped = loaded.skipped.clone();
    let guard = PanicGuard { skip: past.left_out.clone(), at_hand: CurrentRecord::default() };
    let header = first_header(settings, &membership, &drivers, &network, &loaded.records, at);
    let made = catch_unwind(AssertUnwindSafe(|| core(settings, &membership, header, loaded, seed, &guard)));
    let (node, first) = match made {
        Ok(made) => made,
        // A record on the disk caused the panic. Nothing has been sent or claimed yet.
        Err(panic) => {
            net.close().await;
            names.stop().await;
            network.stop().await;
            let (record, why) = offending_record(&guard.at_hand, panic);
            return Ok(Err(Ended::Poisoned { record, why }));
        }
    };
    let pulse = Arc::clone(pulse);
    let at_hand = guard.at_hand;
    let upgrader = Upgrader::new(settings, me, net.clone(), handle.clone());
    let transfers = Transfers::new(&settings.data_dir, node.gossip().generation());
    let agent = Agent::new(
        Parts {
            me,
            certs,
            net,
            disk,
            drivers,
            images,
            names,
            network,
            pulse,
            at_hand,
            own_handle: agent_handle,
            transfers,
        },
        upgrader,
        node,
        first,
    );
    Ok(Ok(Started { agent, sources, api, handle, resolvers, cluster, at, elsewhere, skipped }))
}

/// The pool address in the previous agent's header, if the host still has it and stays in the service network.
fn find_pool_address(settings: &Settings, header: &NodeHeader) -> Option<IpAddr> {
    let address = dunlin_network::gateway(header.network.as_ref()?.subnets.first()?.subnet).into();
    (settings.network.mode != network::NetworkMode::Off && dunlin_host::has_address(address)).then_some(address)
}

/// Starts the DNS server and the drivers. The drivers know the DNS settings before the first workload starts.
async fn start_dns_and_drivers(
    settings: &Settings,
    membership: &Membership,
    seed: Seed,
    resolvers: &Arc<Resolvers>,
    own: IpAddr,
    pool: Option<IpAddr>,
    events: mpsc::Sender<DriverEvent>,
) -> Result<(NameServer, Drivers), AgentError> {
    let cluster = membership.credentials.cluster;
    let me = membership.keys.id();
    let shared = Arc::clone(resolvers);
    let mut names = NameServer::start(settings, cluster, me, seed.split("names"), shared, pool)?;
    names.serve_processes(me, &settings.keeper).await;
    let drivers = Drivers::start(drivers_config(settings, membership, Arc::clone(resolvers)), events).await;
    let drivers = drivers.map_err(|source| {
        // An agent that ran as another user, such as root, may have left directories that this one cannot access.
        let mut kept = ["allocs", "guards"].into_iter().map(|name| settings.data_dir.join(name));
        let closed = kept.find(|dir| std::fs::read_dir(dir).is_err());
        LockError::Io { data: closed.unwrap_or_else(|| settings.data_dir.clone()), source }
    })?;
    names.serve_containers(drivers.bridge());
    for own in [Some(own), settings.second_address].into_iter().flatten() {
        names.serve_others(settings, own);
    }
    Ok((names, drivers))
}

/// Releases the agent's resources, and returns how the boot ended.
async fn close(
    agent: Agent,
    end: End,
    settings: &Settings,
    cluster: ClusterId,
    elsewhere: &[SocketAddr],
    standing: &Standing,
) -> Result<Ended, AgentError> {
    let duplicate_check = match &end {
        End::DiskIsOld(_) => {
            duplicate_node::check(settings, &agent.net, elsewhere, standing.phase_when_overtaken()).await
        }
        End::Stopped | End::Fatal(_) | End::Outlasted(_) | End::Poisoned { .. } => Ok(false),
    };
    agent.net.close().await;
    agent.drivers.wait_for_sessions().await;
    agent.network.stop().await;
    agent.names.stop().await;
    let is_removed = matches!(end, End::Fatal(_)) && agent.node.is_removed();
    if is_removed {
        network::remove_for_good(&settings.data_dir).await;
    }
    drop(agent.disk);
    let has_outlasted = duplicate_check?;
    match end {
        End::Stopped => Ok(Ended::Stopped),
        End::Outlasted(at) => Err(duplicate_node::record_duplicate(settings, at)),
        End::Fatal(text) if is_removed => Err(AgentError::Removed(text)),
        End::Fatal(text) => Err(AgentError::Fatal(text)),
        End::DiskIsOld(newest) => {
            tracing::warn!("this node's disk is stale: peers know a newer state of it; restarting");
            disk::raise(&settings.data_dir, cluster, newest)?;
            // A duplicate that has exited cannot overtake this node again.
            let is_overtaken = newest > agent.node.gossip().generation() && !has_outlasted;
            Ok(if is_overtaken { Ended::Overtaken } else { Ended::Restart })
        }
        End::Poisoned { record, why } => Ok(Ended::Poisoned { record, why }),
    }
}

/// Tracks the records over which the core panics, and which of them to skip.
struct PanicGuard {
    skip: BTreeSet<u64>,
    at_hand: CurrentRecord,
}

fn drivers_config(settings: &Settings, membership: &Membership, resolvers: Arc<Resolvers>) -> DriversConfig {
    DriversConfig {
        data_dir: settings.data_dir.clone(),
        cluster: membership.credentials.cluster,
        node: membership.keys.id(),
        keeper: settings.keeper.clone(),
        gpus: settings.gpus.clone(),
        resolvers,
        bind: settings.bind.ip(),
        publish_on: settings.publish_on,
    }
}

/// Logs the events of this start: a watchdog restart, and unreadable entries of the state file.
fn log_startup_events(agent: &mut Agent, stuck: Option<String>, skipped: Vec<String>) {
    if let Some(why) = stuck {
        agent.log_event(NodeEvent::WasStuck { report: why });
    }
    for entry in skipped {
        agent.log_event(NodeEvent::EntrySkipped { entry });
    }
}

/// The header with which this node starts. `records` are those on its disk.
fn first_header(
    settings: &Settings,
    membership: &Membership,
    drivers: &Drivers,
    network: &Network,
    records: &[Record],
    at: SocketAddr,
) -> NodeHeader {
    let me = membership.keys.id();
    let name = settings.name.clone().or_else(|| own_name(records, me)).unwrap_or_else(dunlin_host::name);
    NodeHeader {
        addresses: addresses::list_own(settings, at),
        service_address: at.ip(),
        labels: settings.labels.clone().into(),
        allocatable: settings.allocatable,
        drivers: drivers.kinds(),
        platform: dunlin_host::platform(),
        version: env!("CARGO_PKG_VERSION").into(),
        certificate: membership.credentials.info(),
        supply: settings.supply.clone(),
        second_address: settings.second_address,
        host_addresses: addresses::for_header(settings, at.ip()),
        network: network.header(),
        ingress: network.ingress(),
        // The neighbours must not open these ports until the firewall has been read again.
        filtered_ports: own_header(records, me).map(|header| header.filtered_ports).unwrap_or_default(),
        floating: network.held_addresses(),
        agent_faults: drivers.faults().list_lasting(),
        exposure: ExposureTracker::restore(own_header(records, me).as_ref(), at.ip()),
        public_addresses: crate::public_zone::visits::restore(own_header(records, me).as_ref(), at.ip()),
        ..NodeHeader::of_agent(name)
    }
}

fn core(
    settings: &Settings,
    membership: &Membership,
    header: NodeHeader,
    loaded: Loaded,
    seed: Seed,
    guard: &PanicGuard,
) -> (Node, Outputs) {
    let config = NodeConfig {
        me: membership.keys.id(),
        cluster: membership.credentials.cluster,
        header,
        wire: WireVersion::CURRENT,
        timing: Timing::default(),
        port_range: settings.ports.clone(),
        rebalance: settings.rebalance,
        crashed: loaded.crashed,
        horizon: loaded.previous.and_then(|boot| crate::data::horizon::read(&settings.data_dir, boot)),
        skip: guard.skip.clone(),
        damaged: loaded.damaged,
        at_hand: guard.at_hand.clone(),
    };
    let boot = Boot {
        base: None,
        records: loaded.records,
        first: loaded.previous.is_none(),
        generation: loaded.generation,
        alive: Vec::new(),
    };
    let mut out = Outputs::default();
    let node = Node::new(config, boot, seed, clock::now(), clock::wall(), &mut out);
    (node, out)
}

/// The name under which this node last ran, or else was admitted.
fn own_name(records: &[Record], me: NodeId) -> Option<NodeName> {
    own_header(records, me).map(|h| h.name).or_else(|| own_entry(records, me).map(|e| e.name))
}

/// The address at which this node last ran, or else was admitted.
fn own_address(records: &[Record], me: NodeId) -> Option<IpAddr> {
    let addresses = own_header(records, me).map(|h| h.addresses);
    let addresses = addresses.or_else(|| own_entry(records, me).map(|e| e.addresses));
    addresses?.first().map(SocketAddr::ip)
}

fn own_header(records: &[Record], me: NodeId) -> Option<NodeHeader> {
    newest(records, &RecordId::header(me))?.read_as()
}

fn own_entry(records: &[Record], me: NodeId) -> Option<RosterEntry> {
    newest(records, &RecordId::roster(me))?.read_as()
}

fn newest<'a>(records: &'a [Record], id: &RecordId) -> Option<&'a Record> {
    records.iter().filter(|record| record.id() == id).max_by_key(|record| record.hlc())
}

/// Reads the random seed of this boot from the operating system.
fn seed() -> std::io::Result<Seed> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(Seed(u64::from_be_bytes(bytes)))
}
