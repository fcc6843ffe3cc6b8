//! The book: the rostered nodes, by short id, and what we hold of them.
//!
//! What a flock says of its members is the same almost everywhere. So the table lies in pages that copies share until a page
//! changes, and only what a node has heard itself is its own. Virtual nodes that began alike hold one book between them, which
//! stays in the processor's cache. The node itself stands in the table as well, or no two would be alike, and is passed over.
//!
//! It also says which of two claims about a member is the newer one, SWIM's order of precedence. Never: a member twice, an
//! opinion of its own.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::identity::Boot;
use super::message::{Claim, Line};
use crate::contract::MemberState;
use crate::id::{Generation, NodeId};
use crate::rng::Rng;

/// Members of a page: a change of one member copies a kilobyte.
const PAGE: usize = 32;
/// The places around a guess where a member is looked for first; among some thousands it is there.
const NEAR: usize = 32;

/// What we know of one rostered node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    /// None until first heard of.
    pub(super) boot: Option<Boot>,
    pub(super) incarnation: u16,
    pub(super) state: MemberState,
    /// The state is what we concluded while we heard nobody at all. Nobody else was told, and anybody's word is better.
    pub(super) alone: bool,
}

impl Peer {
    pub(super) const fn new(node: NodeId) -> Self {
        Self { node, boot: None, incarnation: 0, state: MemberState::Suspect, alone: false }
    }

    /// True while nothing was heard of it in this boot, and it may come up yet.
    pub(super) fn is_awaited(&self) -> bool {
        self.boot.is_none() && self.state == MemberState::Suspect
    }

    /// Of which boot of it we know, and hold it for alive or suspect.
    pub(super) fn active(&self) -> Option<Boot> {
        self.boot.filter(|_| matches!(self.state, MemberState::Alive | MemberState::Suspect))
    }

    /// True if it has contradicted this suspicion since.
    pub(super) fn has_refuted(&self, line: &Line) -> bool {
        let is_suspicion = matches!(line.claim, Claim::Suspect { .. }) && self.boot == Some(line.id.boot);
        is_suspicion && self.state == MemberState::Alive && self.incarnation > line.incarnation
    }

    /// True if a claim about it is newer than what we hold. Down is final for a boot: it comes back as another one. A
    /// suspicion is contradicted by a higher incarnation, which only the member itself sets.
    pub(super) fn is_overruled_by(&self, boot: Boot, incarnation: u16, claim: Claim) -> bool {
        match self.boot {
            Some(held) if boot < held => return false,
            Some(held) if boot == held => {}
            Some(_) | None => return true,
        }
        match (self.state, claim) {
            (_, Claim::Down) if self.alone => true,
            (MemberState::Suspect | MemberState::Down, Claim::Alive) if self.alone => incarnation >= self.incarnation,
            (MemberState::Down | MemberState::Left, _) => false,
            (MemberState::Alive | MemberState::Suspect, Claim::Down) => true,
            (MemberState::Alive, Claim::Suspect { .. }) => incarnation >= self.incarnation,
            (MemberState::Alive, Claim::Alive) | (MemberState::Suspect, Claim::Alive | Claim::Suspect { .. }) => {
                incarnation > self.incarnation
            }
        }
    }
}

/// The table. What others are asked for by place counts without us.
#[derive(Clone, Debug)]
pub(crate) struct Book {
    /// Ascending, ours among them.
    shorts: Arc<Vec<u64>>,
    /// In the same order, all pages but the last one full.
    pages: Vec<Arc<[Peer]>>,
    /// Our own place.
    mine: usize,
    /// What we heard ourselves, in the same order; empty until the first word of anybody.
    heard: Vec<Heard>,
    /// Offsets that are too large to be kept there.
    far: BTreeMap<u64, i64>,
}

/// What we heard of a member ourselves in this boot: its wall clock minus ours, in milliseconds, as of its last packet. Four
/// bytes, since each node keeps one for each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Heard(i32);

impl Heard {
    const NOTHING: Self = Self(i32::MIN);
    /// A frame, which does not tell the clock.
    const WORD: Self = Self(i32::MIN + 1);
    /// The clocks are more than three weeks apart.
    const FAR: Self = Self(i32::MIN + 2);
}

impl Book {
    /// A book in which only its owner stands.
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

