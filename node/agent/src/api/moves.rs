//! The routes under `/v1/moves`: moves of data between nodes.

use dunlin_api::{CancelMove, ListMoves, MoveRow, StartMove, WrittenBody};
use dunlin_core::contract::{Rejection, Request};
use dunlin_core::query;
use futures_util::future::join_all;

use super::router::{ApiCall, Router};
use super::volumes::volume_name;
use crate::data::copies::peers::PROGRESS;

pub(super) fn add_routes(router: &mut Router) {
    router.add(list);
    router.add(start);
    router.add(cancel);
}

/// Lists the moves, each with the progress of the node that works on it.
async fn list(call: ApiCall<ListMoves>) -> Result<Vec<MoveRow>, Rejection> {
    let context = &call.context;
    let rows = context.handle.read(query::moves).await?.into_iter().map(|(mut row, worker)| async move {
        let Some((node, id)) = worker else { return row };
        let progress = match node == context.me {
            true => context.agent.run(move |agent| agent.move_progress(id)).await.map_err(|error| error.to_string()),
            false => PROGRESS.ask(&context.net, node, &id).await.map_err(|error| error.to_string()),
        };
        match progress {
            Ok(Some(progress)) => row.progress = progress,
            Ok(None) => {}
            Err(error) => row.progress.detail = error,
        }
        row
    });
    Ok(join_all(rows).await)
}

async fn start(mut call: ApiCall<StartMove>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    let to = match body.node {
        Some(node) => Some(call.context.find_node(node).await?.node),
        None => None,
    };
    call.submit(Request::MoveData { volume: volume_name(&body.volume), to, may_replace: body.replace }).await
}

async fn cancel(call: ApiCall<CancelMove>) -> Result<WrittenBody, Rejection> {
    call.submit(Request::CancelMove { volume: volume_name(&call.params.id) }).await
}
