//! Compares the cuts that freeze nobody with the exact model.

use std::sync::atomic::AtomicU32;

use super::*;
use crate::send::Omission;
use crate::tests::file_systems::with_file_system;

/// A stream ends after this many cuts, because the writer's notes grow.
const CUTS_PER_STREAM: u32 = 250;
/// A control has this many streams to go wrong.
const CONTROL_STREAMS: u32 = 200;
/// A long run has this many streams at a time for each of its file systems, because a cut mostly waits: for a tick of
/// the clock, for the disk, or for a thread. The variable overrides the number.
const PARALLEL_STREAMS: usize = 4;
const PARALLEL_STREAMS_VARIABLE: &str = "DUNLIN_TEST_PARALLEL_STREAMS";

/// The progress of all streams of a test.
struct Score {
    began: Instant,
    /// The right cuts that have the wanted proof.
    proven: AtomicU32,
    /// The attempts at a cut, including those that have failed, were empty or had another proof.
    tried: AtomicU32,
}

impl Score {
    fn new() -> Self {
        Self { began: Instant::now(), proven: AtomicU32::new(0), tried: AtomicU32::new(0) }
    }

    /// Prints the count now and then, past the test harness, so that a run that is ended early has told it.
    fn add_proven(&self, proof: Proof, setting: Setting) {
        let proven = self.proven.fetch_add(1, Ordering::Relaxed) + 1;
        if proven.is_multiple_of(500) {
            let tried = self.tried.load(Ordering::Relaxed);
            let seconds = self.began.elapsed().as_secs();
            let line = format!("{proven} right cuts by {proof:?} with {setting:?}, in {tried} tries and {seconds} s\n");
            io::stderr().write_all(line.as_bytes()).unwrap();
        }
    }
}

/// The conditions of a stream. Each leads to another way to cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Setting {
    Plain,
    /// The writer pauses only while it is throttled.
    Restless,
    /// Each mapped file is too large to compare, and gets a guard.
    Guarded,
    /// Each mapped file gets a guard, and the writer pauses only while it is throttled.
    RestlessGuarded,
    Unwatched,
    /// The sender watches the openings of files, as after a rest has overlooked a writer.
    Openings,
    /// The writer runs outside the containers.
    Foreign,
}

/// Judges all cuts until `count` of them have this proof. Returns the first wrong one, with the count before it.
fn run_stream(
    hosts: &mut Hosts,
    proof: Proof,
    setting: Setting,
    count: u32,
    omission: Option<Omission>,
    score: &Score,
) -> Result<(), (Verdict, u32)> {
    begin_anew(hosts);
    let mut process = Process::start(hosts, true, false);
    process.is_restless = matches!(setting, Setting::Restless | Setting::RestlessGuarded);
    process.has_bystander = setting == Setting::Foreign;
    process.is_foreign = setting == Setting::Foreign;
    // Events reveal most other writes, so those would hardly test the scheduler's accounts.
    process.has_mapped_bursts = proof == Proof::Halt;
    process.most_steps = if process.is_restless { [100; 3] } else { [2, 4, 10] };
    let mut steps = process.share_steps();
    let seed = u64::from(process.child.id());
    let mut sender = hosts.connect_with(process);
    sender.omission = omission;
    sender.patience = Duration::MAX;
    sender.clones_from = |_| 8 * BLOCK;
    sender.wants_tail = proof == Proof::Gap;
    sender.follows_from = Some((seed % 16 + 1) * BLOCK);
    sender.avoids_gaps = proof != Proof::Gap;
    sender.always_halts = proof == Proof::Halt;
    match setting {
        Setting::Plain | Setting::Restless => {}
        Setting::Guarded | Setting::RestlessGuarded => sender.max_compared = 0,
        Setting::Unwatched => sender.drop_watcher(),
        Setting::Openings => sender.has_overlooked = true,
        Setting::Foreign => sender.ignores_host = false,
    }

    let mut proven = 0;
    for cuts in 0..1_000 * count {
        // Few cuts should be empty.
        if !sender.has_changes() && rustix::io::ioctl_fionread(&steps) == Ok(0) {
            steps.write_all(&[0; 2]).unwrap();
            thread::park_timeout(Duration::from_micros(200));
        }
        let noted = count_notes(hosts);
        let outcome = sender.cut().unwrap();
        score.tried.fetch_add(1, Ordering::Relaxed);
        assert!(outcome.frozen_for.is_zero());
        if outcome.moment.is_none() {
            continue;
        }
        match judge(hosts, digest_copy(hosts), noted) {
            Verdict::Right => {}
            wrong => return Err((wrong, proven)),
        }
        let is_typical = match setting {
            Setting::Plain | Setting::Guarded | Setting::Unwatched | Setting::Openings | Setting::Foreign => true,
            Setting::Restless | Setting::RestlessGuarded => !outcome.throttled_for.is_zero(),
        };
        if is_typical && outcome.proof == Some(proof) {
            proven += 1;
            score.add_proven(proof, setting);
        }
        if proven == count {
            return Ok(());
        }
        if cuts % 32 == 0 && omission.is_none() {
            sender.begin_check();
            sender.check_some().unwrap();
        }
    }
    panic!("only {proven} cuts by {proof:?} with {setting:?}");
}