    /// A book of members that live, in the hands of one of them; none if there is nobody.
    pub(crate) fn of(alive: &[(NodeId, Generation)]) -> Option<Self> {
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

    /// The same book in the hands of another node that stands in it.
    pub(super) fn held_by(&self, me: NodeId) -> Option<Self> {
        let mine = self.find(me.short()).ok()?;
        Some(Self { mine, heard: Vec::new(), far: BTreeMap::new(), ..self.clone() })
    }

    /// Where a node is or would be. Short ids are hashes, so that the place is guessed, and the guess mended by how far
    /// off the id is that stands there: then it mostly is two or three steps away. Chosen ids may need a binary search.
    fn find(&self, short: u64) -> Result<usize, usize> {
        let (shorts, len) = (&self.shorts[..], self.shorts.len());
        // So many members lie between two ids that are so far apart, if all are spread evenly.
        let between = |distance: u64| usize::try_from((u128::from(distance) * len as u128) >> 64).unwrap_or(0);
        let guess = between(short);
        let there = shorts[guess];
        let mut place = if there < short {
            (guess + between(short - there)).min(len)
        } else {
            guess.saturating_sub(between(there - short))
        };
        let (low, high) = (place.saturating_sub(NEAR), (place + NEAR).min(len));
        place -= shorts[low..place].iter().rev().take_while(|other| **other >= short).count();
        place += shorts[place..high].iter().take_while(|other| **other < short).count();
        if place == low || place == high {
            return shorts.binary_search(&short);
        }
        if shorts[place] == short { Ok(place) } else { Err(place) }
    }

    /// Where another node is.
    fn place_of(&self, short: u64) -> Option<usize> {
        self.find(short).ok().filter(|place| *place != self.mine)
    }

    fn peer(&self, place: usize) -> Option<Peer> {
        self.pages.get(place / PAGE)?.get(place % PAGE).copied()
    }

    pub(super) fn get(&self, short: u64) -> Option<Peer> {
        self.peer(self.place_of(short)?)
    }

    /// Writes down what is now known of a member that is there.
    pub(super) fn set(&mut self, peer: Peer) {
        let Some(place) = self.place_of(peer.node.short()) else { return };
        let page = self.pages.get_mut(place / PAGE).map(Arc::make_mut);
        if let Some(entry) = page.and_then(|page| page.get_mut(place % PAGE)) {
            *entry = peer;
        }
    }

    pub(super) fn contains(&self, short: u64) -> bool {
        self.place_of(short).is_some()
    }

    /// Adds a node that is not there.
    pub(super) fn insert(&mut self, peer: Peer) {
        let Err(place) = self.find(peer.node.short()) else { return };
        Arc::make_mut(&mut self.shorts).insert(place, peer.node.short());
        self.mine += usize::from(place <= self.mine);
        if !self.heard.is_empty() {
            self.heard.insert(place, Heard::NOTHING);
        }
        let (mut at, mut next) = (place % PAGE, peer);
        for page in &mut self.pages[place / PAGE..] {
            if page.len() < PAGE {
                let (before, behind) = page.split_at(at);
                *page = before.iter().chain([&next]).chain(behind).copied().collect();
                return;
            }
            // Whoever stands last in a full page moves to the next one.
            let page = Arc::make_mut(page);
            page[at..].rotate_right(1);
            next = core::mem::replace(&mut page[at], next);
            at = 0;
        }
        self.pages.push(Arc::from([next]));
    }

    /// Takes another node out.
    pub(super) fn remove(&mut self, short: u64) -> Option<Peer> {
        let place = self.place_of(short)?;
        Arc::make_mut(&mut self.shorts).remove(place);
        self.mine -= usize::from(place < self.mine);
        if !self.heard.is_empty() {
            self.heard.remove(place);
            self.far.remove(&short);
        }
        let pages = self.pages.split_off(place / PAGE);
        let mut peers: Vec<Peer> = pages.iter().flat_map(|page| page.iter().copied()).collect();
        let removed = peers.remove(place % PAGE);
        self.pages.extend(peers.chunks(PAGE).map(Arc::<[Peer]>::from));
        Some(removed)
    }

    /// All others, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Peer> {
        let all = self.pages.iter().flat_map(|page| page.iter()).enumerate();
        all.filter(|(place, _)| *place != self.mine).map(|(_, peer)| *peer)
    }

    /// How many others there are.
    pub(super) fn len(&self) -> usize {
        self.shorts.len() - 1
    }

