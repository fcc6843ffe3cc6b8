//! Crashes a copy at each step of its journal.

use std::collections::HashMap;

use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::blocks::hash_block;
use crate::packing::Unpacker;
use crate::tests::model::change_some;
use crate::tests::{Hosts, Tree, describe, make_cut};
use crate::wire::{Run, read_frame, read_payload};

impl GroupCopy {
    /// Returns once the files are those of the last cut.
    pub(crate) fn apply_journal(&self) {
        self.save_before_deletion().unwrap();
        self.catch_up(&mut self.take_files()).unwrap();
    }

    pub(crate) fn save_first_hourly(&self) -> Result<(), CopyError> {
        self.save_hourly().map(drop)
    }

    pub(crate) fn holds_cuts(&self) -> bool {
        self.deletions.lock().holds_cuts()
    }

    /// Works as if the home had confirmed the last cut for an hour.
    pub(crate) fn let_files_rest(&self) {
        self.ledger.lock().cut.as_mut().unwrap().at.0 += 3_600_000;
    }

    /// Keeps further cuts in the journal, as the saving of a point does.
    pub(crate) fn hold(&self) -> impl Sized {
        self.take_files()
    }
}

/// A copy of one root that applies each change at once, so that a test can look at it at each gap.
pub(crate) struct Shadow {
    staging: Staging,
    applier: Applier,
    /// Each block that was ever written, by its hash.
    blocks: HashMap<[u8; 12], Vec<u8>>,
}

impl Shadow {
    pub(crate) fn new(path: &Path) -> Self {
        ignore_missing(fs::remove_dir_all(path)).unwrap();
        Self { staging: Staging::open(path).unwrap(), applier: Applier::new(false), blocks: HashMap::new() }
    }

    /// Applies whole messages of a sender. Returns true if the last one is a gap.
    pub(crate) fn apply(&mut self, mut bytes: &[u8]) -> bool {
        let mut is_gap = false;
        let mut payload = Vec::new();
        while !bytes.is_empty() {
            let command = read_frame(&mut bytes).unwrap();
            read_payload(&command, &mut bytes, &mut payload).unwrap();
            is_gap = matches!(command, Command::Gap) || (is_gap && matches!(command, Command::ListMisses));
            let block = match command {
                Command::WritePacked { size, .. } => Unpacker::default().unpack(&payload, size).unwrap().to_vec(),
                _ => payload.clone(),
            };
            self.blocks.insert(hash_block(&block), block);
            match command {
                Command::Reuse(run) => self.reuse(&run),
                Command::ListMisses | Command::ListKept { .. } | Command::Inherit { .. } => {}
                Command::Select(_) | Command::List { .. } | Command::Commit(_) => {}
                Command::Describe { .. } | Command::Parents(_) => {}
                Command::Gap | Command::TailObstacle(_) | Command::FreezeCause(_) | Command::Clock(_) => {}
                change => self.applier.apply(&self.staging, change, &payload).unwrap(),
            }
        }
        is_gap
    }

    fn reuse(&mut self, run: &Run) {
        let start = u64::from(run.first) * u64::from(run.block_size);
        let mut bytes = Vec::new();
        for (count, hash) in (1..).zip(&run.hashes) {
            bytes.extend(&self.blocks[hash]);
            bytes.resize(count * run.block_size as usize, 0);
        }
        bytes.truncate(run.count_bytes() as usize);
        let write = Command::Write { offset: start, length: bytes.len() as u32 };
        self.applier.apply(&self.staging, write, &bytes).unwrap();
    }
}

/// A standby whose journal has cuts that are acknowledged, but not applied.
struct Crashed {
    hosts: Hosts,
    state: Vec<u8>,
    journal: Vec<u8>,
    /// The original at each cut, with the journal's length then. Only the first cut is applied.
    cuts: Vec<(Tree, usize)>,
}

impl Crashed {
    /// Calls `change` with the original and the index of each cut, before that cut.
    fn new(count: usize, mut change: impl FnMut(&Path, usize)) -> Self {
        let mut hosts = Hosts::new();
        // The point before a deletion would apply a part of the journal.
        hosts.is_protected = false;
        let original = hosts.path("original");
        let copy = Arc::clone(&hosts.group_copy);
        let mut sender = hosts.connect();
        let held = copy.hold();
        let mut cuts = Vec::new();
        for index in 0..count {
            change(&original, index);
            make_cut(&mut sender);
            cuts.push((describe(&original), fs::read(copy.folder.join(JOURNAL)).unwrap().len()));
        }
        drop(sender);
        hosts.join();
        drop(held);
        copy_tree(&hosts.copy(), &hosts.path("first"));
        let [state, journal] = [STATE, JOURNAL].map(|name| fs::read(copy.folder.join(name)).unwrap());
        Self { hosts, state, journal, cuts }
    }

    /// Returns to the first cut, with this journal. The root stays, because the cuts identify it.
    fn rewind(&mut self, journal: &[u8]) {
        for entry in fs::read_dir(self.hosts.copy()).unwrap() {
            apply::remove(&entry.unwrap().path()).unwrap();
        }
        let _may_lack_it = rustix::fs::removexattr(self.hosts.copy(), "user.note");
        copy_tree(&self.hosts.path("first"), &self.hosts.copy());
        fs::write(self.hosts.group_copy.folder.join(STATE), &self.state).unwrap();
        fs::write(self.hosts.group_copy.folder.join(JOURNAL), journal).unwrap();
        self.hosts.restart();
    }

