//! The calls that the API makes to the agent's loop. Each call carries the channel for its reply.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_api::RegistryRow;
use dunlin_core::contract::{AgentProblem, DeployOptions, NodeEvent, Problem, Reply, Request};
use dunlin_core::images::Pinning;
use dunlin_core::images::cache::CachePlan;
use dunlin_core::images::eviction::Needs;
use dunlin_core::images::stored::StoreFacts;
use dunlin_core::query::ask::Change;
use dunlin_core::query::trust::{AdmittedNode, AdmittedRow};
use dunlin_core::storage::{Cluster, Decided};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Requester, RevisionId, RolloutPolicy, ServiceKey, ServiceName, StackName, TokenId, VolumeName,
};
use dunlin_gossip::wire::RecordId;
use dunlin_names::Zone;
use tokio::sync::{broadcast, mpsc, oneshot};

use super::changes::{Newcomer, Subscription};
use super::queue::CallQueue;
use crate::api::usage::UsageSources;
use crate::identity::seeds::SeedSearch;
use crate::run::exec_events::ExecRequest;
use crate::status::doctor::LoopChecks;

/// Capacity of the queue of calls to the loop.
pub(crate) const QUEUE: usize = 256;

/// The listings that a client can read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Listing {
    Nodes,
    Services,
    Allocations,
    PastAllocations,
    Stacks,
    Status,
    Tokens,
    Conflicts,
    Rollouts,
    Cluster,
    Volumes,
    Network,
    Problems,
    Metrics,
}

/// A read-only question about placement.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// Why is a replica where it is?
    Explain(String),
    /// What would this deploy do?
    Plan {
        stack: StackName,
        decided: Box<Decided>,
        policies: BTreeMap<ServiceName, RolloutPolicy>,
        options: DeployOptions,
        /// Warnings about its images.
        warnings: Vec<String>,
        /// Notes about its unnamed volumes.
        notes: Vec<String>,
    },
    /// What would these changes to the cluster do?
    WhatIf(Vec<Change>),
}

/// Selects the allocation whose output a client wants.
#[derive(Clone, Debug)]
pub(crate) enum OutputOf {
    /// The current allocation of a replica.
    Replica { name: String, follow: bool },
    /// A current or past allocation.
    Allocation(AllocId),
}

/// The node and the allocation that have a replica's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutputLocation {
    pub(crate) node: NodeId,
    pub(crate) alloc: AllocId,
}

/// A CA rotation that has started.
#[derive(Clone, Debug)]
pub(crate) struct StartedRotation {
    /// The fingerprints of the old CA and the new CA.
    pub(crate) from: String,
    pub(crate) to: String,
    /// All existing join tokens. They name the old CA.
    pub(crate) tokens: Vec<TokenId>,
}

/// How to resolve a name that a live node shares with dead nodes, for example after a host was reinstalled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SharedName {
    /// Choose the live node.
    PreferLive,
    /// Choose no node: the request cannot be undone, so it must name the node by its id.
    Refuse,
}

/// The node that a request names.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedNode {
    pub(crate) known: AdmittedNode,
    /// The nodes that it admitted.
    pub(crate) admitted: Vec<AdmittedRow>,
    /// The tokens that it issued.
    pub(crate) tokens: Vec<TokenId>,
}

/// The stored events, and a receiver for new ones.
pub(crate) type EventSubscription = (Vec<Arc<str>>, broadcast::Receiver<Arc<str>>);

