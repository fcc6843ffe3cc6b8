//! The side that answers: passes each request to the handler of its endpoint.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::{fmt, io};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::endpoint::{Endpoint, Query, split_header};
use crate::stream::Incoming;

type Task = Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;
/// Takes the state, the JSON of the request, and its stream.
type Handler<S> = Box<dyn Fn(&mut S, &str, Incoming) -> Task + Send + Sync>;

/// The handlers of all endpoints.
///
/// A handler takes what it needs from the caller's state `S` without waiting, and returns a future that runs on a task
/// of its own.
pub struct Router<S> {
    handlers: BTreeMap<&'static str, Handler<S>>,
}

impl<S> Default for Router<S> {
    fn default() -> Self {
        Self { handlers: BTreeMap::new() }
    }
}

impl<S> fmt::Debug for Router<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

impl<S> Router<S> {
    /// Registers the handler of an endpoint.
    ///
    /// # Panics
    /// If the endpoint's name is taken.
    pub fn serve<Q, F>(
        &mut self,
        endpoint: &Endpoint<Q>,
        handler: impl Fn(&mut S, Q, Incoming) -> F + Send + Sync + 'static,
    ) where
        Q: DeserializeOwned,
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let parse_and_handle: Handler<S> =
            Box::new(move |state, request, incoming| match serde_json::from_str(request) {
                Ok(request) => Box::pin(handler(state, request, incoming)),
                Err(_) => refuse_unknown(incoming),
            });
        let earlier = self.handlers.insert(endpoint.name, parse_and_handle);
        assert!(earlier.is_none(), "two endpoints have the name {}", endpoint.name);
    }

    /// Registers the handler of a query.
    ///
    /// # Panics
    /// If the query's name is taken.
    pub fn answer<Q, A, F>(&mut self, query: &Query<Q, A>, handler: impl Fn(&mut S, Q) -> F + Send + Sync + 'static)
    where
        Q: DeserializeOwned,
        A: Serialize + Send + Sync,
        F: Future<Output = A> + Send + 'static,
    {
        self.serve(&query.endpoint, move |state, request, incoming| {
            let answer = handler(state, request);
            async move { incoming.accept().await?.write_json(&answer.await).await }
        });
    }

    /// The names of all endpoints, in alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.handlers.keys().copied()
    }

    /// Answers a request on a new task.
    pub fn dispatch(&self, state: &mut S, header: &[u8], incoming: Incoming) {
        let peer = incoming.peer;
        let (name, request) = split_header(header).unwrap_or_default();
        let (endpoint, task) = match self.handlers.get_key_value(name) {
            Some((name, handler)) => (*name, handler(state, request, incoming)),
            None => ("unknown", refuse_unknown(incoming)),
        };
        tokio::spawn(async move {
            if let Err(why) = task.await {
                tracing::debug!(%peer, endpoint, %why, "the answer to a peer's request ended early");
            }
        });
    }
}

fn refuse_unknown(incoming: Incoming) -> Task {
    Box::pin(incoming.refuse("that node does not understand the request; it may run an older version"))
}
