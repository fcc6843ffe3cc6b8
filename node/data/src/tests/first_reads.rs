//! Tests how often the first write to a large file that has rested makes the sender read it.

use super::*;

const BLOCKS: u64 = 256;

/// The bytes that this thread has read.
pub(super) fn count_read() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

/// Returns how often the sender reads a whole file after one write.
fn count_whole_reads(has_tail: bool) -> u64 {
    let mut hosts = Hosts::new();
    let table = write_blocks(&hosts.path("original/table"), BLOCKS);
    let_stamps_settle();
    let mut sender = hosts.connect();
    sender.wants_tail = has_tail;
    make_cut(&mut sender);
    make_cut(&mut sender);
    sender.follows_from = Some(BLOCK);

    let before = count_read();
    table.write_all_at(b"row", 100 * BLOCK).unwrap();
    if has_tail {
        sender.seek_gap().unwrap();
    }
    for _ in 0..3 {
        make_cut(&mut sender);
    }
    let read = count_read() - before;
    hosts.assert_same();
    read / (BLOCKS * BLOCK)
}

#[test]
fn first_write_to_a_rested_file_causes_one_read() {
    if lacks_root("first_write_to_a_rested_file_causes_one_read") {
        return;
    }
    for has_tail in [false, true] {
        // Other tests can make the kernel lose events.
        assert!((0..10).any(|_| count_whole_reads(has_tail) == 1), "with a tail: {has_tail}");
    }
}
