//! Tests the cases in which a tail goes on, stops or ends, and renamed folders.

use super::*;
use crate::write_events::ways::MappedFile;

/// Runs a test again if other writers on this machine have made the kernel lose events, which stops any tail.
fn with_tail(name: &str, test: impl Fn(&mut Hosts, Sender) -> Option<()>) {
    let attempt = |_| {
        let mut hosts = Hosts::new();
        write_blocks(&hosts.path("original/table"), 4);
        let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
        sender.wants_tail = true;
        // Each mapped file counts as large.
        sender.max_compared = 0;
        make_cut(&mut sender);
        test(&mut hosts, sender).is_some()
    };
    assert!(lacks_root(name) || (0..10).any(attempt), "the tail keeps stopping");
}

/// None if the tail stops.
fn make_gap(sender: &mut Sender) -> Option<()> {
    while sender.has_tail() {
        if sender.seek_gap().unwrap() {
            return Some(());
        }
    }
    None
}

#[test]
fn broken_stream_leaves_its_last_gap_under_the_number_of_its_last_cut() {
    with_tail("broken_stream_leaves_its_last_gap_under_the_number_of_its_last_cut", |hosts, mut sender| {
        let number = hosts.group_copy.cut().unwrap().number;
        fs::create_dir(hosts.path("original/folder")).unwrap();
        fs::write(hosts.path("original/folder/row"), "acknowledged").unwrap();
        let written_at = SystemTime::now();
        let_stamps_settle();
        make_gap(&mut sender)?;
        assert!(sender.has_changes());
        let at_gap = describe(&hosts.path("original"));
        write_blocks(&hosts.path("original/upload"), 100);
        sender.send_changes().unwrap();

        drop(sender);
        hosts.join();
        assert!(hosts.group_copy.receipt().unwrap().0 > stream_end::date_receipt(written_at).0);
        hosts.restart();
        assert_eq!(hosts.describe_copy(), at_gap);
        assert_eq!(hosts.group_copy.cut().unwrap().number, number);
        Some(())
    });
}

#[test]
fn gap_that_lacks_a_named_block_is_not_kept() {
    with_tail("gap_that_lacks_a_named_block_is_not_kept", |hosts, mut sender| {
        let at_cut = describe(&hosts.path("original"));
        let copy = File::options().write(true).open(hosts.copy().join("table")).unwrap();
        let block = fs::read(hosts.path("original/table")).unwrap();
        let modified = copy.metadata().unwrap().modified();
        copy.write_all_at(b"damage", 0).unwrap();
        fs::rename(hosts.path("original/table"), hosts.path("original/renamed")).unwrap();
        while sender.has_tail() && hosts.progress.named_runs.load(Ordering::Relaxed) == 0 {
            sender.seek_gap().unwrap();
        }
        sender.has_tail().then_some(())?;
        copy.write_all_at(&block, 0).and_then(|()| copy.set_modified(modified?)).unwrap();

        drop(sender);
        hosts.restart();
        assert_eq!(hosts.describe_copy(), at_cut);
        Some(())
    });
}

#[test]
fn blocks_after_the_last_gap_are_named_by_the_next_stream() {
    with_tail("blocks_after_the_last_gap_are_named_by_the_next_stream", |hosts, mut sender| {
        fs::rename(hosts.path("original/table"), hosts.path("original/renamed")).unwrap();
        make_gap(&mut sender)?;
        let mut upload = vec![0; 100 * BLOCK as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut upload);
        fs::write(hosts.path("original/upload"), upload).unwrap();
        sender.send_changes().unwrap();

        drop(sender);
        make_cut(&mut hosts.connect());
        assert!(hosts.sent() < 2 * BLOCK);
        hosts.assert_same();
        assert_eq!(hosts.group_copy.points().unwrap().len(), 0);
        Some(())
    });
}

#[test]
fn tail_that_serves_a_takeover_keeps_no_later_blocks() {
    with_tail("tail_that_serves_a_takeover_keeps_no_later_blocks", |hosts, mut sender| {
        fs::write(hosts.path("original/row"), "acknowledged").unwrap();
        make_gap(&mut sender)?;
        let at_gap = describe(&hosts.path("original"));
        naming::write_noise(hosts, "original/upload", 100 * BLOCK);
        sender.send_changes().unwrap();

        let _urgency = hosts.group_copy.urge();
        drop(sender);
        hosts.join();
        assert!(!hosts.path("standby/copy/kept-blocks").exists());
        assert_eq!(hosts.describe_copy(), at_gap);
        Some(())
    });
}

