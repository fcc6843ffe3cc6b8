//! Offers a stream of cuts to a node, and takes the streams that other nodes offer.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_core::contract::{MoveFailure, Transfer};
use dunlin_core::data::copies::verdict::{Verdict, judge_offer};
use dunlin_core::data::copies::{Goal, InTheWay, Seal};
use dunlin_data::{CopiedRoot, Cut, GroupCopy, PointKind, StreamContext};
use dunlin_drivers::{Offer, OfferError};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, VolumeName};
use dunlin_host::clock;
use dunlin_peer::{Incoming, PeerError};
use serde::{Deserialize, Serialize};
use tokio::sync::futures::OwnedNotified;

use super::holder::describe_cut;
use super::link::Link;
use super::peers::{MAX_MESSAGE, RECEIVE};
use super::slots::{Slot, Turn};
use super::{Copier, Peer};

/// The records that allow a stream may arrive after its offer. It is judged this often, with this pause in between.
const JUDGEMENTS: usize = 10;
const JUDGEMENT_PAUSE: Duration = Duration::from_millis(100);

/// Why a node does not take a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// It has a later state of this root.
    Diverged(VolumeName),
    /// It cannot take this root, for this reason.
    Unfit(VolumeName, String),
    Failed(MoveFailure),
    /// It has not answered, for this reason. No node sends this.
    #[serde(skip)]
    Unreachable(String),
}

impl From<OfferError> for Refusal {
    fn from(error: OfferError) -> Self {
        match error {
            OfferError::Unfit(name, why) => Self::Unfit(name, why),
            OfferError::Failed(failure) => Self::Failed(failure),
        }
    }
}

impl From<MoveFailure> for Refusal {
    fn from(failure: MoveFailure) -> Self {
        Self::Failed(failure)
    }
}

/// Sorts an error of the stream that carries an offer.
fn judge_link(peer: &Peer, error: impl Into<PeerError>) -> Refusal {
    match peer.judge(error) {
        MoveFailure::Transient(why) => Refusal::Unreachable(why),
        refused @ MoveFailure::Permanent(_) => Refusal::Failed(refused),
    }
}

/// A stream that this node has accepted.
struct Reception {
    group: GroupId,
    slot: Slot,
    turn: Turn,
    interrupted: OwnedNotified,
    roots: Vec<CopiedRoot>,
    /// The kind of point that the last cut becomes first, if any.
    last_point: Option<PointKind>,
    /// The age of the last cut, if the stream continues it.
    copy_age: Option<Duration>,
    /// Set for the stream of a move.
    seal: Option<Seal>,
    home_boot: Option<String>,
}

/// This agent, as the thread of a stream sees it.
struct Context {
    copier: Copier,
    runtime: tokio::runtime::Handle,
    group: GroupId,
    home_boot: Option<String>,
}

impl StreamContext for Context {
    fn home_boot(&self) -> Option<&str> {
        self.home_boot.as_deref()
    }

    fn make_room(&self) {
        self.runtime.block_on(self.copier.make_room(self.group));
    }

    fn on_damage(&self) {
        let _upkeep_repeats_it = self.runtime.block_on(self.copier.report_set_aside(self.group));
    }
}

/// The age of a copy's last cut. None unless that is whole, and has all these roots. Blocks.
fn measure_copy_age(copy: &GroupCopy, roots: &[CopiedRoot]) -> Option<Duration> {
    let cut = copy.cut().filter(|cut| cut.check_present().is_ok())?;
    let has_all = roots.iter().all(|root| cut.members.iter().any(|member| member.root.name == root.name));
    clock::wall().0.checked_sub(cut.at.0).filter(|_| has_all).map(Duration::from_millis)
}

impl Copier {
    /// Returns the stream once the peer has accepted the offer, with the age of its copy. The peer may be this node.
    pub(super) async fn offer(
        &self,
        peer: &Peer,
        offer: &Offer,
        transfer: &Transfer,
    ) -> Result<(Link, Option<Duration>), Refusal> {
        let answer = self.send_offer(peer, offer).await;
        if matches!(answer, Err(Refusal::Diverged(_))) {
            // The stream before this one may have made a last cut since the marks were read.
            let present = self.drivers.offer_data(transfer, peer.id, offer.moving).await.map_err(MoveFailure::from)?;
            if present.data() != offer.data() {
                return Err(MoveFailure::Transient("the last stream had not ended yet".to_owned()).into());
            }
        }
        answer
    }

