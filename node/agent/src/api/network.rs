//! Changes the address range of the service network.

use std::sync::Arc;

use dunlin_core::contract::{Problem, Request, RequestProblem};
use dunlin_gossip::model::Requester;

use super::Context;
use super::routes::{Answer, answer_write};

pub(super) async fn set_pool(context: &Arc<Context>, by: &Requester, range: Option<&str>) -> Result<Answer, Problem> {
    let text = range.ok_or(RequestProblem::MissingRange)?;
    let range = text.parse().map_err(|_| RequestProblem::NotARange { text: text.into() })?;
    answer_write(context, by, Request::SetNetworkPool { range }).await
}
