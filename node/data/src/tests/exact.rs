//! Compares each cut with an exact model of the folder, while a process in a control group writes to it in all ways.

pub(super) mod gaps;
mod unfrozen;
mod writer;

use std::os::fd::AsFd as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::*;

/// Makes the test program the writer in this folder.
const WRITER_FOLDER: &str = "DUNLIN_TEST_WRITER_FOLDER";
/// Tells the writer that its folder has a tail.
const WRITER_TAIL: &str = "DUNLIN_TEST_WRITER_TAIL";

/// The writer's process. It gets a few steps whenever the sender looks for it, so that it runs beside each round.
struct Process {
    child: Child,
    group: ControlGroup,
    rng: ChaCha8Rng,
    /// One of these limits each grant of steps.
    most_steps: [usize; 3],
    is_consistent: bool,
    is_frozen: bool,
    /// True if only a throttle makes it pause.
    is_restless: bool,
    /// True if the sender is told of another writer, which is never frozen.
    has_bystander: bool,
    /// True if it runs outside the containers, so that the sender has to find it, and no hold restrains it.
    is_foreign: bool,
    /// True if some grants are for writes through mappings alone.
    has_mapped_bursts: bool,
    throttling: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

/// The folders of a control group with a freezer and a quota.
fn list_groups(name: &str) -> Vec<PathBuf> {
    let top = Path::new("/sys/fs/cgroup");
    let first_version = ["freezer", "cpu"].map(|controller| top.join(controller).join(name));
    if top.join("freezer").is_dir() { first_version.into() } else { vec![top.join(name)] }
}

impl Process {
    fn start(hosts: &Hosts, is_consistent: bool, has_tail: bool) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "tests::exact::writer_process", "--nocapture"]).env(WRITER_FOLDER, hosts.path(""));
        command.envs(has_tail.then_some((WRITER_TAIL, "1")));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let name = format!("dunlin-test-{}", child.id());
        for folder in list_groups(&name) {
            fs::create_dir(&folder).unwrap();
            fs::write(folder.join("cgroup.procs"), child.id().to_string()).unwrap();
        }
        let group = ControlGroup::find(child.id(), &name).unwrap();
        Self {
            child,
            group,
            rng: ChaCha8Rng::seed_from_u64(0),
            most_steps: if is_consistent { [2, 10, 40] } else { [100; 3] },
            is_consistent,
            is_frozen: false,
            is_restless: false,
            has_bystander: false,
            is_foreign: false,
            has_mapped_bursts: false,
            throttling: None,
        }
    }

    /// Throttles the writer wherever it is, also with a lock, until the time is over or the sender releases it.
    fn throttle(&mut self, limit: Duration) -> io::Result<()> {
        self.group.throttle()?;
        let (release, released) = mpsc::channel();
        let group = self.group.clone();
        let timer = thread::spawn(move || {
            let _ends_either_way = released.recv_timeout(limit);
            group.unthrottle().unwrap();
        });
        self.throttling = Some((release, timer));
        Ok(())
    }

    /// A pipe on which each byte grants a step.
    fn share_steps(&self) -> File {
        self.child.stdin.as_ref().unwrap().as_fd().try_clone_to_owned().unwrap().into()
    }

    fn grant_steps(&mut self) -> io::Result<()> {
        let most = self.most_steps[self.rng.random_range(0..3)];
        let steps = self.child.stdin.as_mut().unwrap();
        // A slow writer would never rest again.
        if rustix::io::ioctl_fionread(&*steps)? > most as u64 {
            return Ok(());
        }
        if self.has_mapped_bursts && self.rng.random_ratio(1, 3) {
            return steps.write_all(&[writer::MAPPED_BURST]);
        }
        steps.write_all(&vec![0; self.rng.random_range(0..most)])
    }
}

