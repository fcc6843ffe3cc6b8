//! What the API asks of the loop: one closed enum, each with the way back.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_core::contract::{AgentProblem, DeployOptions, Problem, Reply, Request};
use dunlin_core::images::Pinning;
use dunlin_core::images::stored::StoreFacts;
use dunlin_core::query::ask::Change;
use dunlin_core::query::trust::{AdmittedRow, Rostered};
use dunlin_core::storage::{Cluster, Decided};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Asker, RevisionId, RolloutPolicy, ServiceKey, ServiceName, StackName, TokenId, VolumeName,
};
use dunlin_gossip::wire::RecordId;
use dunlin_names::Zone;
use tokio::sync::{broadcast, mpsc, oneshot};

use super::queue::CallQueue;
use super::types::registry::RegistryRow;
use crate::api::exec_events::Wanted;
use crate::identity::seeds::Searchers;
use crate::status::doctor::Examined;

/// Calls that wait for the loop.
pub(crate) const QUEUE: usize = 256;

/// What can be read.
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
    Flock,
    Volumes,
    Network,
    Metrics,
}

/// A question about placement: nothing changes by it.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// Why is a replica where it is?
    Explain(String),
    /// What would this deploy do?
    Plan {
        stack: StackName,
        decided: Decided,
        policies: BTreeMap<ServiceName, RolloutPolicy>,
        options: DeployOptions,
        /// Warnings about its images.
        warnings: Vec<String>,
    },
    /// What would these changes of the flock do?
    WhatIf(Vec<Change>),
}

/// Whose output a client wants.
#[derive(Clone, Debug)]
pub(crate) enum OutputOf {
    /// The allocation that a replica has now.
    Replica { name: String, follow: bool },
    /// A current or past allocation.
    Allocation(AllocId),
}

/// Where a replica's output is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Located {
    pub(crate) node: NodeId,
    pub(crate) alloc: AllocId,
}

/// A change of authority that has begun.
#[derive(Clone, Debug)]
pub(crate) struct Rotated {
    /// Fingerprints: the old one and the new one.
    pub(crate) from: String,
    pub(crate) to: String,
    /// The tokens that there are: they name the old authority.
    pub(crate) tokens: Vec<TokenId>,
}

/// The rule for a name that a live node shares with dead ones, as after a host was reinstalled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Namesakes {
    /// The live node.
    PreferLive,
    /// None of them: the request cannot be undone, so it needs an id.
    Refuse,
}

/// A node that somebody named.
#[derive(Clone, Debug)]
pub(crate) struct MeantNode {
    pub(crate) known: Rostered,
    /// Whom it let in.
    pub(crate) admitted: Vec<AdmittedRow>,
    /// The tokens that it issued.
    pub(crate) tokens: Vec<TokenId>,
}

/// Kept events and those to come.
pub(crate) type Followed = (Vec<Arc<str>>, broadcast::Receiver<Arc<str>>);

/// One call.
#[derive(Debug)]
pub(crate) enum Call {
    /// For the core.
    Request(Asker, Request, oneshot::Sender<Reply>),
    /// A listing as it is served, for all these clients.
    List(Listing, Vec<oneshot::Sender<Bytes>>),
    /// The allocations of one service, as JSON.
    Allocations(ServiceKey, oneshot::Sender<Vec<u8>>),
    /// Those of these replicas whose directories may be deleted.
    UnneededDirectories(Vec<String>, oneshot::Sender<Vec<String>>),
    /// A question about placement, answered as JSON.
    Ask(Box<Question>, oneshot::Sender<Result<Vec<u8>, Problem>>),
    /// Names of nodes.
    Names(Vec<NodeId>, oneshot::Sender<Vec<String>>),
    /// The service that is meant.
    Service(String, oneshot::Sender<Result<ServiceKey, Problem>>),
    /// The services that are to start anew.
    Restarted(Vec<String>, oneshot::Sender<Result<BTreeSet<ServiceKey>, Problem>>),
    /// The revision of a service that is meant.
    Revision(ServiceKey, String, oneshot::Sender<Result<RevisionId, Problem>>),
    /// The register in conflict that is meant.
    Conflict(String, oneshot::Sender<Result<RecordId, Problem>>),
    /// The home of a volume that nobody mounts.
    Volume(VolumeName, oneshot::Sender<Result<NodeId, Problem>>),
    /// The recorded facts about data and about a stack's last deploy.
    Storage(Option<StackName>, oneshot::Sender<Cluster>),
    /// The allocation whose output is wanted.
    Locate(OutputOf, oneshot::Sender<Result<Located, Problem>>),
    /// The node that has to run a command.
    Command(Wanted, oneshot::Sender<Result<NodeId, Problem>>),
    /// The node that is meant.
    Node(String, Namesakes, oneshot::Sender<Result<MeantNode, Problem>>),
    /// What stands at a DNS name and why, as JSON.
    Resolve(String, oneshot::Sender<Vec<u8>>),
    /// All names.
    Zone(oneshot::Sender<Arc<Zone>>),
    /// How many members are alive, if another one is not, and at which of these addresses none of them is.
    Searchers(Vec<SocketAddr>, oneshot::Sender<Option<Searchers>>),
    /// The facts that a deploy of this stack needs to pin its images.
    Pinning(StackName, oneshot::Sender<Pinning>),
    /// The images that revisions name.
    ImagesInUse(oneshot::Sender<BTreeSet<String>>),
    /// The facts about the cluster that the image store needs.
    StoreFacts(oneshot::Sender<StoreFacts>),
    /// The live nodes that have a container engine, this node first.
    Engines(oneshot::Sender<Vec<NodeId>>),
    /// The logins at registries.
    Registries(oneshot::Sender<Vec<RegistryRow>>),
    /// What goes wrong here.
    Doctor(oneshot::Sender<Examined>),
    /// A new authority shall be made.
    Rotate(oneshot::Sender<Result<Rotated, Problem>>),
    /// Events.
    Events(oneshot::Sender<Followed>),
}

