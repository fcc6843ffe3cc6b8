//! Changes the address range of the service network.

use std::sync::Arc;

use dunlin_core::contract::{Problem, Request, RequestProblem};
use dunlin_gossip::model::Asker;

use super::Context;
use super::routes::{Answer, written};

pub(super) async fn set_pool(context: &Arc<Context>, by: &Asker, range: Option<&str>) -> Result<Answer, Problem> {
    let text = range.ok_or(RequestProblem::MissingRange)?;
    let range = text.parse().map_err(|_| RequestProblem::NotARange { text: text.into() })?;
    written(context, by, Request::SetNetworkPool { range }).await
}