impl Writers for Process {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        // A cut without a freeze looks several times, and needs a pause that lasts for all of them.
        if !self.is_frozen && (!self.is_consistent || self.is_restless || self.rng.random_ratio(1, 4)) {
            self.grant_steps()?;
        }
        Ok(if self.is_foreign { vec![NO_PROCESS] } else { self.group.processes() })
    }

    fn list_running(&mut self) -> Vec<u32> {
        let own = if self.is_frozen || self.is_foreign { Vec::new() } else { self.group.processes() };
        own.into_iter().chain(self.has_bystander.then_some(NO_PROCESS)).collect()
    }

    fn hold(&mut self, hold: Hold, limit: Duration) -> io::Result<Option<Instant>> {
        self.grant_steps()?;
        let began = Instant::now();
        match hold {
            _ if self.is_foreign => return Ok(Some(began)),
            Hold::Nobody => return Ok((!self.is_restless).then_some(began)),
            Hold::Throttle => return self.throttle(limit).map(|()| Some(began)),
            Hold::Freeze => self.is_frozen = self.is_consistent,
        }
        self.group.set_frozen(self.is_frozen)?;
        while self.is_frozen && !self.group.is_frozen()? {
            if began.elapsed() > FREEZE_LIMIT {
                return Ok(None);
            }
            thread::yield_now();
        }
        Ok(Some(began))
    }

    fn release(&mut self) -> bool {
        if let Some((release, timer)) = self.throttling.take() {
            drop(release);
            timer.join().unwrap();
        }
        self.is_frozen = false;
        // These steps run while the sender reads its clones.
        self.group.set_frozen(false).and_then(|()| self.grant_steps()).is_ok()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.release();
        let _has_ended = self.child.kill().and_then(|()| self.child.wait());
        for folder in list_groups(&format!("dunlin-test-{}", self.child.id())) {
            let _is_removed = fs::remove_dir(folder);
        }
    }
}

fn digest_copy(hosts: &Hosts) -> u64 {
    hosts.group_copy.apply_journal();
    digest_tree(&hosts.copy())
}

fn digest_tree(root: &Path) -> u64 {
    let mut names = BTreeMap::new();
    let mut digests = BTreeMap::new();
    for folder in writer::FOLDERS.into_iter().chain([""]).filter(|folder| root.join(folder).exists()) {
        for entry in fs::read_dir(root.join(folder)).unwrap().map(Result::unwrap) {
            let metadata = entry.metadata().unwrap();
            if metadata.is_file() {
                let inode = writer::Inode { words: read_words(&entry.path()), mode: metadata.mode() & 0o777 };
                digests.insert(metadata.ino(), inode.digest());
                names.insert(Path::new(folder).join(entry.file_name()).display().to_string(), metadata.ino());
            }
        }
    }
    writer::digest_folder(&names, |file| digests[&file])
}

fn read_words(path: &Path) -> Vec<u64> {
    fs::read(path).unwrap().as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect()
}

fn prepare_folder(hosts: &Hosts) {
    for folder in &writer::FOLDERS[..2] {
        fs::create_dir_all(hosts.path("original").join(folder)).unwrap();
    }
    fs::write(hosts.path("notes"), writer::digest_folder(&BTreeMap::new(), |_| 0).to_ne_bytes()).unwrap();
}

/// Empties the original and the copy.
fn begin_anew(hosts: &mut Hosts) {
    hosts.join();
    hosts.is_protected = false;
    hosts.group_copy.clear().unwrap();
    fs::remove_dir_all(hosts.path("original")).unwrap();
    prepare_folder(hosts);
}

fn count_notes(hosts: &Hosts) -> usize {
    fs::metadata(hosts.path("notes")).unwrap().len() as usize / 8
}

/// Judges the digest of a cut or a gap, before whose start the writer had noted this many states.
fn judge(hosts: &Hosts, digest: u64, noted: usize) -> Verdict {
    match read_words(&hosts.path("notes")).iter().rposition(|state| *state == digest) {
        None => Verdict::NeverExisted,
        // The last state that was noted may not have begun yet.
        Some(state) if state + 2 < noted => Verdict::Stale,
        Some(_) => Verdict::Right,
    }
}

/// A stream of cuts of the writer's folder, each with a freeze.
pub(super) struct Trial<'a> {
    sender: Sender,
    hosts: &'a Hosts,
}

#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    Right,
    /// The state had ended before the cut began.
    Stale,
    NeverExisted,
}

