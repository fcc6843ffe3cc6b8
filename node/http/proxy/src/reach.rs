//! Checks that the proxy can connect to each replica that gets requests.
//!
//! Requests do not show that: a route may have none, and the proxy repeats them at another replica. Servers log empty
//! connections, so a replica is tried only until it has accepted one, and again after a request could not connect.

use std::net::SocketAddr;
use std::rc::Rc;

use tokio::task::spawn_local;

use crate::backend::{Backend, Target};

/// The most checks that one call starts. A guess.
const MAX_CHECKS: usize = 64;

/// The replicas that are not known to accept connections, each with its error. An unchecked one has none.
pub(crate) type Doubts = Vec<(SocketAddr, Option<String>)>;

/// Whether a replica accepts connections.
#[derive(Debug, Default)]
pub(crate) enum Reach {
    #[default]
    Unknown,
    Open,
    /// The last check has failed with this error.
    Closed(String),
}

impl Reach {
    /// Records that a request could not connect. The next check tells whether the port or only the protocol fails.
    pub(crate) fn doubt(&mut self) {
        if matches!(self, Self::Open) {
            *self = Self::Unknown;
        }
    }
}

/// Starts checks of the replicas that are in doubt, and returns the outcome of the earlier ones.
pub(crate) fn check<'a>(backends: impl Iterator<Item = &'a Rc<Backend>>) -> Doubts {
    let mut doubts = Doubts::new();
    for backend in backends {
        let Target::Replica { address, .. } = backend.target else { continue };
        match &*backend.reach.borrow() {
            Reach::Open => continue,
            Reach::Unknown => doubts.push((address, None)),
            Reach::Closed(error) => doubts.push((address, Some(error.clone()))),
        }
        let backend = Rc::clone(backend);
        spawn_local(async move {
            let error = backend.try_connection().await.err();
            backend.reach.replace(error.map_or(Reach::Open, |error| Reach::Closed(error.to_string())));
        });
        if doubts.len() == MAX_CHECKS {
            break;
        }
    }
    doubts
}
