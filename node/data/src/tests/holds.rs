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
        if matches!(self.hold, Some(Hold::Freeze(_) | Hold::FreezeAll)) { Vec::new() } else { vec![std::process::id()] }
    }

    fn hold(&mut self, hold: &Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        self.holds.lock().push(hold.clone());
        self.hold = Some(hold.clone());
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
fn writer_that_no_throttle_stops_is_frozen_only_once_the_patience_is_over() {
    with_file_system("writer_that_no_throttle_stops_is_frozen_only_once_the_patience_is_over", "btrfs", |hosts| {
        let mut log = File::create(hosts.path("original/log")).unwrap();
        let (mut sender, holds) = connect(hosts, move |hold| {
            if hold != Some(&Hold::FreezeAll) {
                log.write_all(b"row").unwrap();
            }
        });
        for _ in 0..4 {
            assert_eq!(sender.cut().unwrap().moment, None);
        }
        assert!(!holds.lock().contains(&Hold::FreezeAll));

        sender.patience = Duration::ZERO;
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
            was_frozen |= hold == Some(&Hold::FreezeAll);
            if hold != Some(&Hold::FreezeAll) && !(was_frozen && hold == Some(&Hold::Throttle)) {
                log.write_all(b"row").unwrap();
            }
        });
        sender.patience = Duration::ZERO;
        assert_eq!(make_cut(&mut sender).proof, Some(Proof::Standstill));

        // On a busy machine, one throttle can be too short.
        assert!((0..20).any(|_| make_cut(&mut sender).proof == Some(Proof::Rest)));
    });
}

#[test]
fn writer_that_moves_on_to_another_file_after_each_throttle_gets_a_rest() {
    with_file_system("writer_that_moves_on_to_another_file_after_each_throttle_gets_a_rest", "btrfs", |hosts| {
        let paths: Vec<PathBuf> = (0..2_000).map(|number| hosts.path(&format!("original/{number}"))).collect();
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
fn mapping_gets_its_own_process_frozen_only_if_it_is_large() {
    with_file_system("mapping_gets_its_own_process_frozen_only_if_it_is_large", "ext4", |hosts| {
        let (mut sender, holds) = connect(hosts, |_| {});
        let _small = MappedFile::new(&write_blocks(&hosts.path("original/tc.log"), 3));
        make_cut(&mut sender);
        assert_eq!(read_freeze_cause(hosts, &mut sender), None);

        let _large = MappedFile::new(&write_blocks(&hosts.path("original/table"), 600));
        make_cut(&mut sender);
        assert_eq!(holds.lock().last(), Some(&Hold::Freeze([std::process::id()].into())));
        assert!(read_freeze_cause(hosts, &mut sender).unwrap().ends_with("table\" for writing"));
    });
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

    fn hold(&mut self, _hold: &Hold, _limit: Duration) -> io::Result<Option<Instant>> {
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