pub(super) fn assert_right_cuts_of(hosts: &mut Hosts, proof: Proof, setting: Setting, count: u32) {
    run_streams(hosts, proof, setting, count, &Score::new());
}

fn run_streams(hosts: &mut Hosts, proof: Proof, setting: Setting, count: u32, score: &Score) {
    let kind = name_file_system(&hosts.path("")).unwrap_or_default();
    for done in (0..count).step_by(CUTS_PER_STREAM as usize) {
        let more = CUTS_PER_STREAM.min(count - done);
        let result = run_stream(hosts, proof, setting, more, None, score);
        assert_eq!(result, Ok(()), "after {done} cuts by {proof:?} on {kind} with {setting:?}");
    }
}

/// The file systems run side by side, because most cuts wait for a tick of the clock.
fn assert_right_cuts(test: &str, kinds: &[&str], proof: Proof, setting: Setting, count: u32) {
    if lacks_root(test) {
        return;
    }
    let score = &Score::new();
    thread::scope(|scope| {
        for kind in kinds {
            scope.spawn(move || with_file_system(test, kind, |hosts| run_streams(hosts, proof, setting, count, score)));
        }
    });
}

/// Divides `total` cuts among parallel streams, each on a file system of its own.
fn assert_many_right_cuts(test: &str, kinds: &[&str], proof: Proof, setting: Setting, total: u32) {
    let streams = std::env::var(PARALLEL_STREAMS_VARIABLE).map_or(PARALLEL_STREAMS, |it| it.parse().unwrap());
    let kinds = kinds.repeat(streams);
    assert_right_cuts(test, &kinds, proof, setting, total.div_ceil(kinds.len() as u32));
}

fn assert_wrong_cut(test: &str, kind: &str, proof: Proof, setting: Setting, omission: Omission) {
    with_file_system(test, kind, |hosts| {
        let score = Score::new();
        let run = |_| run_stream(hosts, proof, setting, CUTS_PER_STREAM, Some(omission), &score);
        let mut results = (0..CONTROL_STREAMS).map(run).enumerate();
        let (stream, wrong) = results.find(|(_, result)| result.is_err()).expect("a wrong cut");
        println!("{proof:?} with {setting:?}, without {omission:?}: {wrong:?} in stream {stream}");
    });
}

fn assert_right_cuts_in_each_setting(test: &str, count: u32) {
    for setting in [Setting::Plain, Setting::Restless, Setting::Guarded, Setting::RestlessGuarded, Setting::Foreign] {
        assert_right_cuts(test, &["ext4", "xfs"], Proof::Gap, setting, count);
        assert_right_cuts(test, &["btrfs", "ext4", "xfs"], Proof::Rest, setting, count);
    }
    assert_right_cuts(test, &["btrfs"], Proof::Rest, Setting::Unwatched, count);
    assert_right_cuts(test, &["btrfs"], Proof::Rest, Setting::Openings, count);
    for setting in [Setting::Plain, Setting::RestlessGuarded] {
        assert_right_cuts(test, &["tmpfs", "ext4"], Proof::Halt, setting, count);
    }
}

#[test]
fn cuts_in_each_setting_are_states_that_existed() {
    assert_right_cuts_in_each_setting("cuts_in_each_setting_are_states_that_existed", 10);
}

