//! The state that all routes share, and the steps that several of them take.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::WrittenBody;
use dunlin_core::contract::{AgentRejection, Rejection, Reply, Request, Written};
use dunlin_core::data::deploy::Cluster;
use dunlin_core::query::trust::AdmittedNode;
use dunlin_core::requests::access::authorize;
use dunlin_core::view::View;
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Grant, ServiceKey, StackName};
use dunlin_host::clock;
use dunlin_transport::Net;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::audit::AuditLog;
use super::caller::Caller;
use super::forecast::Forecaster;
use super::lookup::{self, SharedName};
use crate::images::ImageStore;
use crate::run::AgentHandle;
use crate::run::call::LoopHandle;
use crate::settings::Settings;
use crate::upgrade::Upgrader;

/// Maximum number of clients that read a streaming response, with no time limit. Further clients are refused.
pub(super) const MAX_READERS: usize = 512;
/// Upper limit for a write's `timeout_ms`.
const MAX_WAIT: Duration = Duration::from_secs(3_600);

/// The state that all routes share.
#[derive(Clone, Debug)]
pub(super) struct Context {
    pub(super) handle: LoopHandle,
    pub(super) agent: AgentHandle,
    pub(super) net: Net,
    pub(super) drivers: Arc<Drivers>,
    pub(super) images: Arc<ImageStore>,
    pub(super) upgrader: Arc<Upgrader>,
    pub(super) me: NodeId,
    pub(super) at: SocketAddr,
    pub(super) settings: Settings,
    /// Permits for clients that read a streaming response.
    pub(super) readers: Arc<Semaphore>,
    pub(super) audit: AuditLog,
    /// Computes the forecasts that clients ask for.
    pub(super) forecaster: Forecaster,
    /// Computes the forecasts of deploys, which must not wait for those of readers.
    pub(super) deploy_forecaster: Forecaster,
}

impl Context {
    /// Submits a write to the core if the caller may, and returns its result with the nodes that have stored it.
    pub(super) async fn submit(&self, by: &Caller, request: Request) -> Result<WrittenBody, Rejection> {
        let by = by.clone();
        let submitted = self.agent.run(move |agent| {
            by.check_token(&agent.node)?;
            authorize(&agent.node, &by.grant, &request, clock::wall()).map(|()| agent.submit(by.name, request))
        });
        match submitted.await??.await.map_err(|_| AgentRejection::Stopping)? {
            Reply::Rejected(rejection) => Err(rejection),
            Reply::Written(Written { hlc, durable_on, wanted, warnings, revisions }) => {
                let revisions = revisions.iter().map(|(key, id)| (key.to_string(), id.to_string())).collect();
                let durable_on = self.handle.names(durable_on).await?;
                Ok(WrittenBody { hlc, durable_on, wanted, warnings, revisions, ..WrittenBody::default() })
            }
            reply => {
                tracing::error!(?reply, "the core sent an unexpected reply");
                Err(AgentRejection::UnexpectedReply.into())
            }
        }
    }

    /// Runs one of the checks in [`dunlin_core::requests::access`], before a step that is no write of the core.
    pub(super) async fn check(
        &self,
        by: &Caller,
        check: impl FnOnce(&View, &Grant) -> Result<(), Rejection> + Send + 'static,
    ) -> Result<(), Rejection> {
        let grant = Arc::clone(&by.grant);
        if grant.is_admin() { Ok(()) } else { self.handle.read(move |node| check(node.view(), &grant)).await? }
    }

    /// Resolves the name of a service among the caller's stacks.
    pub(super) async fn find_service(&self, by: &Caller, text: String) -> Result<ServiceKey, Rejection> {
        let grant = Arc::clone(&by.grant);
        self.handle.read(move |node| lookup::service(node, &grant, &text)).await?
    }

    /// Resolves a node's name or id.
    pub(super) async fn find_node(&self, text: String) -> Result<AdmittedNode, Rejection> {
        self.handle.read(move |node| lookup::find_node(node, &text, SharedName::PreferLive)).await?
    }

    /// Returns the recorded facts about data and about a stack's last deploy.
    pub(super) async fn read_storage(&self, stack: Option<StackName>) -> Result<Cluster, Rejection> {
        self.handle.read(move |node| Cluster::of(node.view(), stack.as_ref())).await
    }

    /// Replaces a node's id by its name in a relay error. The network layer knows nodes only by id.
    pub(super) async fn with_node_name(&self, node: NodeId, rejection: Rejection) -> Rejection {
        let name = self.handle.names(vec![node]).await.map_or_else(|_| node.to_string(), |names| names.concat());
        AgentRejection::RelayFailed { error: rejection.to_string().replace(&node.to_string(), &name) }.into()
    }

    /// Acquires a permit for a streaming response.
    pub(super) fn stream_permit(&self) -> Result<OwnedSemaphorePermit, Rejection> {
        let permit = Arc::clone(&self.readers).try_acquire_owned();
        permit.map_err(|_| AgentRejection::TooManyStreams { limit: MAX_READERS }.into())
    }
}

pub(super) fn write_timeout(timeout_ms: u64) -> Duration {
    Duration::from_millis(timeout_ms).min(MAX_WAIT)
}