    /// The offset after each record.
    fn list_steps(&self) -> Vec<u64> {
        let mut reader = JournalReader::open(&self.hosts.group_copy.folder.join(JOURNAL), 0).unwrap();
        std::iter::from_fn(|| reader.next(&mut Vec::new()).ok().map(|_| reader.offset)).collect()
    }

    /// Applies the journal up to an offset, and reopens the copy.
    fn crash_at(&mut self, offset: u64) {
        let copy = &self.hosts.group_copy;
        let end = copy.ledger.lock().unapplied.end;
        copy.ledger.lock().unapplied.end = offset;
        copy.apply_journal();
        // A barrier has stored the shortened end.
        let mut stored: Ledger = serde_json::from_slice(&fs::read(copy.folder.join(STATE)).unwrap()).unwrap();
        if stored.unapplied.end > 0 {
            stored.unapplied.end = end;
            fs::write(copy.folder.join(STATE), serde_json::to_vec(&stored).unwrap()).unwrap();
        }
        self.hosts.restart();
    }

    /// Crashes at each step, and again at an earlier step of the replay.
    fn assert_replays(mut self, label: &str) {
        let journal = self.journal.clone();
        let steps = self.list_steps();
        for (index, step) in steps.iter().enumerate() {
            self.rewind(&journal);
            self.crash_at(*step);
            if index % 2 == 1 {
                self.crash_at(steps[index / 2]);
            }
            assert_eq!(self.hosts.describe_copy(), self.cuts.last().unwrap().0, "{label}, step {index}");
        }
    }
}

fn copy_tree(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

fn replay_random_cuts(seed: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let crashed = Crashed::new(5, |root, cut| change_some(root, &mut rng, if cut == 0 { 100 } else { 15 }));
    crashed.assert_replays(&format!("seed {seed}"));
}

#[test]
fn acknowledged_cuts_survive_a_crash_at_any_step() {
    (0..3).for_each(replay_random_cuts);
}

#[test]
#[ignore = "takes a minute"]
fn acknowledged_cuts_survive_a_crash_at_any_step_for_a_hundred_seeds() {
    (3..103).for_each(replay_random_cuts);
}

#[test]
fn replay_survives_names_that_change_their_file_and_type() {
    let crashed = Crashed::new(5, |root, cut| {
        let [a, b, c] = ["a", "b", "c"].map(|name| root.join(name));
        match cut {
            0 => fs::write(&a, "a").and_then(|()| fs::write(&b, "b")),
            1 => fs::write(&b, "written before b is a name of a"),
            2 => fs::remove_file(&b).and_then(|()| fs::hard_link(&a, &b)),
            3 => fs::rename(&a, &c).and_then(|()| fs::remove_file(&b)).and_then(|()| fs::create_dir_all(a.join("d"))),
            _ => fs::rename(&a, &b).and_then(|()| std::os::unix::fs::symlink("b", &a)),
        }
        .unwrap();
    });
    crashed.assert_replays("by hand");
}

#[test]
fn replay_survives_folders_that_take_each_others_names() {
    let crashed = Crashed::new(5, |root, cut| {
        let [a, b, c] = ["a", "b", "c"].map(|name| root.join(name));
        match cut {
            0 => fs::create_dir(&a).and_then(|()| fs::create_dir(&b)),
            1 => fs::write(a.join("file"), "first").and_then(|()| fs::write(b.join("file"), "second")),
            2 => fs::rename(&a, &c),
            3 => fs::rename(&b, &a),
            _ => fs::create_dir(&b).and_then(|()| fs::rename(&c, b.join("inner"))),
        }
        .unwrap();
    });
    crashed.assert_replays("renames");
}

#[test]
fn torn_end_of_the_journal_counts_for_nothing() {
    let mut crashed = Crashed::new(3, |root, cut| fs::write(root.join(cut.to_string()), "content").unwrap());
    let whole = crashed.journal.clone();
    let (second, start) = crashed.cuts[1].clone();
    for offset in (start..whole.len()).step_by(23).chain([whole.len() - 1]) {
        let mut flipped = whole.clone();
        flipped[offset] ^= 1;
        let zeroed = [&whole[..offset], &vec![0; 4_096]].concat();
        for torn in [&whole[..offset], &flipped, &zeroed].into_iter().filter(|torn| !torn.starts_with(&whole)) {
            crashed.rewind(torn);
            assert_eq!(crashed.hosts.group_copy.cut().unwrap().number, 2, "offset {offset}");
            assert_eq!(crashed.hosts.describe_copy(), second, "offset {offset}");
        }
    }
}

#[test]
fn journal_that_was_emptied_is_not_replayed() {
    let mut crashed = Crashed::new(2, |root, cut| fs::write(root.join("file"), [cut as u8]).unwrap());
    fs::write(crashed.hosts.path("original/file"), "later").unwrap();
    crashed.hosts.connect().finish().unwrap();
    fs::write(crashed.hosts.group_copy.folder.join(JOURNAL), &crashed.journal).unwrap();
    crashed.hosts.restart();
    assert_eq!(crashed.hosts.describe_copy(), describe(&crashed.hosts.path("original")));
}