/// The API's way to the loop.
#[derive(Clone, Debug)]
pub(crate) struct Door {
    calls: mpsc::Sender<Call>,
}

impl Door {
    /// A way to the loop, and the loop's end of it.
    pub(crate) fn new() -> (Self, CallQueue) {
        let (calls, queue) = mpsc::channel(QUEUE);
        (Self { calls }, CallQueue::new(queue))
    }

    async fn ask<T>(&self, call: impl FnOnce(oneshot::Sender<T>) -> Call) -> Result<T, Problem> {
        let stopping = || Problem::from(AgentProblem::Stopping);
        let (sender, answer) = oneshot::channel();
        self.calls.send(call(sender)).await.map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())
    }

    /// Who is there to look for somebody who belongs and is not there, if somebody is not, and where it may be of use.
    pub(crate) async fn searchers(&self, at: Vec<SocketAddr>) -> Result<Option<Searchers>, Problem> {
        self.ask(|back| Call::Searchers(at, back)).await
    }

    pub(crate) async fn request(&self, asker: Asker, request: Request) -> Result<Reply, Problem> {
        match self.ask(|back| Call::Request(asker, request, back)).await? {
            Reply::Problem(problem) => Err(problem),
            reply => Ok(reply),
        }
    }

    pub(crate) async fn list(&self, listing: Listing) -> Result<Bytes, Problem> {
        self.ask(|back| Call::List(listing, vec![back])).await
    }

    pub(crate) async fn allocations_of(&self, service: ServiceKey) -> Result<Vec<u8>, Problem> {
        self.ask(|back| Call::Allocations(service, back)).await
    }

    pub(crate) async fn unneeded_directories(&self, replicas: Vec<String>) -> Result<Vec<String>, Problem> {
        self.ask(|back| Call::UnneededDirectories(replicas, back)).await
    }

    pub(crate) async fn question(&self, question: Question) -> Result<Vec<u8>, Problem> {
        self.ask(|back| Call::Ask(Box::new(question), back)).await?
    }

    pub(crate) async fn names(&self, nodes: Vec<NodeId>) -> Result<Vec<String>, Problem> {
        self.ask(|back| Call::Names(nodes, back)).await
    }

    pub(crate) async fn service(&self, text: String) -> Result<ServiceKey, Problem> {
        self.ask(|back| Call::Service(text, back)).await?
    }

    pub(crate) async fn restarted(&self, names: Vec<String>) -> Result<BTreeSet<ServiceKey>, Problem> {
        self.ask(|back| Call::Restarted(names, back)).await?
    }

    pub(crate) async fn revision(&self, service: ServiceKey, text: String) -> Result<RevisionId, Problem> {
        self.ask(|back| Call::Revision(service, text, back)).await?
    }

    pub(crate) async fn conflict(&self, text: String) -> Result<RecordId, Problem> {
        self.ask(|back| Call::Conflict(text, back)).await?
    }

    pub(crate) async fn unused_volume(&self, volume: VolumeName) -> Result<NodeId, Problem> {
        self.ask(|back| Call::Volume(volume, back)).await?
    }

    pub(crate) async fn storage(&self, stack: Option<StackName>) -> Result<Cluster, Problem> {
        self.ask(|back| Call::Storage(stack, back)).await
    }

    pub(crate) async fn locate(&self, of: OutputOf) -> Result<Located, Problem> {
        self.ask(|back| Call::Locate(of, back)).await?
    }

    pub(crate) async fn command(&self, wanted: Wanted) -> Result<NodeId, Problem> {
        self.ask(|back| Call::Command(wanted, back)).await?
    }

    pub(crate) async fn node(&self, text: String) -> Result<MeantNode, Problem> {
        self.ask(|back| Call::Node(text, Namesakes::PreferLive, back)).await?
    }

    pub(crate) async fn node_to_remove(&self, text: String) -> Result<MeantNode, Problem> {
        self.ask(|back| Call::Node(text, Namesakes::Refuse, back)).await?
    }

    pub(crate) async fn resolve(&self, name: String) -> Result<Vec<u8>, Problem> {
        self.ask(|back| Call::Resolve(name, back)).await
    }

    pub(crate) async fn zone(&self) -> Result<Arc<Zone>, Problem> {
        self.ask(Call::Zone).await
    }

    pub(crate) async fn pinning(&self, stack: StackName) -> Result<Pinning, Problem> {
        self.ask(|back| Call::Pinning(stack, back)).await
    }

    pub(crate) async fn images_in_use(&self) -> Result<BTreeSet<String>, Problem> {
        self.ask(Call::ImagesInUse).await
    }

    pub(crate) async fn store_facts(&self) -> Result<StoreFacts, Problem> {
        self.ask(Call::StoreFacts).await
    }

    pub(crate) async fn engines(&self) -> Result<Vec<NodeId>, Problem> {
        self.ask(Call::Engines).await
    }

    pub(crate) async fn registries(&self) -> Result<Vec<RegistryRow>, Problem> {
        self.ask(Call::Registries).await
    }

    pub(crate) async fn examine(&self) -> Result<Examined, Problem> {
        self.ask(Call::Doctor).await
    }

    pub(crate) async fn rotate(&self) -> Result<Rotated, Problem> {
        self.ask(Call::Rotate).await?
    }

    pub(crate) async fn events(&self) -> Result<Followed, Problem> {
        self.ask(Call::Events).await
    }
}