#[test]
#[ignore = "takes minutes"]
fn many_cuts_in_each_setting_are_states_that_existed() {
    assert_right_cuts_in_each_setting("many_cuts_in_each_setting_are_states_that_existed", 1_000);
}

#[test]
#[ignore = "takes an hour"]
fn hundred_thousand_cuts_at_gaps_are_states_that_existed() {
    let test = "hundred_thousand_cuts_at_gaps_are_states_that_existed";
    assert_many_right_cuts(test, &["ext4", "xfs"], Proof::Gap, Setting::Plain, 100_000);
}

#[test]
#[ignore = "takes an hour"]
fn hundred_thousand_cuts_at_rest_are_states_that_existed() {
    let test = "hundred_thousand_cuts_at_rest_are_states_that_existed";
    assert_many_right_cuts(test, &["btrfs", "btrfs", "ext4", "xfs"], Proof::Rest, Setting::Plain, 100_000);
}

#[test]
#[ignore = "takes an hour"]
fn hundred_thousand_cuts_that_watch_openings_are_states_that_existed() {
    let test = "hundred_thousand_cuts_that_watch_openings_are_states_that_existed";
    assert_many_right_cuts(test, &["btrfs", "btrfs", "ext4", "xfs"], Proof::Rest, Setting::Openings, 100_000);
}

#[test]
#[ignore = "takes an hour"]
fn hundred_thousand_cuts_beside_a_foreign_writer_are_states_that_existed() {
    let test = "hundred_thousand_cuts_beside_a_foreign_writer_are_states_that_existed";
    thread::scope(|scope| {
        scope.spawn(|| assert_many_right_cuts(test, &["ext4", "xfs"], Proof::Gap, Setting::Foreign, 50_000));
        assert_many_right_cuts(test, &["btrfs", "ext4"], Proof::Rest, Setting::Foreign, 50_000);
    });
}

#[test]
#[ignore = "takes an hour"]
fn hundred_thousand_gaps_beside_guarded_mappings_are_states_that_existed() {
    let test = "hundred_thousand_gaps_beside_guarded_mappings_are_states_that_existed";
    assert_many_right_cuts(test, &["ext4", "xfs"], Proof::Gap, Setting::Guarded, 100_000);
}

#[test]
#[ignore = "takes an hour"]
fn hundred_thousand_rests_beside_guarded_mappings_are_states_that_existed() {
    let test = "hundred_thousand_rests_beside_guarded_mappings_are_states_that_existed";
    assert_many_right_cuts(test, &["btrfs", "btrfs", "ext4", "xfs"], Proof::Rest, Setting::Guarded, 100_000);
}

#[test]
#[ignore = "takes an hour"]
fn hundred_thousand_halts_are_states_that_existed() {
    let test = "hundred_thousand_halts_are_states_that_existed";
    assert_many_right_cuts(test, &["tmpfs", "tmpfs", "ext4", "btrfs"], Proof::Halt, Setting::Guarded, 100_000);
}

#[test]
#[ignore = "is a control of the long models"]
fn cut_that_checks_no_guards_is_wrong() {
    for setting in [Setting::Foreign, Setting::Guarded] {
        assert_wrong_cut("cut_that_checks_no_guards_is_wrong", "ext4", Proof::Gap, setting, Omission::Guards);
    }
}

#[test]
#[ignore = "is a control of the long models"]
fn cut_without_a_second_look_is_wrong() {
    let test = "cut_without_a_second_look_is_wrong";
    assert_wrong_cut(test, "ext4", Proof::Gap, Setting::Plain, Omission::SecondLook);
    for setting in [Setting::Plain, Setting::Openings] {
        assert_wrong_cut(test, "btrfs", Proof::Rest, setting, Omission::SecondLook);
    }
}

#[test]
#[ignore = "is a control of the long models"]
fn halt_that_ignores_the_scheduler_is_wrong() {
    let test = "halt_that_ignores_the_scheduler_is_wrong";
    assert_wrong_cut(test, "tmpfs", Proof::Halt, Setting::Guarded, Omission::RunTimes);
}

#[test]
#[ignore = "is a control of the long models"]
fn cut_that_compares_no_mappings_is_wrong() {
    assert_wrong_cut("cut_that_compares_no_mappings_is_wrong", "ext4", Proof::Gap, Setting::Plain, Omission::Mappings);
}
