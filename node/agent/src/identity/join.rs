//! The admitting side of a join. The core checks the token, this module issues the certificate, and the core writes the
//! roster entry.
//!
//! A refused node causes only an event. An admitted node is in the roster on disk before it gets the reply.

use std::time::Duration;

use dunlin_core::contract::{AgentRejection, Rejection, Reply, Request, TokenRejection};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeName, RosterEntry};
use dunlin_gossip::time::Wall;
use dunlin_transport::{Authority, JoinAttempt, JoinRefusal};

/// The CA and the lifetime with which this node issues certificates to joining nodes.
#[derive(Debug)]
pub(crate) struct Certifier<'a> {
    pub(crate) authority: &'a Authority,
    pub(crate) lifetime: Duration,
    pub(crate) me: NodeId,
}

/// The state of a join in progress.
#[derive(Debug)]
pub(crate) enum Newcomer {
    /// Its token is being checked.
    Checking(JoinAttempt),
    /// Its roster entry is being written.
    Admitting { attempt: JoinAttempt, certificate: Vec<u8> },
}

impl Newcomer {
    /// Starts a join. Returns its state and the request that checks its token.
    pub(crate) fn start(attempt: JoinAttempt) -> (Self, Request) {
        let check = Request::CheckToken { id: attempt.token, secret_hash: attempt.secret_hash, node: attempt.node };
        (Self::Checking(attempt), check)
    }

    /// Handles the core's reply. Returns the next state and request, or none when the join is finished.
    pub(crate) fn step(self, reply: Reply, by: &Certifier<'_>, wall: Wall) -> Option<(Self, Request)> {
        match (self, reply) {
            (Self::Checking(attempt), Reply::TokenGood) => certify(attempt, by, wall),
            (Self::Admitting { attempt, certificate }, Reply::Admitted(admission)) => {
                attempt.accept(certificate, admission.records);
                None
            }
            // Dropping the attempt tells the new node to try again.
            (_, Reply::Rejected(Rejection::Agent(AgentRejection::Busy))) => None,
            (Self::Checking(attempt), Reply::Rejected(rejection)) => {
                attempt.refuse(token_refusal(&rejection));
                None
            }
            (Self::Admitting { attempt, .. }, Reply::Rejected(rejection)) => {
                attempt.refuse(JoinRefusal::Other(rejection.to_string()));
                None
            }
            (Self::Checking(attempt) | Self::Admitting { attempt, .. }, other) => {
                tracing::error!(?other, "the core sent an unexpected reply");
                attempt.refuse(JoinRefusal::Other("internal error in the agent; try another member".into()));
                None
            }
        }
    }
}

fn certify(attempt: JoinAttempt, by: &Certifier<'_>, wall: Wall) -> Option<(Newcomer, Request)> {
    let Certifier { authority, lifetime, me } = *by;
    let made = NodeName::new(&attempt.name)
        .map_err(|why| format!("invalid node name '{}': {why}; choose another with --name", attempt.name))
        .and_then(|name| Ok((name, authority.certify(&attempt.public_key, lifetime).map_err(|e| e.to_string())?)));
    match made {
        Ok((name, certificate)) => {
            let entry = RosterEntry {
                node: attempt.node,
                name,
                certificate: certificate.clone(),
                seal_key: attempt.seal_key,
                addresses: attempt.addresses.clone(),
                admitted_by: Some(me),
                token: Some(attempt.token),
                at: wall,
            };
            Some((Newcomer::Admitting { attempt, certificate }, Request::Admit(entry)))
        }
        Err(why) => {
            attempt.refuse(JoinRefusal::Other(why));
            None
        }
    }
}

fn token_refusal(rejection: &Rejection) -> JoinRefusal {
    match rejection {
        Rejection::Token(TokenRejection::Expired) => JoinRefusal::Expired,
        Rejection::Token(TokenRejection::Unknown | TokenRejection::WrongSecret) => JoinRefusal::WrongToken,
        other => JoinRefusal::Other(other.to_string()),
    }
}
