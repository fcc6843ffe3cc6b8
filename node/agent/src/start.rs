//! From settings to a running agent, and back to nothing.
//!
//! Order matters: the directory's lock, then who we are, then the disk with this boot's generation durable, and only then
//! the first socket. The API opens last, so that whoever reaches it reaches a node.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_core::Node;
use dunlin_core::contract::{AtHand, DriverEvent, NodeConfig, NodeEvent, Outputs};
use dunlin_gossip::contract::Boot;
use dunlin_gossip::engine::Timing;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{NodeHeader, NodeName, RosterEntry};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::wire::{Record, RecordId, WireVersion};
use dunlin_net::{Asking, Net, NetConfig};
use tokio::sync::mpsc;

use crate::api::Api;
use crate::api::call::Door;
use crate::api::read;
use crate::disk::{self, Disk, Loaded};
use crate::dns::Names;
use crate::dns::resolvers::{self, Resolvers};
use crate::driver::{Drivers, DriversConfig};
use crate::error::AgentError;
use crate::host::addresses;
use crate::host::clock;
use crate::identity::certificates::{self, Custody};
use crate::identity::duplicate_node::{self, Overtaken, Whereabouts};
use crate::identity::lock::{DataLock, LockError};
use crate::identity::seeds;
use crate::identity::setup::{self, Membership};
use crate::network::{self, Network};
use crate::run::{Agent, Asked, End, Parts, Sources, poison};
use crate::settings::Settings;
use crate::watchdog::{self, Pulse};
use crate::{host, images};

/// Events of the network that wait for the loop.
const NET_QUEUE: usize = 4_096;
/// Events of drivers that wait for the loop.
const DRIVER_QUEUE: usize = 1_024;
/// For blocking work that is still under way at the end.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// How an agent ended well.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Ended {
    /// It was asked to.
    Stopped,
    /// The flock had forgotten it: once more from the beginning, now.
    StartAnew,
    /// Its host has this address instead of the old one: it boots again there.
    Moved(IpAddr),
    /// Peers know a newer boot of it: the same, unless that goes on.
    Overtaken,
    /// It panicked over a record: the same, without that record's meaning.
    Poisoned {
        /// Its hash.
        record: u64,
        /// What the panic said.
        why: String,
    },
}

impl Ended {
    fn poisoned((record, why): (u64, String)) -> Self {
        Self::Poisoned { record, why }
    }
}

/// Records that one process leaves out at most: a fault that is none of a record's would otherwise go on for ever.
const MAX_LEFT_OUT: usize = 64;

/// Runs an agent until SIGTERM or SIGINT. One thread suffices: nothing on it ever waits or computes for long.
///
/// # Errors
/// [`AgentError`], in one line with the remedy.
pub fn run(settings: Settings) -> Result<(), AgentError> {
    let _lock = DataLock::take(&settings.data_dir)?;
    host::open_files::raise();
    let ended = boots(&settings);
    if let Err(error) = &ended
        && let Some(twin) = duplicate_node::met(error)
    {
        // Not only at the end: workloads may take long for theirs.
        tracing::error!("{error}");
        duplicate_node::end_workloads(&settings, twin);
    }
    ended
}

/// One boot after the other, until one ends for good.
fn boots(settings: &Settings) -> Result<(), AgentError> {
    let pulse = Pulse::watched(settings.keeper.clone());
    let pulse = pulse.map_err(|source| AgentError::System { what: "a thread", source })?;
    let mut stuck = watchdog::was_stuck();
    let mut left_out = BTreeSet::new();
    let mut overtaken = Overtaken::new(clock::now());
    let mut whereabouts = Whereabouts::default();
    let (since, mut asking, mut moved_to) = (Instant::now(), Asking::Starts, None);
    loop {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| AgentError::System { what: "a runtime", source })?;
        let past = Past { since, asking, left_out: &left_out, moved_to: moved_to.take() };
        let ended = runtime.block_on(agent(settings, &pulse, stuck.take(), &past, &mut whereabouts));
        asking = Asking::Runs;
        // Whatever still hangs on a file, a name or a child must not hold the agent up, least of all one that failed.
        runtime.shutdown_timeout(LAST_WORDS);
        match ended? {
            Ended::Stopped => return Ok(()),
            Ended::StartAnew => {}
            Ended::Moved(address) => moved_to = Some(address),
            Ended::Overtaken => {
                if overtaken.again(clock::now()) {
                    return Err(AgentError::Overtaken { data: settings.data_dir.clone() });
                }
            }
            Ended::Poisoned { record, why } => {
                let is_new = left_out.insert(record);
                if !is_new || left_out.len() > MAX_LEFT_OUT {
                    return Err(AgentError::Panicked { why });
                }
                tracing::error!("the agent panicked over a record ({why}); it begins anew and leaves its meaning out");
            }
        }
    }
}

