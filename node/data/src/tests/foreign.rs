//! Tests writes that send no event of fanotify, by processes that a scan of the containers can miss.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::{Mutex, mpsc};

use super::file_systems::with_file_system;
use super::ways::mount_overlay;
use super::*;
use crate::write_events::ways::MappedFile;

/// Makes the test program a writer through a mapping of this file.
const MAPPED_FILE: &str = "DUNLIN_TEST_MAPPED_FILE";
/// A line that makes the mapper end its mapping, and keep the file open. The next line maps the file again.
const UNMAP: &str = "unmap";

/// A process whose first thread has ended. Another one writes each line of its input into a mapping.
struct Mapper {
    child: Child,
    answers: Lines<BufReader<ChildStderr>>,
}

impl Mapper {
    fn start(path: &Path) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "tests::foreign::act_as_mapper", "--ignored", "--nocapture"]).env(MAPPED_FILE, path);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(child.stderr.take().unwrap()).lines();
        let mut mapper = Self { child, answers };
        mapper.write("makes the page dirty");
        mapper
    }

    fn write(&mut self, text: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{text}").unwrap();
        assert_eq!(self.answers.next().unwrap().unwrap(), text);
    }
}

impl Drop for Mapper {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

#[test]
#[ignore = "is a child process of other tests"]
fn act_as_mapper() {
    extern "C" fn end_thread(_: libc::c_int) {
        // SAFETY: the thread only waits for another. Its stack stays mapped.
        unsafe { libc::syscall(libc::SYS_exit, 0) };
    }

    let Some(path) = std::env::var_os(MAPPED_FILE) else { return };
    let writer = thread::spawn(move || {
        let open = || File::options().read(true).write(true).open(&path).unwrap();
        let mut mapped = Some(MappedFile::new(&open()));
        let mut file = None;
        // SAFETY: the handler makes one system call, and neither call takes a pointer to data.
        unsafe {
            libc::signal(libc::SIGUSR1, end_thread as *const () as libc::sighandler_t);
            libc::syscall(libc::SYS_tgkill, libc::getpid(), libc::getpid(), libc::SIGUSR1);
        }
        while fs::read("/proc/self/maps").is_ok_and(|maps| !maps.is_empty()) {
            thread::yield_now();
        }
        for line in io::stdin().lines().map(Result::unwrap) {
            if line == UNMAP {
                file.get_or_insert_with(open);
                mapped = None;
            } else {
                mapped.get_or_insert_with(|| MappedFile::new(file.as_ref().unwrap())).write(0, line.as_bytes());
            }
            eprintln!("{line}");
        }
    });
    writer.join().unwrap();
}

fn assert_copy_follows_mapper(test: &str, is_in_container: bool) {
    for kind in ["ext4", "btrfs"] {
        with_file_system(test, kind, |hosts| {
            write_blocks(&hosts.path("original/mapped"), 1);
            let mut mapper = Mapper::start(&hosts.path("original/mapped"));
            let mut sender = hosts.connect_with(Idle(Vec::from_iter(is_in_container.then_some(mapper.child.id()))));
            sender.ignores_host = is_in_container;
            for text in ["has no event", "nor has this"] {
                let_stamps_settle();
                make_cut(&mut sender);
                mapper.write(text);
                make_cut(&mut sender);
                hosts.assert_same();
            }
        });
    }
}

#[test]
fn cut_has_a_mapped_write_of_a_process_whose_first_thread_has_ended() {
    assert_copy_follows_mapper("cut_has_a_mapped_write_of_a_process_whose_first_thread_has_ended", true);
}

#[test]
fn cut_has_a_mapped_write_of_a_process_outside_the_containers() {
    assert_copy_follows_mapper("cut_has_a_mapped_write_of_a_process_outside_the_containers", false);
}

/// Maps a file of an overlay's lower folder, so that the kernel copies it to `original/upper`.
fn start_mapper_in_overlay(hosts: &Hosts) -> Mapper {
    fs::create_dir(hosts.path("original/upper")).unwrap();
    fs::create_dir(hosts.path("merged")).unwrap();
    write_blocks(&hosts.path("merged/mapped"), 1);
    mount_overlay(&hosts.path("merged"), &hosts.path("original"));
    Mapper::start(&hosts.path("merged/mapped"))
}

fn assert_copy_follows_overlay(hosts: &Hosts, sender: &mut Sender, mapper: &mut Mapper) {
    for text in ["has no event", "nor has this"] {
        let_stamps_settle();
        make_cut(sender);
        mapper.write(text);
        make_cut(sender);
        hosts.group_copy.apply_journal();
        assert!(fs::read(hosts.copy().join("upper/mapped")).unwrap().starts_with(text.as_bytes()), "{text}");
    }
}

#[test]
fn cut_has_a_mapped_write_of_a_container_through_an_overlay() {
    for kind in ["ext4", "btrfs"] {
        with_file_system("cut_has_a_mapped_write_of_a_container_through_an_overlay", kind, |hosts| {
            let mut mapper = start_mapper_in_overlay(hosts);
            let mut sender = hosts.connect_with(Idle(vec![mapper.child.id()]));
            sender.wants_tail = true;
            assert_copy_follows_overlay(hosts, &mut sender, &mut mapper);
        });
    }
}

#[test]
fn cut_has_a_mapped_write_of_a_new_host_process_through_an_overlay() {
    for kind in ["ext4", "btrfs"] {
        with_file_system("cut_has_a_mapped_write_of_a_new_host_process_through_an_overlay", kind, |hosts| {
            let mut sender = hosts.connect();
            sender.ignores_host = false;
            sender.wants_tail = true;
            make_cut(&mut sender);
            let mut mapper = start_mapper_in_overlay(hosts);
            // Another cut would rely on the last scan for 5 s.
            sender.is_awaited = true;
            assert_copy_follows_overlay(hosts, &mut sender, &mut mapper);
        });
    }
}

/// A group without containers. It calls a function when a hold ends, which is after the last round and before the scan
/// of the host.
pub(super) struct EndOfHold<F>(pub(super) F);

impl<F: FnMut() + Send> Writers for EndOfHold<F> {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }

    fn list_running(&mut self) -> Vec<u32> {
        Vec::new()
    }

    fn hold(&mut self, _hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        Ok(Some(Instant::now()))
    }

    fn release(&mut self) -> bool {
        (self.0)();
        true
    }
}

#[test]
fn cut_has_the_last_write_of_a_mapping_that_begins_and_ends_between_two_scans() {
    with_file_system("cut_has_the_last_write_of_a_mapping_that_begins_and_ends_between_two_scans", "btrfs", |hosts| {
        write_blocks(&hosts.path("original/mapped"), 1);
        let mapper = Arc::new(Mutex::new(Mapper::start(&hosts.path("original/mapped"))));
        mapper.lock().unwrap().write(UNMAP);
        let (at_end_of_hold, lines) = mpsc::channel::<&str>();
        let shared = Arc::clone(&mapper);
        let mut sender = hosts.connect_with(EndOfHold(move || {
            for line in lines.try_iter() {
                shared.lock().unwrap().write(line);
            }
        }));
        sender.ignores_host = false;
        make_cut(&mut sender);

        mapper.lock().unwrap().write("maps the file, and makes its page dirty");
        let_stamps_settle();
        at_end_of_hold.send("changes the stamp only behind a guard").unwrap();
        at_end_of_hold.send(UNMAP).unwrap();
        assert!(!make_cut(&mut sender).is_empty);
        make_cut(&mut sender);
        hosts.assert_same();
    });
}

#[test]
fn cut_without_write_events_has_a_write_through_a_name_outside_the_root() {
    with_file_system("cut_without_write_events_has_a_write_through_a_name_outside_the_root", "ext4", |hosts| {
        fs::write(hosts.path("original/table"), "first").unwrap();
        fs::hard_link(hosts.path("original/table"), hosts.path("outside")).unwrap();
        let mut sender = hosts.connect();
        let_stamps_settle();
        make_cut(&mut sender);
        fs::write(hosts.path("outside"), "second").unwrap();
        make_cut(&mut sender);
        hosts.assert_same();
    });
}
