//! The requests of a move's source, and the target's answers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::MoveFailure;
use dunlin_core::query::MoveProgress;
use dunlin_drivers::{Drivers, Offer};
use dunlin_gossip::model::MoveId;
use dunlin_peer::{Endpoint, Incoming, Query};

use super::bridge::run_blocking;
use crate::run::AgentHandle;

/// The most bytes of an offer or an answer.
pub(super) const MAX_MESSAGE: u64 = 1 << 20;

/// Once the peer accepts, the [`Offer`] follows as one line of JSON. The peer answers with one line, a `Result`. The
/// messages of [`dunlin_data`] follow.
pub(crate) const RECEIVE: Endpoint<()> = Endpoint::new("receive-data").transfer_if(|()| true);
/// Has the peer fetch images. The answer is true once it has them all.
pub(crate) const FETCH_IMAGES: Query<BTreeMap<String, bool>, Result<bool, MoveFailure>> =
    Query::new("fetch-images", MAX_MESSAGE, Duration::from_secs(60));
/// Asks for the peer's progress with a move.
pub(crate) const PROGRESS: Query<MoveId, Option<MoveProgress>> =
    Query::new("move-progress", MAX_MESSAGE, Duration::from_secs(2));

/// Receives the data of a move.
pub(crate) async fn serve_receive(agent: AgentHandle, drivers: Arc<Drivers>, incoming: Incoming) -> io::Result<()> {
    let mut stream = incoming.accept().await?;
    let offer: Offer = stream.read_line(MAX_MESSAGE).await?;
    let names: Vec<_> = offer.names().cloned().collect();
    let is_home = agent.run(move |agent| {
        names.iter().any(|name| agent.node.view().volumes().get(name).is_some_and(|home| home.node == agent.me))
    });
    let accepted = match is_home.await {
        Ok(false) => drivers.accept_data(offer).await,
        Ok(true) | Err(_) => Err(MoveFailure::Passing("it considers itself the home of that data".to_owned())),
    };
    stream.write_line(&accepted.as_ref().map(drop)).await?;
    let Ok(reception) = accepted else { return Ok(()) };
    let receive = move |input, output| dunlin_data::receive(&reception.stagings, input, output, || reception.seal());
    run_blocking(stream, receive).await?.map_err(io::Error::other)
}