/// What a boot has to know of those before it in the same process.
struct Past<'a> {
    /// When the process began.
    since: Instant,
    /// The first boot came later than any other agent that it finds.
    asking: Asking,
    /// Records at which the core panicked.
    left_out: &'a BTreeSet<u64>,
    /// The address that the host got while the boot before ran.
    moved_to: Option<IpAddr>,
}

/// An agent that is up, and what it listens to.
struct Up {
    agent: Agent,
    sources: Sources,
    api: Api,
    door: Door,
    resolvers: Arc<Resolvers>,
    cluster: ClusterId,
    at: SocketAddr,
    /// Where this node was in earlier boots.
    elsewhere: Vec<SocketAddr>,
    /// Entries of the state file that could not be read.
    skipped: Vec<String>,
}

async fn agent(
    settings: &Settings,
    pulse: &Arc<Pulse>,
    stuck: Option<String>,
    past: &Past<'_>,
    whereabouts: &mut Whereabouts,
) -> Result<Ended, AgentError> {
    let mut asked = Asked::listen().map_err(|source| AgentError::System { what: "a signal handler", source })?;
    let begun = tokio::select! {
        begun = begin(settings, pulse, past) => begun?,
        name = asked.heard() => {
            tracing::info!("{name}: the agent stops; it was not up yet");
            return Ok(Ended::Stopped);
        }
    };
    let Up { mut agent, mut sources, api, door, resolvers, cluster, at, elsewhere, skipped } = match begun {
        Ok(up) => up,
        Err(ended) => return Ok(ended),
    };
    // Nothing was sent yet but first words to where peers may be no more.
    whereabouts.missing_in(agent.node.gossip().state()).iter().for_each(|peer| agent.net.peer(peer));
    first_words(&mut agent, stuck, skipped);
    // The core needs the host's routes before it hears what the drivers have adopted.
    if let Ok(routes) = sources.network.try_recv() {
        agent.on_network(routes);
    }
    let api = api.serve(Arc::clone(&agent.drivers));
    tracing::info!(node = %agent.me, name = %read::name(&agent.node, agent.me), %cluster, %at, "the node is up");

    let lookout = tokio::spawn(resolvers::look(door.clone(), resolvers, cluster.to_string()));
    let sweeper = tokio::spawn(crate::storage::work_dirs::sweep(door.clone(), Arc::clone(&agent.drivers)));
    let releases = tokio::spawn(images::maintain(door.clone(), Arc::clone(&agent.drivers)));
    let seeds = tokio::spawn(seeds::tend(settings.join.clone(), agent.me, door, agent.net.clone(), seeds::resolve));
    let moves = addresses::watch(settings, Arc::clone(&agent.drivers), agent.net.local_addr(), at.ip());
    let (end, moved) = tokio::select! {
        end = agent.run(&mut sources, &mut asked) => (end, None),
        address = moves => (End::Stopped, Some(Ended::Moved(address))),
    };
    if let End::DiskIsOld(_) = end {
        whereabouts.keep(agent.node.gossip().state());
    }
    [seeds, lookout, sweeper, releases].iter().for_each(|task| task.abort());
    api.stop();
    let ended = close(agent, end, settings, cluster, &elsewhere).await?;
    // Whoever asked meanwhile does not ask again, and the agent may be about to begin anew.
    let Some(name) = asked.heard_meanwhile() else { return Ok(moved.unwrap_or(ended)) };
    tracing::info!("{name}: the agent stops; what it started runs on");
    Ok(Ended::Stopped)
}

