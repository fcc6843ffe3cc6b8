//! Replicas that start anew though nothing of their services has changed.

use std::sync::Arc;

use dunlin_core::contract::{Problem, Request};
use dunlin_gossip::model::Asker;
use hyper::StatusCode;

use super::Context;
use super::routes::{Answer, json, keep, within};
use super::types::{RestartBody, Restarted};

/// Starts services anew, and says which these are.
pub(super) async fn restart(context: &Arc<Context>, by: &Asker, body: RestartBody) -> Result<Answer, Problem> {
    let RestartBody { services, ack, timeout_ms } = body;
    let services = context.door.restarted(services).await?;
    let names = services.iter().map(ToString::to_string).collect();
    let written = keep(context, by, Request::Restart { services, ack, timeout: within(timeout_ms) }).await?;
    json(StatusCode::OK, &Restarted { services: names, written })
}
