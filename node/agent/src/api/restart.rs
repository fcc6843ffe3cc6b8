//! Restarts the replicas of services whose specifications have not changed.

use std::sync::Arc;

use dunlin_api::{RestartBody, Restarted};
use dunlin_core::contract::{Problem, Request};
use dunlin_gossip::model::Requester;
use hyper::StatusCode;

use super::Context;
use super::routes::{Answer, json, submit, write_timeout};

/// Restarts services, and replies with their names.
pub(super) async fn restart(context: &Arc<Context>, by: &Requester, body: RestartBody) -> Result<Answer, Problem> {
    let RestartBody { services, ack, timeout_ms } = body;
    let services = context.handle.services_to_restart(services).await?;
    let names = services.iter().map(ToString::to_string).collect();
    let written = submit(context, by, Request::Restart { services, ack, timeout: write_timeout(timeout_ms) }).await?;
    json(StatusCode::OK, &Restarted { services: names, written })
}