/// A call from the API or a background task to the loop.
#[derive(Debug)]
pub(crate) enum Call {
    /// Passes a request to the core.
    Request(Requester, Request, oneshot::Sender<Reply>),
    /// Renders one listing for all of these clients.
    List(Listing, Vec<oneshot::Sender<Bytes>>),
    /// Lists the allocations of one service, as JSON.
    Allocations(ServiceKey, oneshot::Sender<Vec<u8>>),
    /// Selects the replicas whose directories may be deleted.
    UnneededDirectories(Vec<String>, oneshot::Sender<Vec<String>>),
    /// Answers a question about placement, as JSON.
    Ask(Box<Question>, oneshot::Sender<Result<Vec<u8>, Problem>>),
    /// Looks up the names of nodes.
    NodeNames(Vec<NodeId>, oneshot::Sender<Vec<String>>),
    /// Resolves the name of a service.
    Service(String, oneshot::Sender<Result<ServiceKey, Problem>>),
    /// Resolves the names in a restart request to services.
    ServicesToRestart(Vec<String>, oneshot::Sender<Result<BTreeSet<ServiceKey>, Problem>>),
    /// Resolves a revision id of a service, or a prefix of one.
    Revision(ServiceKey, String, oneshot::Sender<Result<RevisionId, Problem>>),
    /// Resolves the name of a conflict to its register.
    Conflict(String, oneshot::Sender<Result<RecordId, Problem>>),
    /// Returns the home of a volume, unless the volume is mounted.
    Volume(VolumeName, oneshot::Sender<Result<NodeId, Problem>>),
    /// Returns the recorded facts about data and about a stack's last deploy.
    Storage(Option<StackName>, oneshot::Sender<Cluster>),
    /// Finds the allocation whose output a client wants.
    Locate(OutputOf, oneshot::Sender<Result<OutputLocation, Problem>>),
    /// Logs an `exec` and returns the node that must run it.
    Command(ExecRequest, oneshot::Sender<Result<NodeId, Problem>>),
    /// Resolves a node's name or id.
    Node(String, SharedName, oneshot::Sender<Result<ResolvedNode, Problem>>),
    /// Explains the records at a DNS name, as JSON.
    Resolve(String, oneshot::Sender<Vec<u8>>),
    /// Returns the DNS zone.
    Zone(oneshot::Sender<Arc<Zone>>),
    /// Counts live members and returns the given addresses that no live member uses. None if no member is lost.
    SeedSearch(Vec<SocketAddr>, oneshot::Sender<Option<SeedSearch>>),
    /// Returns the facts that a deploy of this stack needs to pin its images.
    Pinning(StackName, oneshot::Sender<Pinning>),
    /// Lists the images that revisions name, and why each is needed.
    ImagesInUse(oneshot::Sender<Needs>),
    /// Returns the facts about the cluster that the image store needs.
    StoreFacts(oneshot::Sender<StoreFacts>),
    /// Plans how this node gets a registry's image with this digest.
    CachePlan(String, oneshot::Sender<CachePlan>),
    /// Logs an event about this node.
    LogEvent(Box<NodeEvent>),
    /// Lists the live nodes that have a container engine, this node first.
    Engines(oneshot::Sender<Vec<NodeId>>),
    /// Lists the registry logins.
    Registries(oneshot::Sender<Vec<RegistryRow>>),
    /// Runs the doctor checks that need the loop's state.
    Doctor(oneshot::Sender<LoopChecks>),
    /// Starts a CA rotation.
    Rotate(oneshot::Sender<Result<StartedRotation, Problem>>),
    /// Subscribes to the stream of changes.
    Changes(Newcomer),
    /// Returns this node's usage, and the other nodes to query: from the given set, or from all nodes.
    Usage(Option<BTreeSet<NodeId>>, oneshot::Sender<UsageSources>),
    /// Subscribes to events.
    Events(oneshot::Sender<EventSubscription>),
}

/// A handle through which other tasks call the loop.
#[derive(Clone, Debug)]
pub(crate) struct LoopHandle {
    calls: mpsc::Sender<Call>,
}

impl LoopHandle {
    /// Creates a handle, and the queue from which the loop receives its calls.
    pub(crate) fn new() -> (Self, CallQueue) {
        let (calls, queue) = mpsc::channel(QUEUE);
        (Self { calls }, CallQueue::new(queue))
    }