impl<'a> Trial<'a> {
    pub(super) fn start(hosts: &'a mut Hosts, follows_from: Option<u64>, is_consistent: bool) -> Self {
        prepare_folder(hosts);
        let mut sender = hosts.connect_with(Process::start(hosts, is_consistent, false));
        sender.always_freezes = true;
        sender.follows_from = follows_from;
        sender.clones_from = |_| 4 * BLOCK;
        Self { sender, hosts }
    }

    /// Judges each cut up to the next one that is not empty.
    fn judge_next_cut(&mut self) -> Verdict {
        loop {
            let noted = count_notes(self.hosts);
            let outcome = make_cut(&mut self.sender);
            let verdict = judge(self.hosts, digest_copy(self.hosts), noted);
            if verdict != Verdict::Right || !outcome.is_empty {
                return verdict;
            }
        }
    }

    pub(super) fn assert_right_cuts(mut self, count: u32) {
        for cut in 1..=count {
            assert_eq!(self.judge_next_cut(), Verdict::Right, "cut {cut}");
            if cut % 50 == 0 {
                println!("{cut} right cuts, with {:?}", self.hosts.progress);
            }
            if cut % 8 == 0 {
                self.sender.begin_check();
                self.sender.check_some().unwrap();
            }
        }
    }

    pub(super) fn assert_wrong_cut(mut self) {
        let right = (0..1_000).take_while(|_| self.judge_next_cut() != Verdict::NeverExisted).count();
        println!("wrong after {right} right cuts");
        assert!(right < 1_000);
    }

    /// Makes the sender read the originals in place of their clones.
    pub(super) fn ignore_clones(self) -> Self {
        self.hosts.progress.ignores_clones.store(true, Ordering::Relaxed);
        self
    }
}

/// Returns how often a file was read by its write events.
fn assert_right_cuts(follows_from: Option<u64>, count: u32) -> u64 {
    let mut hosts = Hosts::new();
    Trial::start(&mut hosts, follows_from, true).assert_right_cuts(count);
    assert!(hosts.progress.named_runs.load(Ordering::Relaxed) > 0);
    hosts.progress.reads_by_range.load(Ordering::Relaxed)
}

/// The other tests of this module start it.
#[test]
fn writer_process() {
    if let Some(folder) = std::env::var_os(WRITER_FOLDER) {
        writer::run(folder.as_ref(), std::env::var_os(WRITER_TAIL).is_some());
    }
}

#[test]
fn cuts_by_hashing_are_states_that_existed() {
    if !lacks_root("cuts_by_hashing_are_states_that_existed") {
        assert_eq!(assert_right_cuts(None, 50), 0);
    }
}

#[test]
fn cuts_by_write_events_are_states_that_existed() {
    if !lacks_root("cuts_by_write_events_are_states_that_existed") {
        assert!(assert_right_cuts(Some(BLOCK), 50) > 0);
    }
}

#[test]
#[ignore = "takes a minute"]
fn thousand_cuts_by_hashing_are_states_that_existed() {
    assert_eq!(assert_right_cuts(None, 1_000), 0);
}

#[test]
#[ignore = "takes a minute"]
fn thousand_cuts_by_write_events_are_states_that_existed() {
    assert!(assert_right_cuts(Some(BLOCK), 1_000) > 100);
}

#[test]
#[ignore = "takes minutes in an emulator"]
fn cuts_without_a_freeze_are_states_that_existed() {
    for proof in [Proof::Gap, Proof::Rest] {
        unfrozen::assert_right_cuts_of(&mut Hosts::new(), proof, unfrozen::Setting::RestlessGuarded, 25);
        unfrozen::assert_right_cuts_of(&mut Hosts::new(), proof, unfrozen::Setting::Guarded, 100);
        unfrozen::assert_right_cuts_of(&mut Hosts::new(), proof, unfrozen::Setting::Plain, 100);
        unfrozen::assert_right_cuts_of(&mut Hosts::new(), proof, unfrozen::Setting::Restless, 25);
    }
}

#[test]
fn sender_without_consistency_makes_a_state_that_never_existed() {
    if lacks_root("sender_without_consistency_makes_a_state_that_never_existed") {
        return;
    }
    let mut hosts = Hosts::new();
    let mut trial = Trial::start(&mut hosts, None, false);
    // With events, the last round repeats until the writer pauses.
    trial.sender.drop_watcher();
    trial.assert_wrong_cut();
}
