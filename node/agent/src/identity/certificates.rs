//! Renews this node's certificate before it expires, and carries out the steps of a CA rotation.
//!
//! [`dunlin_gossip::renewal`] decides the next step from the nodes' headers, and this module executes it. A new
//! certificate is on disk before it is presented, and open connections are not affected. Keys leave this process only
//! in a handover to a member, and are never logged.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_core::Node;
use dunlin_core::contract::{AgentRejection, Input, Rejection, TrustEvent};
use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::id::{NodeId, hex};
use dunlin_gossip::model::{CertificateInfo, NodeHeader};
use dunlin_gossip::renewal::{self, OwnCertificate, Step};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Kind, Record};
use dunlin_host::clock;
use dunlin_transport::{Authority, Credentials, HandoverReply, HandoverRequest, KeyError, Net, NetError, NodeKeys};
use tokio::sync::mpsc;

use crate::identity::setup::{Membership, SetupError};
use crate::run::Agent;
use crate::settings::Settings;

/// Minimum interval between two handover requests to the same member.
const REQUEST_PAUSE: Duration = Duration::from_secs(5);
/// Bounds for the interval between two certificate checks.
const CHECK_INTERVAL: std::ops::RangeInclusive<Duration> = Duration::from_millis(500)..=Duration::from_secs(5);
/// Capacity of the queue of handover replies.
const QUEUE: usize = 8;

