//! Tests whom a cut throttles or freezes.

use parking_lot::Mutex;

use super::file_systems::{mount_new, with_file_system};
use super::*;
use crate::send::Omission;
use crate::write_events::ways::MappedFile;

/// This process, as a writer that records its holds, and runs a step whenever the sender looks for it.
struct Scripted<F> {
    holds: Arc<Mutex<Vec<Hold>>>,
    hold: Option<Hold>,
    step: F,
}

impl<F: FnMut(Option<&Hold>) + Send> Writers for Scripted<F> {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        (self.step)(self.hold.as_ref());
        Ok(vec![std::process::id()])
    }

    fn list_running(&mut self) -> Vec<u32> {
        if matches!(self.hold, Some(Hold::Freeze)) { Vec::new() } else { vec![std::process::id()] }
    }

    fn hold(&mut self, hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        self.holds.lock().push(hold);
        self.hold = Some(hold);
        Ok(Some(Instant::now()))
    }

    fn release(&mut self) -> bool {
        self.hold = None;
        true
    }
}

fn connect(hosts: &mut Hosts, step: impl FnMut(Option<&Hold>) + Send + 'static) -> (Sender, Arc<Mutex<Vec<Hold>>>) {
    let holds = Arc::default();
    let mut sender = hosts.connect_with(Scripted { holds: Arc::clone(&holds), hold: None, step });
    sender.patience = Duration::MAX;
    (sender, holds)
}

fn read_freeze_cause(hosts: &Hosts, sender: &mut Sender) -> Option<String> {
    sender.sync().unwrap();
    hosts.group_copy.freeze_cause()
}

#[test]
fn writer_that_never_pauses_is_throttled_and_not_frozen() {
    with_file_system("writer_that_never_pauses_is_throttled_and_not_frozen", "btrfs", |hosts| {
        let mut log = File::create(hosts.path("original/log")).unwrap();
        let (mut sender, holds) = connect(hosts, move |hold| {
            if hold == Some(&Hold::Nobody) {
                log.write_all(b"row").unwrap();
            }
        });
        assert_eq!(make_cut(&mut sender).proof, Some(Proof::Rest));
        hosts.assert_same();
        assert_eq!(holds.lock().last(), Some(&Hold::Throttle));
        assert_eq!(read_freeze_cause(hosts, &mut sender), None);
    });
}

#[test]
fn writer_that_no_throttle_stops_is_frozen_only_if_allowed_and_overdue() {
    with_file_system("writer_that_no_throttle_stops_is_frozen_only_if_allowed_and_overdue", "btrfs", |hosts| {
        let mut log = File::create(hosts.path("original/log")).unwrap();
        let (mut sender, holds) = connect(hosts, move |hold| {
            if hold != Some(&Hold::Freeze) {
                log.write_all(b"row").unwrap();
            }
        });
        sender.may_freeze = true;
        for _ in 0..4 {
            assert_eq!(sender.cut().unwrap().moment, None);
        }
        sender.may_freeze = false;
        sender.patience = Duration::ZERO;
        assert_eq!(sender.cut().unwrap().hindrance, Some(Hindrance::Containers));
        assert!(!holds.lock().contains(&Hold::Freeze));

        sender.may_freeze = true;
        assert_eq!(make_cut(&mut sender).proof, Some(Proof::Standstill));
        hosts.assert_same();
        assert_eq!(
            read_freeze_cause(hosts, &mut sender).unwrap(),
            "its containers, because their writes did not pause"
        );
    });
}

#[test]
fn writer_that_was_frozen_once_is_throttled_again_for_the_next_cut() {
    with_file_system("writer_that_was_frozen_once_is_throttled_again_for_the_next_cut", "btrfs", |hosts| {
        let mut log = File::create(hosts.path("original/log")).unwrap();
        let mut was_frozen = false;
        let (mut sender, _) = connect(hosts, move |hold| {
            was_frozen |= hold == Some(&Hold::Freeze);
            if hold != Some(&Hold::Freeze) && !(was_frozen && hold == Some(&Hold::Throttle)) {
                log.write_all(b"row").unwrap();
            }
        });
        sender.may_freeze = true;
        sender.patience = Duration::ZERO;
        assert_eq!(make_cut(&mut sender).proof, Some(Proof::Standstill));

        // On a busy machine, one throttle can be too short.
        assert!((0..20).any(|_| make_cut(&mut sender).proof == Some(Proof::Rest)));
    });
}

#[test]
fn writer_that_moves_on_to_another_file_after_each_throttle_gets_a_rest() {
    with_file_system("writer_that_moves_on_to_another_file_after_each_throttle_gets_a_rest", "btrfs", |hosts| {
        let paths: Vec<PathBuf> = (0..25_000).map(|number| hosts.path(&format!("original/{number}"))).collect();
        for path in &paths {
            fs::write(path, "").unwrap();
        }
        let mut next = paths.into_iter().cycle();
        let (mut sender, _) = connect(hosts, move |hold| {
            if hold != Some(&Hold::Throttle) {
                File::options().append(true).open(next.next().unwrap()).unwrap().write_all(b"row").unwrap();
            }
        });

        // The first round looks at each file anyway.
        sender.cut().unwrap();
        assert!((0..20).any(|_| sender.cut().unwrap().proof == Some(Proof::Rest)));
    });
}

