//! The member table: every node in the roster and its state, indexed by short id.
//!
//! The table is nearly identical on all nodes, so it is stored in copy-on-write pages. Only the data from direct
//! contact is private to a node. Simulated nodes with the same initial state share one table, which stays in the CPU
//! cache. The table includes the local node (its owner), so that all copies are equal. Lookups skip that entry.
//!
//! This module also defines SWIM's precedence between two updates about a member.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::identity::Boot;
use super::message::{Status, Update};
use crate::contract::MemberState;
use crate::id::{Generation, NodeId};
use crate::rng::Rng;

/// Members per page. Changing one member copies a kilobyte.
const PAGE: usize = 32;
/// How far around a guessed index a lookup searches first. That suffices for a few thousand members.
const NEAR: usize = 32;

/// The known state of one node in the roster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    /// `None` until the node is first heard of.
    pub(super) boot: Option<Boot>,
    pub(super) incarnation: u16,
    pub(super) state: MemberState,
    /// True if this node assumed the state while cut off. Such a state is not gossiped, and any report overrides it.
    pub(super) local_only: bool,
}

impl Peer {
    pub(super) const fn new(node: NodeId) -> Self {
        Self { node, boot: None, incarnation: 0, state: MemberState::Suspect, local_only: false }
    }

    /// True while the member has not been heard of in this boot and is not yet considered down.
    pub(super) fn is_awaited(&self) -> bool {
        self.boot.is_none() && self.state == MemberState::Suspect
    }

    /// The member's boot, if it is known and the member is alive or suspect.
    pub(super) fn active(&self) -> Option<Boot> {
        self.boot.filter(|_| matches!(self.state, MemberState::Alive | MemberState::Suspect))
    }

    /// True if `update` is a suspicion that the member has already refuted.
    pub(super) fn has_refuted(&self, update: &Update) -> bool {
        let is_suspicion = matches!(update.status, Status::Suspect { .. }) && self.boot == Some(update.id.boot);
        is_suspicion && self.state == MemberState::Alive && self.incarnation > update.incarnation
    }

    /// True if an update is newer than the stored state. Down is final for an identity, so the member must return with
    /// a new one. A higher incarnation refutes a suspicion, and only the member itself raises its incarnation.
    pub(super) fn is_overruled_by(&self, boot: Boot, incarnation: u16, status: Status) -> bool {
        match self.boot {
            Some(held) if boot < held => return false,
            Some(held) if boot == held => {}
            Some(_) | None => return true,
        }
        match (self.state, status) {
            (_, Status::Down) if self.local_only => true,
            (MemberState::Suspect | MemberState::Down, Status::Alive) if self.local_only => {
                incarnation >= self.incarnation
            }
            (MemberState::Down | MemberState::Left, _) => false,
            (MemberState::Alive | MemberState::Suspect, Status::Down) => true,
            (MemberState::Alive, Status::Suspect { .. }) => incarnation >= self.incarnation,
            (MemberState::Alive, Status::Alive) | (MemberState::Suspect, Status::Alive | Status::Suspect { .. }) => {
                incarnation > self.incarnation
            }
        }
    }
}

/// The member table. Indexes passed to `at` skip the owner.
#[derive(Clone, Debug)]
pub(crate) struct MemberTable {
    /// The short ids in ascending order, including the owner's.
    shorts: Arc<Vec<u64>>,
    /// The members in the order of `shorts`. All pages except the last are full.
    pages: Vec<Arc<[Peer]>>,
    /// The owner's index.
    mine: usize,
    /// Direct contact with each member, in the order of `shorts`. Empty until the first contact.
    heard: Vec<Contact>,
    /// Clock offsets that are too large for a `Contact`.
    far: BTreeMap<u64, i64>,
}

/// Direct contact with a member in this boot: its wall clock minus ours in milliseconds, as of its last packet. It
/// takes only four bytes, because every node stores one for every other node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Contact(i32);

impl Contact {
    const NOTHING: Self = Self(i32::MIN);
    /// The member was heard, but its offset is unknown. Frames carry no clock.
    const NO_OFFSET: Self = Self(i32::MIN + 1);
    /// The offset exceeds three weeks, so it is stored in `far`.
    const FAR: Self = Self(i32::MIN + 2);
}

impl MemberTable {
    /// Creates a table that contains only its owner.
    pub(super) fn new(me: NodeId) -> Self {
        let page: Arc<[Peer]> = Arc::from([Peer::new(me)]);
        Self {
            shorts: Arc::new(Vec::from([me.short()])),
            pages: Vec::from([page]),
            mine: 0,
            heard: Vec::new(),
            far: BTreeMap::new(),
        }
    }