    /// One of the others.
    pub(super) fn at(&self, place: usize) -> Option<Peer> {
        self.peer(place + usize::from(place >= self.mine))
    }

    /// Those behind us, then those before us: ids are hashes, and the table is a ring of them.
    pub(super) fn behind(&self) -> impl Iterator<Item = Peer> {
        self.from(self.mine)
    }

    /// Members from a random place on, each once, around the table.
    pub(super) fn around<'a>(&'a self, rng: &mut Rng) -> impl Iterator<Item = Peer> + use<'a> {
        self.from(usize::try_from(rng.below(self.len() as u64)).unwrap_or(0))
    }

    fn from(&self, begin: usize) -> impl Iterator<Item = Peer> {
        (begin..self.len()).chain(0..begin).filter_map(|place| self.at(place))
    }

    fn hears(&mut self, short: u64) -> Option<&mut Heard> {
        let place = self.place_of(short)?;
        if self.heard.is_empty() {
            self.heard.resize(self.shorts.len(), Heard::NOTHING);
        }
        self.heard.get_mut(place)
    }

    /// A member spoke to us. False if it does not stand here.
    pub(super) fn spoke(&mut self, short: u64) -> bool {
        let Some(heard) = self.hears(short) else { return false };
        if *heard == Heard::NOTHING {
            *heard = Heard::WORD;
        }
        true
    }

    /// A packet told how far a member's clock is from ours, in milliseconds.
    pub(super) fn told_offset(&mut self, short: u64, offset: i64) {
        let near = i32::try_from(offset).ok().filter(|offset| *offset > Heard::FAR.0);
        let Some(heard) = self.hears(short) else { return };
        *heard = near.map_or(Heard::FAR, Heard);
        if near.is_some() {
            self.far.remove(&short);
        } else {
            self.far.insert(short, offset);
        }
    }

    /// Forgets how far all clocks are from ours, and not who spoke.
    pub(super) fn forget_offsets(&mut self) {
        self.heard.iter_mut().filter(|heard| **heard != Heard::NOTHING).for_each(|heard| *heard = Heard::WORD);
        self.far.clear();
    }

    /// True if a member spoke to this boot.
    pub(super) fn has_spoken(&self, short: u64) -> bool {
        let heard = self.place_of(short).and_then(|place| self.heard.get(place));
        heard.is_some_and(|heard| *heard != Heard::NOTHING)
    }

    /// How far a member's clock is from ours in milliseconds, as far as it told.
    pub(super) fn offset(&self, short: u64) -> Option<i64> {
        self.offset_of(short, *self.heard.get(self.place_of(short)?)?)
    }

    /// The same of all that live.
    pub(super) fn offsets(&self) -> impl Iterator<Item = i64> {
        let all = self.pages.iter().flat_map(|page| page.iter()).zip(&self.heard).enumerate();
        let alive = all.filter(|(place, (peer, _))| *place != self.mine && peer.state == MemberState::Alive);
        alive.filter_map(|(_, (peer, heard))| self.offset_of(peer.node.short(), *heard))
    }

    fn offset_of(&self, short: u64, heard: Heard) -> Option<i64> {
        match heard {
            Heard::NOTHING | Heard::WORD => None,
            Heard::FAR => self.far.get(&short).copied(),
            Heard(offset) => Some(i64::from(offset)),
        }
    }
}

/// The order of probes: through the whole table in random strides that meet every place once, then in others. So each member
/// has its turn within a round (SWIM's round robin, section 4.3), and no list of all members has to be kept and shuffled.
#[derive(Debug, Default)]
pub(super) struct Strides {
    place: usize,
    stride: usize,
    /// Of how many places, and how many of them are still to come.
    round: usize,
    left: usize,
}

impl Strides {
    /// The next place of so many. A table that has grown or shrunk begins a new round.
    pub(super) fn next(&mut self, places: usize, rng: &mut Rng) -> Option<usize> {
        if places == 0 {
            return None;
        }
        if self.left == 0 || self.round != places {
            let mut draw = || usize::try_from(rng.below(places as u64)).unwrap_or(0);
            let begin = draw();
            let mut stride = draw() + 1;
            while common_divisor(stride, places) != 1 {
                stride = draw() + 1;
            }
            *self = Self { place: begin, stride, round: places, left: places };
        }
        let place = self.place;
        self.place = (self.place + self.stride) % places;
        self.left -= 1;
        Some(place)
    }
}