#[test]
fn large_mapped_file_is_copied_without_a_freeze() {
    for kind in ["ext4", "xfs", "btrfs"] {
        with_file_system("large_mapped_file_is_copied_without_a_freeze", kind, |hosts| {
            let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/table"), 600));
            let (mut sender, holds) = connect(hosts, |_| {});
            sender.may_freeze = true;
            for count in 0..10_u64 {
                mapped.write(count % 2 * 301 * BLOCK, &count.to_ne_bytes());
                make_cut(&mut sender);
                hosts.assert_same();
            }
            assert!(!holds.lock().contains(&Hold::Freeze));
        });
    }
}

#[test]
fn write_events_name_the_written_pages_of_a_large_mapped_file() {
    for kind in ["ext4", "xfs"] {
        with_file_system("write_events_name_the_written_pages_of_a_large_mapped_file", kind, |hosts| {
            let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/table"), 600));
            let (mut sender, _) = connect(hosts, |_| {});
            // Other tests can make the kernel lose events.
            let is_followed = (0..200_u64).any(|count| {
                mapped.write(301 * BLOCK, &count.to_ne_bytes());
                make_cut(&mut sender);
                hosts.progress.reads_by_range.load(Ordering::Relaxed) > 3
            });
            assert!(is_followed, "{kind}");
            hosts.assert_same();
        });
    }
}

#[test]
fn small_mapped_file_that_keeps_changing_is_not_at_rest() {
    with_file_system("small_mapped_file_that_keeps_changing_is_not_at_rest", "btrfs", |hosts| {
        let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/counter"), 1));
        let mut count = 0_u64;
        let (mut sender, _) = connect(hosts, move |_| {
            count += 1;
            mapped.write(0, &count.to_ne_bytes());
        });
        assert_eq!(sender.cut().unwrap().moment, None);

        // Neither an event nor a stamp shows these writes.
        sender.omission = Some(Omission::Mappings);
        assert_eq!(make_cut(&mut sender).proof, Some(Proof::Rest));
    });
}

#[test]
fn mapped_file_on_tmpfs_gets_no_cut_while_a_thread_of_its_writer_runs() {
    with_file_system("mapped_file_on_tmpfs_gets_no_cut_while_a_thread_of_its_writer_runs", "tmpfs", |hosts| {
        let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/counter"), 1));
        // Neither an event nor a stamp shows these writes. The sender's own thread makes them.
        let (mut sender, _) = connect(hosts, move |_| mapped.write(0, b"same"));
        assert_eq!(sender.cut().unwrap().moment, None);
    });
}

#[test]
fn own_clone_in_the_root_disturbs_no_rest() {
    with_file_system("own_clone_in_the_root_disturbs_no_rest", "ext4", |hosts| {
        mount_new(&hosts.path("original"), "btrfs");
        let _open = write_blocks(&hosts.path("original/table"), 3);
        let (mut sender, _) = connect(hosts, |_| {});
        sender.clones_from = |_| BLOCK;
        sender.settling = Duration::from_hours(1);
        assert_eq!(make_cut(&mut sender).proof, Some(Proof::Rest));
        assert!(hosts.progress.reads_of_clones.load(Ordering::Relaxed) > 0);
    });
}

/// A writer whose file is in no list of `/proc`, and is closed only after the hold.
struct Closing(Arc<Mutex<Option<(MappedFile, PathBuf)>>>);

impl Writers for Closing {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }

    fn list_running(&mut self) -> Vec<u32> {
        vec![NO_PROCESS]
    }

    fn hold(&mut self, _hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        Ok(Some(Instant::now()))
    }

    fn release(&mut self) -> bool {
        if let Some((_, path)) = self.0.lock().take() {
            // The child of another test may have inherited the mapping, which would delay its own event.
            File::options().write(true).open(path).unwrap();
        }
        true
    }
}

#[test]
fn cut_has_a_mapped_write_whose_file_was_being_closed() {
    with_file_system("cut_has_a_mapped_write_whose_file_was_being_closed", "btrfs", |hosts| {
        write_blocks(&hosts.path("original/table"), 1);
        let closing = Arc::default();
        let mut sender = hosts.connect_with(Closing(Arc::clone(&closing)));
        make_cut(&mut sender);

        let file = File::options().read(true).write(true).open(hosts.path("original/table")).unwrap();
        closing.lock().insert((MappedFile::new(&file), hosts.path("original/table"))).0.write(0, b"cause");
        drop(file);
        fs::write(hosts.path("original/log"), "effect").unwrap();
        make_cut(&mut sender);
        hosts.assert_same();
    });
}