    async fn send_offer(&self, peer: &Peer, offer: &Offer) -> Result<(Link, Option<Duration>), Refusal> {
        if peer.id == self.me {
            let mut offer = offer.clone();
            offer.is_to_itself = true;
            let reception = self.accept(self.me, &offer).await?;
            let (near, far) = Link::pair().map_err(|error| peer.judge(error))?;
            let age = reception.copy_age;
            tokio::spawn(self.clone().receive(reception, far));
            return Ok((near, age));
        }
        let mut stream = RECEIVE.open(&self.net, peer.id, &()).await.map_err(|error| judge_link(peer, error))?;
        stream.write_line(offer).await.map_err(|error| judge_link(peer, error))?;
        match stream.read_line(MAX_MESSAGE).await.map_err(|error| judge_link(peer, error))? {
            Ok(age) => Ok((Link::Remote(stream), age)),
            Err(Refusal::Failed(failure)) => Err(peer.blame(failure).into()),
            Err(other) => Err(other),
        }
    }

    /// Answers another node's offer, and takes its stream.
    pub(crate) async fn serve_receive(self, incoming: Incoming) -> io::Result<()> {
        let from = incoming.peer;
        let mut stream = incoming.accept().await?;
        let offer: Offer = stream.read_line(MAX_MESSAGE).await?;
        let accepted = self.accept(from, &offer).await;
        stream.write_line(&accepted.as_ref().map(|reception| reception.copy_age)).await?;
        if let Ok(reception) = accepted {
            self.receive(reception, Link::Remote(stream)).await;
        }
        Ok(())
    }

    /// Returns the kind of point that the last cut has to become first, if any.
    async fn judge(&self, from: NodeId, offer: &Offer, slot: &Slot) -> Result<Option<PointKind>, Refusal> {
        let mut reason = String::new();
        for _ in 0..JUDGEMENTS {
            let group = offer.group;
            let data = offer.data();
            let held = slot.copy.cut().map(describe_cut);
            let verdict = self.ask(move |agent| match agent.node.current_view() {
                Some(view) => judge_offer(view, from, group, &data, held.as_ref()),
                None => Verdict::NotNow("its agent is starting".to_owned()),
            });
            match verdict.await? {
                Verdict::Accept { last_point } => return Ok(last_point),
                Verdict::Diverged(name) => return Err(Refusal::Diverged(name)),
                Verdict::NotNow(why) => reason = why,
            }
            tokio::time::sleep(JUDGEMENT_PAUSE).await;
        }
        Err(MoveFailure::Transient(reason).into())
    }

    async fn accept(&self, from: NodeId, offer: &Offer) -> Result<Reception, Refusal> {
        let slot = self.slot(offer.group).await?;
        // A former home must not interrupt the stream of the present one. Only the second verdict is of the last cut.
        self.judge(from, offer, &slot).await?;
        let turn = slot.take_turn().await;
        let interrupted = slot.interrupt.clone().notified_owned();
        let last_point = self.judge(from, offer, &slot).await?;
        let roots = self.drivers.accept_data(offer).await?;
        self.pursue_in_turn(offer.group, Goal::Receive, &turn).await?;
        let in_the_way = if offer.may_replace { InTheWay::IsRenamed } else { InTheWay::Stays };
        let seal = offer.moving.map(|id| Seal { id, group: offer.group, renewed: None, in_the_way });
        let measured = roots.clone();
        let copy_age = slot.run(move |copy| Ok(measure_copy_age(copy, &measured))).await?;
        let copy_age = copy_age.filter(|_| last_point.is_none());
        let home_boot = offer.boot.clone();
        Ok(Reception { group: offer.group, slot, turn, interrupted, roots, last_point, copy_age, seal, home_boot })
    }

    /// Takes a stream until it ends. Its sender learns of any error.
    async fn receive(self, reception: Reception, link: Link) {
        let Reception { group, slot, turn, interrupted, roots, last_point, seal, home_boot, .. } = reception;
        let context = Context { copier: self.clone(), runtime: tokio::runtime::Handle::current(), group, home_boot };
        slot.was_fed.store(true, Ordering::Relaxed);
        let drivers = self.drivers.clone();
        let received = link.run(move |channel| {
            let _turn = turn;
            let record = |cut: &Cut| seal.map_or(Ok(()), |seal| drivers.seal_data(seal, &cut.members));
            let result = slot.copy.receive_in(&context, &roots, last_point, channel, record);
            tracing::debug!(?result, "a stream of data has ended");
            result.is_err_and(|error| slot.copy.shares_full_disk(&error))
        });
        let lacks_room = tokio::select! {
            lacks_room = received => lacks_room == Ok(true),
            () = interrupted => false,
        };
        if lacks_room {
            self.make_room(group).await;
        }
    }

    async fn make_room(&self, group: GroupId) {
        if let Err(error) = self.pursue(group, Goal::MakeRoom).await {
            tracing::warn!(%group, %error, "cannot make room for a copy");
        }
    }
}