    /// Creates a table of live members, owned by the first of them. Returns `None` if the list is empty.
    pub(crate) fn from_alive(alive: &[(NodeId, Generation)]) -> Option<Self> {
        let mut alive = alive.to_vec();
        alive.sort_unstable();
        let peer = |(node, generation): &(NodeId, Generation)| Peer {
            boot: Some(Boot::new(*generation, 0)),
            state: MemberState::Alive,
            ..Peer::new(*node)
        };
        let pages: Vec<Arc<[Peer]>> = alive.chunks(PAGE).map(|page| page.iter().map(peer).collect()).collect();
        let shorts = Arc::new(alive.iter().map(|(node, _)| node.short()).collect());
        (!alive.is_empty()).then_some(Self { shorts, pages, mine: 0, heard: Vec::new(), far: BTreeMap::new() })
    }

    /// Returns a copy of the table owned by `me`, or `None` if `me` is not in it.
    pub(super) fn for_owner(&self, me: NodeId) -> Option<Self> {
        let mine = self.find(me.short()).ok()?;
        Some(Self { mine, heard: Vec::new(), far: BTreeMap::new(), ..self.clone() })
    }

    /// Finds a node's index like `binary_search`. Short ids are hashes, so interpolation gives a first guess, and the
    /// id found there corrects it to within two or three steps. Skewed ids fall back to a binary search.
    fn find(&self, short: u64) -> Result<usize, usize> {
        let shorts = &self.shorts[..];
        let len = self.shorts.len();
        // The expected number of members within an id distance, if ids are spread evenly.
        let between = |distance: u64| usize::try_from((u128::from(distance) * len as u128) >> 64).unwrap_or(0);
        let guess = between(short);
        let there = shorts[guess];
        let mut index = if there < short {
            (guess + between(short - there)).min(len)
        } else {
            guess.saturating_sub(between(there - short))
        };
        let low = index.saturating_sub(NEAR);
        let high = (index + NEAR).min(len);
        index -= shorts[low..index].iter().rev().take_while(|other| **other >= short).count();
        index += shorts[index..high].iter().take_while(|other| **other < short).count();
        if index == low || index == high {
            return shorts.binary_search(&short);
        }
        if shorts[index] == short { Ok(index) } else { Err(index) }
    }

    /// The index of a member other than the owner.
    fn index_of(&self, short: u64) -> Option<usize> {
        self.find(short).ok().filter(|index| *index != self.mine)
    }

    fn peer(&self, index: usize) -> Option<Peer> {
        self.pages.get(index / PAGE)?.get(index % PAGE).copied()
    }

    pub(super) fn get(&self, short: u64) -> Option<Peer> {
        self.peer(self.index_of(short)?)
    }

    /// Updates an existing member.
    pub(super) fn set(&mut self, peer: Peer) {
        let Some(index) = self.index_of(peer.node.short()) else { return };
        let page = self.pages.get_mut(index / PAGE).map(Arc::make_mut);
        if let Some(entry) = page.and_then(|page| page.get_mut(index % PAGE)) {
            *entry = peer;
        }
    }

    pub(super) fn contains(&self, short: u64) -> bool {
        self.index_of(short).is_some()
    }

    /// Adds a node, unless it is already present.
    pub(super) fn insert(&mut self, peer: Peer) {
        let Err(index) = self.find(peer.node.short()) else { return };
        Arc::make_mut(&mut self.shorts).insert(index, peer.node.short());
        self.mine += usize::from(index <= self.mine);
        if !self.heard.is_empty() {
            self.heard.insert(index, Contact::NOTHING);
        }
        let mut at = index % PAGE;
        let mut next = peer;
        for page in &mut self.pages[index / PAGE..] {
            if page.len() < PAGE {
                let (before, behind) = page.split_at(at);
                *page = before.iter().chain([&next]).chain(behind).copied().collect();
                return;
            }
            // The last member of a full page moves to the next page.
            let page = Arc::make_mut(page);
            page[at..].rotate_right(1);
            next = core::mem::replace(&mut page[at], next);
            at = 0;
        }
        self.pages.push(Arc::from([next]));
    }

    /// Removes a member other than the owner.
    pub(super) fn remove(&mut self, short: u64) -> Option<Peer> {
        let index = self.index_of(short)?;
        Arc::make_mut(&mut self.shorts).remove(index);
        self.mine -= usize::from(index < self.mine);
        if !self.heard.is_empty() {
            self.heard.remove(index);
            self.far.remove(&short);
        }
        let pages = self.pages.split_off(index / PAGE);
        let mut peers: Vec<Peer> = pages.iter().flat_map(|page| page.iter().copied()).collect();
        let removed = peers.remove(index % PAGE);
        self.pages.extend(peers.chunks(PAGE).map(Arc::<[Peer]>::from));
        Some(removed)
    }