#[test]
fn new_mapped_file_stops_the_tail_until_it_is_unmapped() {
    with_tail("new_mapped_file_stops_the_tail_until_it_is_unmapped", |hosts, mut sender| {
        let mapped = MappedFile::new(&write_blocks(&hosts.path("original/new"), 1));
        assert_eq!(make_gap(&mut sender), None);
        make_cut(&mut sender);
        assert!(!sender.has_tail());
        sender.sync().unwrap();
        hosts.group_copy.tail_obstacle().filter(|text| text.ends_with("new\" is mapped for writing"))?;

        drop(mapped);
        fs::write(hosts.path("original/row"), "").unwrap();
        make_cut(&mut sender);
        make_gap(&mut sender)?;
        sender.sync().unwrap();
        assert_eq!(hosts.group_copy.tail_obstacle(), None);
        Some(())
    });
}

#[test]
fn tail_goes_on_beside_a_small_mapped_file_and_has_its_writes() {
    with_tail("tail_goes_on_beside_a_small_mapped_file_and_has_its_writes", |hosts, mut sender| {
        sender.max_compared = 4 * BLOCK;
        let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/tc.log"), 3));
        make_cut(&mut sender);
        for text in ["makes the page dirty", "leaves the stamp alone"] {
            mapped.write(0, text.as_bytes());
            fs::write(hosts.path("original/row"), text).unwrap();
            make_gap(&mut sender)?;
        }

        drop(sender);
        hosts.restart();
        hosts.assert_same();
        Some(())
    });
}

#[test]
fn receiver_hears_of_a_tail_that_keeps_stopping() {
    with_tail("receiver_hears_of_a_tail_that_keeps_stopping", |hosts, mut sender| {
        for number in 0..3 {
            fs::hard_link(hosts.path("original/table"), hosts.path(&format!("original/{number}"))).unwrap();
            assert_eq!(make_gap(&mut sender), None);
            make_cut(&mut sender);
        }
        sender.sync().unwrap();
        hosts.group_copy.tail_obstacle().filter(|text| text.contains("hard links"))?;

        make_cut(&mut sender);
        sender.sync().unwrap();
        hosts.group_copy.tail_obstacle().is_none().then_some(())
    });
}

#[test]
fn mapped_file_that_enters_the_root_later_stops_the_tail() {
    with_tail("mapped_file_that_enters_the_root_later_stops_the_tail", |hosts, mut sender| {
        let _mapped = MappedFile::new(&write_blocks(&hosts.path("outside"), 1));
        make_gap(&mut sender)?;
        fs::rename(hosts.path("outside"), hosts.path("original/inside")).unwrap();
        assert_eq!(make_gap(&mut sender), None);
        Some(())
    });
}

#[test]
fn cut_has_a_write_through_a_mapping_that_was_writable_for_a_moment() {
    with_tail("cut_has_a_write_through_a_mapping_that_was_writable_for_a_moment", |hosts, mut sender| {
        let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/new"), 1));
        for text in ["makes the page dirty", "leaves the stamp alone"] {
            mapped.set_writable(true);
            mapped.write(0, text.as_bytes());
            mapped.set_writable(false);
            assert_eq!(make_gap(&mut sender), None);
            let_stamps_settle();
            make_cut(&mut sender);
            hosts.assert_same();
        }
        Some(())
    });
}

#[test]
fn mapped_index_of_sqlite_is_exempt_only_beside_its_log() {
    with_tail("mapped_index_of_sqlite_is_exempt_only_beside_its_log", |hosts, mut sender| {
        fs::write(hosts.path("original/db-wal"), "").unwrap();
        let _mapped = MappedFile::new(&write_blocks(&hosts.path("original/db-shm"), 1));
        make_gap(&mut sender)?;
        fs::remove_file(hosts.path("original/db-wal")).unwrap();
        assert_eq!(make_gap(&mut sender), None);
        Some(())
    });
}

#[test]
fn short_lived_files_in_a_tail_are_no_mass_deletion() {
    with_tail("short_lived_files_in_a_tail_are_no_mass_deletion", |hosts, mut sender| {
        for number in 0..20 {
            let path = hosts.path(&format!("original/journal-{number}"));
            fs::write(&path, "page").unwrap();
            make_gap(&mut sender)?;
            fs::remove_file(&path).unwrap();
            make_gap(&mut sender)?;
        }
        make_cut(&mut sender);
        hosts.assert_same();
        assert_eq!(hosts.group_copy.points().unwrap().len(), 0);
        Some(())
    });
}

