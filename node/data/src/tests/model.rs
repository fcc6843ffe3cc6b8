//! Changes a tree at random, between and during the cuts, and breaks the stream at random.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};

use super::*;

/// Few names, so that changes meet. `a` and `a b` sort differently as bytes and as paths.
const NAMES: [&[u8]; 4] = [b"a", b"a b", b"\xff\n", b"data"];

fn choose_path(root: &Path, rng: &mut ChaCha8Rng) -> PathBuf {
    let mut path = root.to_owned();
    for _ in 0..rng.random_range(1..=3) {
        path.push(OsStr::from_bytes(NAMES[rng.random_range(0..NAMES.len())]));
        if !fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir()) {
            break;
        }
    }
    path
}

/// Makes one change. Many fail, because the path has the wrong type.
fn change(root: &Path, rng: &mut ChaCha8Rng) -> io::Result<()> {
    let path = choose_path(root, rng);
    let is_special = fs::symlink_metadata(&path).is_ok_and(|found| !found.is_file() && !found.is_dir());
    let open = || File::options().write(true).create(true).truncate(false).open(&path);
    let offset = rng.random_range(0..8) * BLOCK / 2 + rng.random_range(0..2);
    match rng.random_range(0..19) {
        0..=2 => fs::create_dir(&path),
        3 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        4 | 16 => fs::rename(&path, choose_path(root, rng)),
        5 => fs::hard_link(&path, choose_path(root, rng)),
        6 if rng.random() => symlink(OsStr::from_bytes(NAMES[rng.random_range(0..NAMES.len())]), &path),
        6 => Ok(rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RUSR, 0)?),
        7 => lchown(&path, Some(rng.random_range(0..3)), Some(rng.random_range(0..3))),
        _ if is_special => fs::remove_file(&path),
        8 => fs::set_permissions(&path, Permissions::from_mode(rng.random_range(0..0o10_000) | 0o700)),
        9 if rng.random() => Ok(rustix::fs::lsetxattr(&path, "user.note", &[rng.random()], XattrFlags::empty())?),
        9 => Ok(rustix::fs::lremovexattr(&path, "user.note")?),
        10 => open()?.set_len(offset),
        17 => {
            let mut bytes = vec![0; (8 * BLOCK + offset) as usize];
            blake3::Hasher::new().update(&[rng.random_range(0..4)]).finalize_xof().fill(&mut bytes);
            open()?.write_all_at(&bytes, 0)
        }
        18 => {
            let other = choose_path(root, rng);
            let is_file = fs::symlink_metadata(&other)?.is_file();
            if is_file { fs::write(&path, fs::read(other)?) } else { Ok(()) }
        }
        _ => {
            let length = [1, BLOCK / 2, 2 * BLOCK][rng.random_range(0..3)];
            open()?.write_all_at(&vec![rng.random_range(0..3); length as usize], offset)
        }
    }
}

pub(crate) fn change_some(root: &Path, rng: &mut ChaCha8Rng, most: u32) {
    for _ in 0..rng.random_range(0..=most) {
        let _may_fail = change(root, rng);
    }
}

/// A thread that changes the tree at random, except in a freeze.
#[derive(Clone)]
pub(super) struct Load {
    root: PathBuf,
    state: Arc<Mutex<LoadState>>,
}

#[derive(Default)]
struct LoadState {
    is_frozen: bool,
    /// The tree in the last freeze.
    frozen: Tree,
    freezes: u64,
}

impl Writers for Load {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }

    fn list_running(&mut self) -> Vec<u32> {
        Vec::new()
    }

    fn hold(&mut self, _hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        let mut state = self.state.lock();
        *state = LoadState { is_frozen: true, frozen: describe(&self.root), freezes: state.freezes + 1 };
        // Each other freeze ends somewhere in its round.
        let left = if state.freezes % 2 == 1 { Duration::from_micros(state.freezes * 67 % 600) } else { FREEZE_LIMIT };
        Ok(Some(Instant::now() + left - FREEZE_LIMIT))
    }

    fn release(&mut self) -> bool {
        self.state.lock().is_frozen = false;
        true
    }
}

impl Load {
    pub(super) fn new(hosts: &Hosts) -> Self {
        Self { root: hosts.path("original"), state: Arc::default() }
    }

    /// Makes a limited number of changes while `work` runs.
    pub(super) fn run_during<T>(&self, seed: u64, work: impl FnOnce() -> T) -> T {
        let is_done = AtomicBool::new(false);
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut left = 2_000;
                while left > 0 && !is_done.load(Ordering::Relaxed) {
                    let state = self.state.lock();
                    if !state.is_frozen {
                        let _may_fail = change(&self.root, &mut rng);
                    }
                    drop(state);
                    left -= 1;
                    thread::yield_now();
                }
            });
            let result = work();
            is_done.store(true, Ordering::Relaxed);
            result
        })
    }
}

/// Returns the number of runs of blocks that the last stream has named.
fn run(seed: u64) -> Result<u64, CopyError> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut hosts = Hosts::new();
    let root = hosts.path("original");
    let load = Load::new(&hosts);
    change_some(&root, &mut rng, 200);
    // Earlier streams break anywhere, or complete. The copy then holds its last cut.
    let mut last = None;
    for most in [80, 20] {
        let Ok(mut sender) = hosts.connect_for(rng.random_range(0..most * BLOCK), load.clone()) else { continue };
        for _ in 0..4 {
            if try_cut(&mut sender).is_err() {
                break;
            }
            last = Some(describe(&root));
            change_some(&root, &mut rng, 20);
        }
        drop(sender);
        hosts.restart();
        assert_eq!(hosts.group_copy.cut().map(|_| hosts.describe_copy()), last, "seed {seed}");
    }
    let mut sender = hosts.connect_with(load.clone());
    sender.follows_from = rng.random_bool(0.1).then_some(BLOCK);
    if seed.is_multiple_of(3) {
        sender.drop_watcher();
    }
    for _ in 0..4 {
        if !load.run_during(rng.random(), || try_cut(&mut sender))?.is_empty {
            assert_eq!(hosts.describe_copy(), load.state.lock().frozen, "seed {seed}");
        }
        if rng.random_bool(0.2) {
            let_stamps_settle();
            sender.send_changes()?;
        }
        change_some(&root, &mut rng, 20);
    }
    sender.finish()?;
    assert_eq!(hosts.describe_copy(), describe(&root), "seed {seed}");
    Ok(hosts.progress.named_runs.load(Ordering::Relaxed))
}

fn run_all(seeds: std::ops::Range<u64>) {
    let mut named_runs = 0;
    for seed in seeds {
        named_runs += run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    assert!(named_runs > 0);
}

#[test]
fn copy_equals_the_original_after_random_changes_and_faults() {
    run_all(0..16);
}

#[test]
#[ignore = "takes minutes"]
fn copy_equals_the_original_for_a_thousand_seeds() {
    run_all(16..1_016);
}