/// Euclid's.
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
    fn a_place_is_found_whatever_the_ids() {
        let mut rng = Seed(1).rng();
        let spread = |rng: &mut Rng, _: u64| rng.next_u64();
        let crowded = |rng: &mut Rng, n: u64| (1 << 63) + n * 5 + rng.below(3);
        let ends = |rng: &mut Rng, n: u64| {
            if n.is_multiple_of(2) { rng.below(9) } else { u64::MAX - rng.below(9) }
        };
        for make in [spread, crowded, ends] {
            let mut book = Book::new(NodeId([0; 16]));
            for size in 0..300 {
                let short = make(&mut rng, size);
                let near = [0, 1, short.wrapping_sub(1), short, short.wrapping_add(1), 1 << 63, u64::MAX];
                for wanted in near {
                    assert_eq!(book.find(wanted), book.shorts.binary_search(&wanted));
                }
                if let Err(place) = book.find(short) {
                    Arc::make_mut(&mut book.shorts).insert(place, short);
                }
            }
        }
    }

    /// Whatever comes and goes: the others in order, each with what was heard of it, whoever holds the book.
    #[test]
    fn it_is_a_table_of_the_others_and_copies_stay_as_they_were() {
        let (mut rng, me) = (Seed(3).rng(), NodeId([100; 16]));
        let (mut book, mut oracle) = (Book::new(me), BTreeMap::new());
        let mut copies = Vec::new();
        for step in 0_i64..4_000 {
            let node = NodeId([u8::try_from(rng.below(if step < 2_000 { 250 } else { 110 })).expect("below 256"); 16]);
            let short = node.short();
            match rng.below(6) {
                _ if node == me => assert!(book.get(short).is_none() && !book.spoke(short)),
                0..=2 => {
                    book.insert(Peer::new(node));
                    oracle.entry(short).or_insert((0, None));
                }
                3 => assert_eq!(book.remove(short).map(|peer| peer.node.short()), oracle.remove(&short).map(|_| short)),
                4 => {
                    // Of some the clock is decades ahead or behind.
                    let offset = if step % 3 == 0 { (step - 2_000) * 1_000_000_000 } else { step };
                    book.told_offset(short, offset);
                    oracle.entry(short).and_modify(|(_, told)| *told = Some(offset));
                }
                _ => {
                    let peer = book.get(short).map(|peer| Peer { incarnation: peer.incarnation + 1, ..peer });
                    peer.into_iter().for_each(|peer| book.set(peer));
                    oracle.entry(short).and_modify(|(incarnation, _)| *incarnation += 1);
                    copies.push((book.clone(), oracle.clone()));
                }
            }
            let others =
                book.iter().map(|peer| (peer.node.short(), (peer.incarnation, book.offset(peer.node.short()))));
            assert!(others.eq(oracle.iter().map(|(short, held)| (*short, *held))), "step {step}");
            assert_eq!((book.len(), book.behind().count()), (oracle.len(), oracle.len()));
            assert!(book.pages.iter().rev().skip(1).all(|page| page.len() == PAGE));
            assert!(book.far.keys().all(|short| book.contains(*short)));
        }
        for (copy, before) in copies {
            assert!(copy.iter().map(|peer| peer.incarnation).eq(before.values().map(|(incarnation, _)| *incarnation)));
        }
        let other = oracle.keys().next().copied().map(|short| NodeId([short.to_be_bytes()[0]; 16]));
        let other = other.and_then(|other| Some((other, book.held_by(other)?)));
        let (other, others) = other.expect("it stands in the book");
        assert!(others.contains(me.short()) && !others.contains(other.short()) && !others.has_spoken(me.short()));
    }

    #[test]
    fn strides_meet_every_place_once_a_round() {
        let (mut rng, mut strides) = (Seed(2).rng(), Strides::default());
        assert_eq!(strides.next(0, &mut rng), None);
        for places in [1, 2, 3, 12, 97, 360, 1_000] {
            for _round in 0..3 {
                let mut seen: Vec<usize> = (0..places).filter_map(|_| strides.next(places, &mut rng)).collect();
                seen.sort_unstable();
                assert!(seen.into_iter().eq(0..places), "{places}");
            }
        }
        assert!(strides.next(7, &mut rng).is_some_and(|place| place < 7), "it has shrunk in the middle of a round");
    }
}