    /// All members except the owner, ordered by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = Peer> {
        let all = self.pages.iter().flat_map(|page| page.iter()).enumerate();
        all.filter(|(index, _)| *index != self.mine).map(|(_, peer)| *peer)
    }

    /// The number of members, excluding the owner.
    pub(super) fn len(&self) -> usize {
        self.shorts.len() - 1
    }

    /// The member at an index that skips the owner.
    pub(super) fn at(&self, index: usize) -> Option<Peer> {
        self.peer(index + usize::from(index >= self.mine))
    }

    /// The other members in ring order, starting after the owner.
    pub(super) fn successors(&self) -> impl Iterator<Item = Peer> {
        self.iter_from(self.mine)
    }

    /// The other members in ring order, starting at a random index.
    pub(super) fn random_ring<'a>(&'a self, rng: &mut Rng) -> impl Iterator<Item = Peer> + use<'a> {
        self.iter_from(usize::try_from(rng.below(self.len() as u64)).unwrap_or(0))
    }

    fn iter_from(&self, begin: usize) -> impl Iterator<Item = Peer> {
        (begin..self.len()).chain(0..begin).filter_map(|index| self.at(index))
    }

    fn contact_mut(&mut self, short: u64) -> Option<&mut Contact> {
        let index = self.index_of(short)?;
        if self.heard.is_empty() {
            self.heard.resize(self.shorts.len(), Contact::NOTHING);
        }
        self.heard.get_mut(index)
    }

    /// Records direct contact with a member. Returns false if it is not in the table.
    pub(super) fn mark_contact(&mut self, short: u64) -> bool {
        let Some(heard) = self.contact_mut(short) else { return false };
        if *heard == Contact::NOTHING {
            *heard = Contact::NO_OFFSET;
        }
        true
    }

    /// Records a member's clock offset in milliseconds, taken from a packet.
    pub(super) fn set_offset(&mut self, short: u64, offset: i64) {
        let near = i32::try_from(offset).ok().filter(|offset| *offset > Contact::FAR.0);
        let Some(heard) = self.contact_mut(short) else { return };
        *heard = near.map_or(Contact::FAR, Contact);
        if near.is_some() {
            self.far.remove(&short);
        } else {
            self.far.insert(short, offset);
        }
    }

    /// Discards all clock offsets, but remembers which members were heard.
    pub(super) fn forget_offsets(&mut self) {
        self.heard.iter_mut().filter(|heard| **heard != Contact::NOTHING).for_each(|heard| *heard = Contact::NO_OFFSET);
        self.far.clear();
    }

    /// True if this boot has had direct contact with the member.
    pub(super) fn has_contact(&self, short: u64) -> bool {
        let heard = self.index_of(short).and_then(|index| self.heard.get(index));
        heard.is_some_and(|heard| *heard != Contact::NOTHING)
    }

    /// A member's clock minus ours in milliseconds, if known.
    pub(super) fn offset(&self, short: u64) -> Option<i64> {
        self.offset_of(short, *self.heard.get(self.index_of(short)?)?)
    }

    /// The known clock offsets of all live members.
    pub(super) fn offsets(&self) -> impl Iterator<Item = i64> {
        let all = self.pages.iter().flat_map(|page| page.iter()).zip(&self.heard).enumerate();
        let alive = all.filter(|(index, (peer, _))| *index != self.mine && peer.state == MemberState::Alive);
        alive.filter_map(|(_, (peer, heard))| self.offset_of(peer.node.short(), *heard))
    }

    fn offset_of(&self, short: u64, heard: Contact) -> Option<i64> {
        match heard {
            Contact::NOTHING | Contact::NO_OFFSET => None,
            Contact::FAR => self.far.get(&short).copied(),
            Contact(offset) => Some(i64::from(offset)),
        }
    }
}

/// The order of probes. Each round steps through the table with a random stride that visits every index once. This
/// gives SWIM's round robin (section 4.3) without storing and shuffling a list of all members.
#[derive(Debug, Default)]
pub(super) struct ProbeOrder {
    index: usize,
    stride: usize,
    /// The table size for this round. `left` counts the indexes that the round has yet to visit.
    round: usize,
    left: usize,
}

impl ProbeOrder {
    /// Returns the next index below `count`. A change in the table's size starts a new round.
    pub(super) fn next(&mut self, count: usize, rng: &mut Rng) -> Option<usize> {
        if count == 0 {
            return None;
        }
        if self.left == 0 || self.round != count {
            let mut draw = || usize::try_from(rng.below(count as u64)).unwrap_or(0);
            let begin = draw();
            let mut stride = draw() + 1;
            while common_divisor(stride, count) != 1 {
                stride = draw() + 1;
            }
            *self = Self { index: begin, stride, round: count, left: count };
        }
        let index = self.index;
        self.index = (self.index + self.stride) % count;
        self.left -= 1;
        Some(index)
    }
}