/// Everything up to the loop, or how it ended before. May be dropped at any time, as a crash may come at any time.
async fn begin(settings: &Settings, pulse: &Arc<Pulse>, past: &Past<'_>) -> Result<Result<Up, Ended>, AgentError> {
    let membership = certificates::freshen(setup::member(settings).await?, settings)?;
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
        since: past.since,
    };
    let net = Net::start(config, net_events).await?;
    let me = membership.keys.id();
    let at = addresses::reached_at(settings, &net, past.moved_to.or_else(|| own_address(&loaded.records, me))).await?;
    // Before anything is sent: peers who hear of a newer boot would make the other agent believe that its disk is old. And before
    // anybody looks at workloads: the keepers of those that run belong to the other directory, so that here they seem to be gone.
    let (entry, header) = (own_entry(&loaded.records, me), own_header(&loaded.records, me));
    let elsewhere = duplicate_node::own_addresses(settings, &net, entry, header, at);
    duplicate_node::refuse(settings, &net, &elsewhere, past.asking).await?;

    let (driver_events, driver_queue) = mpsc::channel(DRIVER_QUEUE);
    let resolvers = Arc::new(Resolvers::new(&settings.domain));
    let (names, drivers) = workloads(settings, &membership, seed, &resolvers, at.ip(), driver_events).await?;

    let (door, calls) = Door::new();
    drivers.set_image_store(images::ImageStore::open(&settings.data_dir, me, net.clone(), door.clone()));
    let api = Api::open(settings, me, net.clone(), door.clone(), at)?;
    let (network, network_reports) = Network::start(settings, me, at.ip(), &drivers).await?;
    let (custody, handed) = Custody::new(membership.keys.clone(), settings, net.clone());
    let sources = Sources {
        net: net_queue,
        drivers: driver_queue,
        network: network_reports,
        calls,
        disk: disk.progress(),
        handed,
        custody_at: tokio::time::Instant::now(),
    };
    let skipped = loaded.skipped.clone();
    let guard = Guard { skip: past.left_out.clone(), at_hand: AtHand::default() };
    let shell = (&drivers, &network);
    let made = catch_unwind(AssertUnwindSafe(|| core(settings, &membership, shell, loaded, at, seed, &guard)));
    let (node, first) = match made {
        Ok(made) => made,
        // Already what the disk holds: nothing was sent and nothing claimed yet.
        Err(panic) => {
            net.close().await;
            names.stop().await;
            network.stop().await;
            return Ok(Err(Ended::poisoned(poison(&guard.at_hand, panic))));
        }
    };
    let (pulse, at_hand) = (Arc::clone(pulse), guard.at_hand);
    let agent = Agent::new(Parts { me, custody, net, disk, drivers, names, network, pulse, at_hand }, node, first);
    Ok(Ok(Up { agent, sources, api, door, resolvers, cluster, at, elsewhere, skipped }))
}