#[test]
fn renamed_folder_that_a_tail_deletes_gets_a_point() {
    with_tail("renamed_folder_that_a_tail_deletes_gets_a_point", |hosts, mut sender| {
        fill_folder(hosts);
        make_cut(&mut sender);
        hosts.assert_same();
        fs::rename(hosts.path("original/m"), hosts.path("original/trash")).unwrap();
        make_gap(&mut sender)?;
        fs::remove_dir_all(hosts.path("original/trash")).unwrap();
        make_gap(&mut sender)?;

        drop(sender);
        hosts.restart();
        hosts.assert_same();
        assert!(hosts.group_copy.points().unwrap()[0].precedes_deletion);
        Some(())
    });
}

#[test]
fn removal_after_the_last_gap_is_no_mass_deletion() {
    with_tail("removal_after_the_last_gap_is_no_mass_deletion", |hosts, mut sender| {
        fs::write(hosts.path("original/row"), "").unwrap();
        make_gap(&mut sender)?;
        fs::remove_file(hosts.path("original/table")).unwrap();
        sender.send_changes().unwrap();

        drop(sender);
        hosts.restart();
        assert!(hosts.describe_copy().contains_key(Path::new("table")));
        assert_eq!(hosts.group_copy.points().unwrap().len(), 0);
        Some(())
    });
}

#[test]
fn cut_has_a_write_through_a_name_outside_the_root() {
    with_tail("cut_has_a_write_through_a_name_outside_the_root", |hosts, mut sender| {
        fs::hard_link(hosts.path("original/table"), hosts.path("outside")).unwrap();
        make_cut(&mut sender);
        fs::write(hosts.path("outside"), "row").unwrap();
        make_cut(&mut sender);
        // The kernel may have lost the event.
        (hosts.describe_copy() == describe(&hosts.path("original"))).then_some(())
    });
}

fn fill_folder(hosts: &Hosts) -> File {
    fs::create_dir_all(hosts.path("original/m/inner")).unwrap();
    let file = write_blocks(&hosts.path("original/m/inner/file"), 100);
    fs::hard_link(hosts.path("original/m/inner/file"), hosts.path("original/m/link")).unwrap();
    file
}

#[test]
fn renamed_folder_is_not_sent_again() {
    let mut hosts = Hosts::new();
    let file = fill_folder(&hosts);
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    let root = hosts.path("original");
    for (from, to) in [("m", "a"), ("a", "z"), ("z", "new/below")] {
        let before = hosts.sent();
        file.write_all_at(to.as_bytes(), 0).unwrap();
        fs::create_dir_all(root.join(to).parent().unwrap()).unwrap();
        fs::rename(root.join(from), root.join(to)).unwrap();
        make_cut(&mut sender);
        hosts.assert_same();
        assert!(hosts.sent() - before < 2 * BLOCK, "{to}");
    }
    assert_eq!(hosts.group_copy.points().unwrap().len(), 0);
}

/// Prints the time from a write until the receiver's journal has its gap.
#[test]
#[ignore = "a measurement"]
fn write_beside_many_files_reaches_the_journal_without_a_cut() {
    with_tail("write_beside_many_files_reaches_the_journal_without_a_cut", |hosts, mut sender| {
        for number in 0..100_000 {
            let folder = hosts.path(&format!("original/{}", number / 100));
            fs::create_dir_all(&folder).and_then(|()| File::create(folder.join(number.to_string()))).unwrap();
        }
        let log = write_blocks(&hosts.path("original/0/log"), 200);
        make_cut(&mut sender);
        make_cut(&mut sender);
        let sending = thread::spawn(move || {
            while sender.has_tail() {
                sender.send_tail(Instant::now() + Duration::from_secs(60)).unwrap();
            }
        });

        let measure_journal = || fs::metadata(hosts.path("standby/copy/journal")).unwrap().len();
        let mut times = Vec::new();
        for page in 0..200 {
            thread::park_timeout(Duration::from_millis(20));
            let before = measure_journal();
            let began = Instant::now();
            log.write_all_at(b"row", page * BLOCK).unwrap();
            while measure_journal() == before {
                (!sending.is_finished()).then_some(())?;
                thread::park_timeout(Duration::from_micros(50));
            }
            times.push(began.elapsed());
        }
        times.sort();
        println!("median {:?}, nine of ten within {:?}", times[100], times[180]);
        // A new hard link stops the tail.
        fs::hard_link(hosts.path("original/table"), hosts.path("original/link")).unwrap();
        sending.join().ok()
    });
}