/// The greatest common divisor, by Euclid's algorithm.
const fn common_divisor(mut a: usize, mut b: usize) -> usize {
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Seed;

    #[test]
    fn find_matches_binary_search_for_any_id_distribution() {
        let mut rng = Seed(1).rng();
        let spread = |rng: &mut Rng, _: u64| rng.next_u64();
        let crowded = |rng: &mut Rng, n: u64| (1 << 63) + n * 5 + rng.below(3);
        let ends = |rng: &mut Rng, n: u64| {
            if n.is_multiple_of(2) { rng.below(9) } else { u64::MAX - rng.below(9) }
        };
        for make in [spread, crowded, ends] {
            let mut table = MemberTable::new(NodeId([0; 16]));
            for size in 0..300 {
                let short = make(&mut rng, size);
                let near = [0, 1, short.wrapping_sub(1), short, short.wrapping_add(1), 1 << 63, u64::MAX];
                for wanted in near {
                    assert_eq!(table.find(wanted), table.shorts.binary_search(&wanted));
                }
                if let Err(index) = table.find(short) {
                    Arc::make_mut(&mut table.shorts).insert(index, short);
                }
            }
        }
    }

    /// Random inserts, removals and updates keep the members ordered, with the right offsets, for any owner.
    #[test]
    fn table_matches_a_map_and_clones_are_unaffected() {
        let mut rng = Seed(3).rng();
        let me = NodeId([100; 16]);
        let mut table = MemberTable::new(me);
        let mut oracle = BTreeMap::new();
        let mut copies = Vec::new();
        for step in 0_i64..4_000 {
            let node = NodeId([u8::try_from(rng.below(if step < 2_000 { 250 } else { 110 })).expect("below 256"); 16]);
            let short = node.short();
            match rng.below(6) {
                _ if node == me => assert!(table.get(short).is_none() && !table.mark_contact(short)),
                0..=2 => {
                    table.insert(Peer::new(node));
                    oracle.entry(short).or_insert((0, None));
                }
                3 => {
                    assert_eq!(table.remove(short).map(|peer| peer.node.short()), oracle.remove(&short).map(|_| short))
                }
                4 => {
                    // Some clocks are decades ahead or behind.
                    let offset = if step % 3 == 0 { (step - 2_000) * 1_000_000_000 } else { step };
                    table.set_offset(short, offset);
                    oracle.entry(short).and_modify(|(_, stored)| *stored = Some(offset));
                }
                _ => {
                    let peer = table.get(short).map(|peer| Peer { incarnation: peer.incarnation + 1, ..peer });
                    if let Some(peer) = peer {
                        table.set(peer);
                    }
                    oracle.entry(short).and_modify(|(incarnation, _)| *incarnation += 1);
                    copies.push((table.clone(), oracle.clone()));
                }
            }
            let others =
                table.iter().map(|peer| (peer.node.short(), (peer.incarnation, table.offset(peer.node.short()))));
            assert!(others.eq(oracle.iter().map(|(short, held)| (*short, *held))), "step {step}");
            assert_eq!((table.len(), table.successors().count()), (oracle.len(), oracle.len()));
            assert!(table.pages.iter().rev().skip(1).all(|page| page.len() == PAGE));
            assert!(table.far.keys().all(|short| table.contains(*short)));
        }
        for (copy, before) in copies {
            assert!(copy.iter().map(|peer| peer.incarnation).eq(before.values().map(|(incarnation, _)| *incarnation)));
        }
        let other = oracle.keys().next().copied().map(|short| NodeId([short.to_be_bytes()[0]; 16]));
        let other = other.and_then(|other| Some((other, table.for_owner(other)?)));
        let (other, others) = other.expect("the node is in the table");
        assert!(others.contains(me.short()) && !others.contains(other.short()) && !others.has_contact(me.short()));
    }

    #[test]
    fn probe_order_visits_every_index_once_per_round() {
        let mut rng = Seed(2).rng();
        let mut probe_order = ProbeOrder::default();
        assert_eq!(probe_order.next(0, &mut rng), None);
        for count in [1, 2, 3, 12, 97, 360, 1_000] {
            for _round in 0..3 {
                let mut seen: Vec<usize> = (0..count).filter_map(|_| probe_order.next(count, &mut rng)).collect();
                seen.sort_unstable();
                assert!(seen.into_iter().eq(0..count), "{count}");
            }
        }
        assert!(probe_order.next(7, &mut rng).is_some_and(|index| index < 7), "a smaller table starts a new round");
    }
}