    async fn send_call<T>(&self, call: impl FnOnce(oneshot::Sender<T>) -> Call) -> Result<T, Problem> {
        let stopping = || Problem::from(AgentProblem::Stopping);
        let (sender, answer) = oneshot::channel();
        self.calls.send(call(sender)).await.map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())
    }

    /// Returns the live member count and the addresses in `at` that are worth dialling. None if no member is missing.
    pub(crate) async fn seed_search(&self, at: Vec<SocketAddr>) -> Result<Option<SeedSearch>, Problem> {
        self.send_call(|back| Call::SeedSearch(at, back)).await
    }

    pub(crate) async fn request(&self, asker: Requester, request: Request) -> Result<Reply, Problem> {
        match self.send_call(|back| Call::Request(asker, request, back)).await? {
            Reply::Problem(problem) => Err(problem),
            reply => Ok(reply),
        }
    }

    pub(crate) async fn list(&self, listing: Listing) -> Result<Bytes, Problem> {
        self.send_call(|back| Call::List(listing, vec![back])).await
    }

    pub(crate) async fn allocations_of(&self, service: ServiceKey) -> Result<Vec<u8>, Problem> {
        self.send_call(|back| Call::Allocations(service, back)).await
    }

    pub(crate) async fn unneeded_directories(&self, replicas: Vec<String>) -> Result<Vec<String>, Problem> {
        self.send_call(|back| Call::UnneededDirectories(replicas, back)).await
    }

    pub(crate) async fn question(&self, question: Question) -> Result<Vec<u8>, Problem> {
        self.send_call(|back| Call::Ask(Box::new(question), back)).await?
    }

    pub(crate) async fn names(&self, nodes: Vec<NodeId>) -> Result<Vec<String>, Problem> {
        self.send_call(|back| Call::NodeNames(nodes, back)).await
    }

    pub(crate) async fn service(&self, text: String) -> Result<ServiceKey, Problem> {
        self.send_call(|back| Call::Service(text, back)).await?
    }

    pub(crate) async fn services_to_restart(&self, names: Vec<String>) -> Result<BTreeSet<ServiceKey>, Problem> {
        self.send_call(|back| Call::ServicesToRestart(names, back)).await?
    }

    pub(crate) async fn revision(&self, service: ServiceKey, text: String) -> Result<RevisionId, Problem> {
        self.send_call(|back| Call::Revision(service, text, back)).await?
    }

    pub(crate) async fn conflict(&self, text: String) -> Result<RecordId, Problem> {
        self.send_call(|back| Call::Conflict(text, back)).await?
    }

    pub(crate) async fn unused_volume(&self, volume: VolumeName) -> Result<NodeId, Problem> {
        self.send_call(|back| Call::Volume(volume, back)).await?
    }

    pub(crate) async fn storage(&self, stack: Option<StackName>) -> Result<Cluster, Problem> {
        self.send_call(|back| Call::Storage(stack, back)).await
    }

    pub(crate) async fn locate(&self, of: OutputOf) -> Result<OutputLocation, Problem> {
        self.send_call(|back| Call::Locate(of, back)).await?
    }

    pub(crate) async fn command(&self, wanted: ExecRequest) -> Result<NodeId, Problem> {
        self.send_call(|back| Call::Command(wanted, back)).await?
    }

    pub(crate) async fn node(&self, text: String) -> Result<ResolvedNode, Problem> {
        self.send_call(|back| Call::Node(text, SharedName::PreferLive, back)).await?
    }

    pub(crate) async fn node_to_remove(&self, text: String) -> Result<ResolvedNode, Problem> {
        self.send_call(|back| Call::Node(text, SharedName::Refuse, back)).await?
    }

    pub(crate) async fn resolve(&self, name: String) -> Result<Vec<u8>, Problem> {
        self.send_call(|back| Call::Resolve(name, back)).await
    }

    pub(crate) async fn zone(&self) -> Result<Arc<Zone>, Problem> {
        self.send_call(Call::Zone).await
    }

    pub(crate) async fn pinning(&self, stack: StackName) -> Result<Pinning, Problem> {
        self.send_call(|back| Call::Pinning(stack, back)).await
    }

    pub(crate) async fn image_needs(&self) -> Result<Needs, Problem> {
        self.send_call(Call::ImagesInUse).await
    }

    pub(crate) async fn store_facts(&self) -> Result<StoreFacts, Problem> {
        self.send_call(Call::StoreFacts).await
    }

    pub(crate) async fn cache_plan(&self, digest: String) -> Result<CachePlan, Problem> {
        self.send_call(|back| Call::CachePlan(digest, back)).await
    }

    pub(crate) async fn log_event(&self, event: NodeEvent) {
        let _agent_stops = self.calls.send(Call::LogEvent(Box::new(event))).await;
    }

    pub(crate) async fn engines(&self) -> Result<Vec<NodeId>, Problem> {
        self.send_call(Call::Engines).await
    }

    pub(crate) async fn registries(&self) -> Result<Vec<RegistryRow>, Problem> {
        self.send_call(Call::Registries).await
    }

    pub(crate) async fn examine(&self) -> Result<LoopChecks, Problem> {
        self.send_call(Call::Doctor).await
    }

    pub(crate) async fn rotate(&self) -> Result<StartedRotation, Problem> {
        self.send_call(Call::Rotate).await?
    }

    pub(crate) async fn changes(&self, since: Option<String>) -> Result<Subscription, Problem> {
        self.send_call(|back| Call::Changes((since, back))).await
    }

    pub(crate) async fn usage(&self, nodes: Option<BTreeSet<NodeId>>) -> Result<UsageSources, Problem> {
        self.send_call(|back| Call::Usage(nodes, back)).await
    }

    pub(crate) async fn events(&self) -> Result<EventSubscription, Problem> {
        self.send_call(Call::Events).await
    }
}