/// What runs workloads, and what names them: they are told of names before the first of them starts.
async fn workloads(
    settings: &Settings,
    membership: &Membership,
    seed: Seed,
    resolvers: &Arc<Resolvers>,
    own: IpAddr,
    events: mpsc::Sender<DriverEvent>,
) -> Result<(Names, Drivers), AgentError> {
    let (cluster, me, told) = (membership.credentials.cluster, membership.keys.id(), Arc::clone(resolvers));
    let mut names = Names::start(settings, cluster, me, seed.split("names"), told)?;
    names.serve_processes(me, &settings.keeper).await;
    let drivers = Drivers::start(drivers_config(settings, membership, Arc::clone(resolvers)), events).await;
    let drivers = drivers.map_err(|source| {
        // An agent that ran as another user, once as root say, left directories to which this one has no access.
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

/// Gives back what an agent held, and says how it ended.
async fn close(
    agent: Agent,
    end: End,
    settings: &Settings,
    cluster: ClusterId,
    elsewhere: &[SocketAddr],
) -> Result<Ended, AgentError> {
    let clone = match &end {
        End::DiskIsOld(_) => duplicate_node::refuse(settings, &agent.net, elsewhere, Asking::Runs).await,
        End::Stopped | End::Fatal(_) | End::Outlasted(_) | End::Poisoned { .. } => Ok(false),
    };
    agent.net.close().await;
    agent.drivers.hang_up().await;
    agent.names.stop().await;
    agent.network.stop().await;
    if matches!(end, End::Fatal(_)) && agent.node.is_removed() {
        network::remove_for_good(&settings.data_dir).await;
    }
    drop(agent.disk);
    let has_outlasted = clone?;
    match end {
        End::Stopped => Ok(Ended::Stopped),
        End::Outlasted(at) => Err(duplicate_node::found(settings, at)),
        End::Fatal(text) => Err(AgentError::Fatal(text)),
        End::DiskIsOld(newest) => {
            tracing::warn!("this node's disk is older than what its peers know of it; starting anew");
            disk::raise(&settings.data_dir, cluster, newest)?;
            // Whoever has ended overtakes nobody any more.
            let is_overtaken = newest > agent.node.gossip().generation() && !has_outlasted;
            Ok(if is_overtaken { Ended::Overtaken } else { Ended::StartAnew })
        }
        End::Poisoned { record, why } => Ok(Ended::Poisoned { record, why }),
    }
}

/// What protects the core from records over which it panics.
struct Guard {
    skip: BTreeSet<u64>,
    at_hand: AtHand,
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

/// What an operator should know of how this agent came to be.
fn first_words(agent: &mut Agent, stuck: Option<String>, skipped: Vec<String>) {
    if let Some(why) = stuck {
        agent.tell(NodeEvent::WasStuck { report: why });
    }
    for entry in skipped {
        agent.tell(NodeEvent::EntrySkipped { entry });
    }
}

fn core(
    settings: &Settings,
    membership: &Membership,
    (drivers, network): (&Drivers, &Network),
    loaded: Loaded,
    at: SocketAddr,
    seed: Seed,
    guard: &Guard,
) -> (Node, Outputs) {
    let me = membership.keys.id();
    let name = settings.name.clone().or_else(|| own_name(&loaded.records, me)).unwrap_or_else(host::name);
    let header = NodeHeader {
        addresses: vec![at],
        service_address: at.ip(),
        labels: settings.labels.clone().into(),
        allocatable: settings.allocatable,
        drivers: drivers.kinds(),
        platform: host::platform(),
        version: env!("CARGO_PKG_VERSION").into(),
        certificate: membership.credentials.info(),
        supply: settings.supply.clone(),
        second_address: settings.second_address,
        host_addresses: addresses::for_header(settings, at.ip()),
        network: network.header(),
        ..NodeHeader::named(name)
    };
    let config = NodeConfig {
        me,
        cluster: membership.credentials.cluster,
        header,
        wire: WireVersion::CURRENT,
        timing: Timing::default(),
        port_range: settings.ports.clone(),
        rebalance: settings.rebalance,
        crashed: loaded.crashed,
        skip: guard.skip.clone(),
        damaged: loaded.damaged,
        at_hand: guard.at_hand.clone(),
    };
    let boot = Boot {
        base: None,
        records: loaded.records,
        first: loaded.first,
        generation: loaded.generation,
        alive: Vec::new(),
    };
    let mut out = Outputs::default();
    let node = Node::new(config, boot, seed, clock::now(), clock::wall(), &mut out);
    (node, out)
}

/// The name under which this node ran last, or else was admitted.
fn own_name(records: &[Record], me: NodeId) -> Option<NodeName> {
    own_header(records, me).map(|h| h.name).or_else(|| own_entry(records, me).map(|e| e.name))
}

/// Where this node was reached when it ran last, or else was admitted.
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

/// The one draw from the system's generator.
fn seed() -> std::io::Result<Seed> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(Seed(u64::from_be_bytes(bytes)))
}