/// Why a change of credentials failed. The previous credentials stay in use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertError {
    #[error(transparent)]
    Keys(#[from] KeyError),
    #[error(transparent)]
    Net(#[from] NetError),
}

/// Renews the stored certificate at startup if it is due. An agent that was offline beyond its certificate's lifetime
/// issues itself a new one, with the CA that it has stored.
///
/// # Errors
/// The credentials cannot be saved.
pub(crate) fn renew_if_due(membership: Membership, settings: &Settings) -> Result<Membership, SetupError> {
    let Membership { keys, credentials } = membership;
    let lifetime = settings.certificate_lifetime;
    if !renewal::is_due(credentials.info().until, lifetime, clock::wall()) {
        return Ok(Membership { keys, credentials });
    }
    let credentials = credentials.renew(&keys, lifetime)?;
    credentials.save(&settings.data_dir)?;
    Ok(Membership { keys, credentials })
}

/// The current time for certificates: at least the cluster's median. A clock that is behind would issue certificates
/// that have already expired for all peers.
fn time(node: &Node) -> Wall {
    let wall = clock::wall();
    wall.max(node.gossip().median_wall(wall))
}

/// The agent's state for certificate renewal and CA rotation.
#[derive(Debug)]
pub(crate) struct CertManager {
    keys: NodeKeys,
    data_dir: PathBuf,
    net: Net,
    pub(crate) lifetime: Duration,
    /// When this boot started to use the current CA.
    since: Instant,
    asked: BTreeMap<NodeId, Instant>,
    handed: mpsc::Sender<HandoverReply>,
    /// The last failure that was logged, so that it is logged only once.
    last_error: Option<String>,
}

impl CertManager {
    /// Creates the manager, and the channel on which CAs from other members arrive.
    pub(crate) fn new(keys: NodeKeys, settings: &Settings, net: Net) -> (Self, mpsc::Receiver<HandoverReply>) {
        let (handed, receiver) = mpsc::channel(QUEUE);
        let data_dir = settings.data_dir.clone();
        let lifetime = settings.certificate_lifetime;
        let since = clock::now();
        let asked = BTreeMap::new();
        (Self { keys, data_dir, net, lifetime, since, asked, handed, last_error: None }, receiver)
    }

    /// The interval between two certificate checks.
    pub(crate) fn pause(&self) -> Duration {
        (self.lifetime / 30).clamp(*CHECK_INTERVAL.start(), *CHECK_INTERVAL.end())
    }

    /// The last error, if a step of renewal or rotation is still due.
    pub(crate) fn find_lasting_error(&self, node: &Node) -> Option<&str> {
        let error = self.last_error.as_deref()?;
        self.step(node).is_some().then_some(error)
    }

    /// Returns the next step of renewal or rotation, if one is due.
    fn step(&self, node: &Node) -> Option<Step> {
        let credentials = self.net.credentials();
        let own = OwnCertificate {
            me: self.keys.id(),
            info: credentials.info(),
            trusts_old: !credentials.previous.is_empty(),
            lifetime: self.lifetime,
            since: self.since,
            is_clock_confirmed: node.gossip().is_clock_confirmed(),
        };
        let others: Vec<_> = node
            .gossip()
            .members()
            .filter(|(id, _)| *id != self.keys.id())
            .map(|(id, state)| {
                let header = node.view().nodes().get(&id).and_then(|known| known.header.as_deref());
                (id, state, header.map_or_else(CertificateInfo::default, |header| header.certificate))
            })
            .collect();
        renewal::step(&own, others.into_iter(), clock::now(), time(node))
    }

    /// Saves the credentials, then starts to use them.
    fn change(&mut self, to: Credentials) -> Result<(), CertError> {
        to.save(&self.data_dir)?;
        self.net.change_credentials(to)?;
        Ok(())
    }

    /// Requests a member's current CA, on a new task.
    fn request_authority(&mut self, peer: NodeId) {
        let now = clock::now();
        self.asked.retain(|_, at| *at + REQUEST_PAUSE > now);
        if self.asked.contains_key(&peer) {
            return;
        }
        self.asked.insert(peer, now);
        let net = self.net.clone();
        let handed = self.handed.clone();
        tokio::spawn(async move {
            match net.request_authority(peer).await {
                Ok(answer) => {
                    let _loop_has_ended = handed.send(answer).await;
                }
                Err(why) => tracing::debug!(%peer, %why, "the peer did not hand over the CA"),
            }
        });
    }

    fn adopt_authority(&mut self, handed: &HandoverReply) -> Result<bool, CertError> {
        let own = self.net.credentials();
        let order = |authority: &Authority| (authority.serial(), authority.fingerprint());
        let theirs = order(&handed.authority);
        let mine = order(&own.authority);
        let under = match theirs.cmp(&mine) {
            Ordering::Less => return Ok(false),
            Ordering::Equal => own.clone(),
            Ordering::Greater => {
                own.with_authority(handed.authority.clone(), &handed.previous, &self.keys, self.lifetime)?
            }
        };
        // If the cluster has finished the rotation without this node, peers no longer trust its old certificate.
        let is_trusted = under.previous.iter().any(|authority| handed.previous.contains(authority));
        let to = if is_trusted { under } else { under.present_next() };
        if to.info() == own.info() {
            return Ok(false);
        }
        self.change(to)?;
        self.since = clock::now();
        Ok(true)
    }

    fn rotate(&mut self) -> Result<Credentials, CertError> {
        let rotated = self.net.credentials().rotate_authority(&self.keys, self.lifetime)?;
        self.change(rotated.clone())?;
        self.since = clock::now();
        Ok(rotated)
    }
}

/// The fingerprint of the CA, in hexadecimal.
pub(crate) fn fingerprint(credentials: &Credentials) -> String {
    hex(&credentials.authority.fingerprint())
}

/// A CA rotation that has started.
#[derive(Clone, Debug)]
pub(crate) struct StartedRotation {
    /// The fingerprints of the old CA and the new CA.
    pub(crate) from: String,
    pub(crate) to: String,
    /// All existing join tokens. They name the old CA.
    pub(crate) tokens: Vec<dunlin_gossip::model::TokenId>,
}

impl Agent {
    /// Carries out the steps of renewal and rotation that are due.
    pub(crate) fn maintain_certificates(&mut self) {
        // One step enables the next, so a single node completes a rotation in one call.
        for _ in 0..4 {
            let Some(step) = self.certs.step(&self.node) else { return };
            let before = self.net.credentials();
            let (to, event) = match step {
                Step::Fetch(peer) => return self.certs.request_authority(peer),
                Step::Renew => {
                    let until = time(&self.node).plus(self.certs.lifetime);
                    (before.renew_until(&self.certs.keys, until), TrustEvent::CertificateRenewed)
                }
                Step::Present => (Ok(before.present_next()), TrustEvent::CertificateSwitched),
                Step::Retire => (Ok(before.retire_previous()), TrustEvent::AuthorityRetired),
            };
            match to.map_err(CertError::from).and_then(|to| self.certs.change(to)) {
                Ok(()) => self.credentials_changed(event),
                Err(why) => return self.log_cert_failure(&why),
            }
        }
    }

    fn log_cert_failure(&mut self, why: &CertError) {
        let error = why.to_string();
        if self.certs.last_error.as_ref() != Some(&error) {
            self.log_event(TrustEvent::CertificateFailed { error: error.clone() });
            self.certs.last_error = Some(error);
        }
    }

    /// Logs the event, and publishes in the node's header which CA it holds and which certificate it presents.
    fn credentials_changed(&mut self, event: TrustEvent) {
        self.certs.last_error = None;
        self.log_event(event);
        // Start from the header without operator labels: the node must not adopt them, because they can be removed.
        let own = self.node.view().nodes().get(&self.me).and_then(|known| known.stated());
        let Some(own) = own.cloned() else { return };
        self.handle(Input::Host(Box::new(NodeHeader { certificate: self.net.credentials().info(), ..own })));
    }

    /// Handles a member with which this node has no mutually trusted certificate.
    pub(crate) fn on_stale(&mut self, peer: NodeId) {
        self.maintain_certificates();
        self.certs.request_authority(peer);
    }

    /// Replies to a member's request for the CA. The reply includes the records of removed nodes.
    pub(crate) fn hand_over(&self, request: HandoverRequest) {
        let removals = self.node.gossip().state().of_kind(Kind::REMOVAL);
        request.answer(removals.map(|(_, record)| record.bytes().to_vec()).collect());
    }

    /// Handles the CA that a member has handed over.
    pub(crate) fn on_handed(&mut self, handed: &HandoverReply) {
        // Apply the removals first, so that no removed node can get the CA from this one.
        let facts = handed.facts.iter().filter_map(|bytes| Record::read(bytes).ok()).collect();
        self.handle(Input::Gossip(GossipInput::Facts(facts)));
        match self.certs.adopt_authority(handed) {
            Ok(true) => {
                self.switch_key(&self.net.credentials().authority);
                let by = crate::run::read::name(&self.node, handed.by);
                self.credentials_changed(TrustEvent::AuthorityReceived { from: by });
                self.maintain_certificates();
            }
            Ok(false) => {}
            Err(why) => self.log_cert_failure(&why),
        }
    }

    /// Creates a new CA on an operator's request.
    pub(crate) fn rotate_for_operator(&mut self) -> Result<StartedRotation, Rejection> {
        let from = fingerprint(&self.net.credentials());
        let unavailable = |why: CertError| AgentRejection::Internal { error: why.to_string() };
        let rotated = self.certs.rotate().map_err(unavailable)?;
        self.switch_key(&rotated.authority);
        self.credentials_changed(TrustEvent::AuthorityCreated);
        self.reseal_values();
        self.maintain_certificates();
        let tokens = self.node.view().tokens().keys().copied().collect();
        Ok(StartedRotation { from, to: fingerprint(&rotated), tokens })
    }
}
