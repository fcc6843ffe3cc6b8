//! Tests writes that send no event of fanotify, by processes that a scan of the containers can miss.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStderr, Command, Stdio};

use super::file_systems::with_file_system;
use super::*;
use crate::write_events::ways::MappedFile;

/// Makes the test program a writer through a mapping of this file.
const MAPPED_FILE: &str = "DUNLIN_TEST_MAPPED_FILE";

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
        let mut mapped = MappedFile::new(&File::options().read(true).write(true).open(path).unwrap());
        // SAFETY: the handler makes one system call, and neither call takes a pointer to data.
        unsafe {
            libc::signal(libc::SIGUSR1, end_thread as *const () as libc::sighandler_t);
            libc::syscall(libc::SYS_tgkill, libc::getpid(), libc::getpid(), libc::SIGUSR1);
        }
        while fs::read("/proc/self/maps").is_ok_and(|maps| !maps.is_empty()) {
            thread::yield_now();
        }
        for line in io::stdin().lines().map(Result::unwrap) {
            mapped.write(0, line.as_bytes());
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
