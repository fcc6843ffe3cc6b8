//! Compares each gap of a tail with the exact model.

use rustix::fs::{FallocateFlags, fallocate};

use super::*;
use crate::copy::tests::Shadow;
use crate::send::Omission;

/// A stream ends after this many gaps, and the real copy must then have the last one.
const GAPS_PER_STREAM: u32 = 500;
/// A control has this many streams to go wrong.
const CONTROL_STREAMS: u32 = 100;

/// Passes a stream on, and hands its bytes to the test too.
struct Tap(UnixStream, mpsc::Sender<Vec<u8>>);

impl Write for Tap {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.send(bytes.to_vec()).unwrap();
        self.0.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts a sender that wants a tail. The receiver gets a copy of all bytes that it sends.
fn start_tapped(hosts: &mut Hosts, writers: impl Writers + 'static) -> (Sender, mpsc::Receiver<Vec<u8>>) {
    let stream = hosts.listen();
    let (tap, sent) = mpsc::channel();
    let mut sender = hosts.start(Channel::new(stream.try_clone().unwrap(), Tap(stream, tap)), writers).unwrap();
    sender.wants_tail = true;
    (sender, sent)
}

/// Starts from empty folders, and returns the first verdict that is not right, with the number of gaps before it.
fn run_stream(hosts: &mut Hosts, count: u32, omission: Option<Omission>) -> Result<(), (Verdict, u32)> {
    begin_anew(hosts);
    let mut shadow = Shadow::new(&hosts.path("standby/shadow"));
    let process = Process::start(hosts, true, true);
    let mut rng = ChaCha8Rng::seed_from_u64(process.child.id().into());
    let mut steps = process.share_steps();

    let (mut sender, sent) = start_tapped(hosts, process);
    sender.omission = omission;
    if omission.is_none() && rng.random_ratio(1, 4) {
        sender.max_compared = 0;
    }
    sender.follows_from = Some(rng.random_range(1..16) * BLOCK);

    let mut gaps = 0;
    let mut digest = 0;
    let mut cuts_in_a_row = 0;
    let mut misses = 0;
    while gaps < count {
        // In an emulator, the sender needs a rest of the writer to catch up.
        if misses < 2 && rustix::io::ioctl_fionread(&steps) == Ok(0) {
            steps.write_all(&vec![0; rng.random_range(1..6)]).unwrap();
        }
        if !sender.has_changes() || rng.random() {
            thread::park_timeout(Duration::from_micros(rng.random_range(0..200)));
        }
        let noted = count_notes(hosts);
        let is_cut = !sender.has_tail() || rng.random_ratio(1, 200);
        if is_cut {
            make_cut(&mut sender);
            cuts_in_a_row += 1;
            assert!(cuts_in_a_row < 1_000, "no tail: {:?}", hosts.group_copy.tail_obstacle());
        } else if !sender.seek_gap().unwrap() {
            misses += 1;
            continue;
        }
        misses = 0;

        let has_new_gap = shadow.apply(&sent.try_iter().collect::<Vec<_>>().concat());
        if has_new_gap || is_cut {
            digest = digest_tree(&hosts.path("standby/shadow/data"));
        }
        match judge(hosts, digest, noted) {
            Verdict::Right if has_new_gap => {
                gaps += 1;
                cuts_in_a_row = 0;
            }
            Verdict::Right => {}
            wrong => return Err((wrong, gaps)),
        }
    }

    // No gap follows these changes.
    fs::write(hosts.path("original/late"), "").unwrap();
    sender.send_changes().unwrap();
    drop(sender);
    hosts.restart();
    assert_eq!(digest_copy(hosts), digest);
    Ok(())
}

pub(in crate::tests) fn assert_right_gaps(hosts: &mut Hosts, count: u32) {
    for done in (0..count).step_by(GAPS_PER_STREAM as usize) {
        let more = GAPS_PER_STREAM.min(count - done);
        assert_eq!(run_stream(hosts, more, None), Ok(()), "after {done} gaps");
        println!("{} right gaps", done + more);
    }
}

fn assert_wrong_gap(test: &str, omission: Omission) {
    if lacks_root(test) {
        return;
    }
    let mut hosts = Hosts::new();
    let mut results = (0..CONTROL_STREAMS).map(|_| run_stream(&mut hosts, GAPS_PER_STREAM, Some(omission))).enumerate();
    let (stream, wrong) = results.find(|(_, result)| result.is_err()).expect("a wrong gap");
    println!("without {omission:?}: {wrong:?} in stream {stream}");
}

#[test]
fn gaps_are_states_that_existed() {
    if !lacks_root("gaps_are_states_that_existed") {
        assert_right_gaps(&mut Hosts::new(), 200);
    }
}

#[test]
#[ignore = "takes minutes in an emulator"]
fn thousand_gaps_are_states_that_existed() {
    assert_right_gaps(&mut Hosts::new(), 1_000);
}

/// On Linux 6.1, ext4 reports a hole, then writes the dirty page, and only then takes the file's lock.
#[test]
fn copy_has_a_small_hole_that_was_punched_beside_a_tail() {
    if lacks_root("copy_has_a_small_hole_that_was_punched_beside_a_tail") {
        return;
    }
    let mut hosts = Hosts::new();
    let file = write_blocks(&hosts.path("original/table"), 2);
    let mut shadow = Shadow::new(&hosts.path("standby/shadow"));
    let (mut sender, sent) = start_tapped(&mut hosts, Idle(vec![std::process::id()]));
    sender.follows_from = Some(BLOCK);
    make_cut(&mut sender);

    for round in 1..=100 {
        file.write_all_at(&[round; 8], 0).unwrap();
        thread::scope(|scope| {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let file = &file;
            let puncher = scope.spawn(move || fallocate(file, mode, 0, 8).unwrap());
            while !puncher.is_finished() && sender.has_tail() {
                sender.seek_gap().unwrap();
            }
        });
        if !sender.seek_gap().unwrap() {
            make_cut(&mut sender);
        }

        shadow.apply(&sent.try_iter().collect::<Vec<_>>().concat());
        assert_eq!(read_words(&hosts.path("standby/shadow/data/table"))[0], 0, "round {round}");
    }
}

#[test]
fn tail_without_a_second_look_makes_a_wrong_gap() {
    assert_wrong_gap("tail_without_a_second_look_makes_a_wrong_gap", Omission::SecondLook);
}

#[test]
#[ignore = "can take a minute"]
fn tail_without_write_events_makes_a_wrong_gap() {
    assert_wrong_gap("tail_without_write_events_makes_a_wrong_gap", Omission::WriteEvents);
}

#[test]
#[ignore = "can take a minute"]
fn tail_that_ignores_mappings_makes_a_wrong_gap() {
    assert_wrong_gap("tail_that_ignores_mappings_makes_a_wrong_gap", Omission::Mappings);
}
