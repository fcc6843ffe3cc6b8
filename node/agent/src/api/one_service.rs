//! Adds one service to a stack, or removes one.

use std::sync::Arc;

use dunlin_api::{AddBody, DropBody};
use dunlin_core::contract::{Problem, Request, RequestProblem};
use dunlin_gossip::model::{Requester, ServiceKey, ServiceName};

use super::Context;
use super::routes::{Answer, answer_write, deployable_stack, write_timeout};

/// Adds a service and leaves the stack's other services alone.
pub(super) async fn add(context: &Arc<Context>, by: &Requester, body: AddBody) -> Result<Answer, Problem> {
    let AddBody { stack, name, specification, ack, timeout_ms } = body;
    let wrong = |e| RequestProblem::InvalidServiceName { name: name.clone(), error: format!("{e}") };
    let service = ServiceKey { stack: deployable_stack(&stack)?, service: ServiceName::new(&name).map_err(wrong)? };
    let specification = Box::new(specification);
    answer_write(context, by, Request::Add { service, specification, ack, timeout: write_timeout(timeout_ms) }).await
}

/// Stops and removes a service.
pub(super) async fn drop(context: &Arc<Context>, by: &Requester, body: DropBody) -> Result<Answer, Problem> {
    let DropBody { service, ack, timeout_ms } = body;
    let service = context.handle.service(service).await?;
    answer_write(context, by, Request::Drop { service, ack, timeout: write_timeout(timeout_ms) }).await
}
