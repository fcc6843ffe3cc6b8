//! Changes a tree at random, between and during the passes, and breaks the stream at random.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::sync::atomic::AtomicBool;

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
    match rng.random_range(0..16) {
        0..=2 => fs::create_dir(&path),
        3 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        4 => fs::rename(&path, choose_path(root, rng)),
        5 => fs::hard_link(&path, choose_path(root, rng)),
        6 if rng.random() => symlink(OsStr::from_bytes(NAMES[rng.random_range(0..NAMES.len())]), &path),
        6 => Ok(rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RUSR, 0)?),
        7 => lchown(&path, Some(rng.random_range(0..3)), Some(rng.random_range(0..3))),
        _ if is_special => fs::remove_file(&path),
        8 => fs::set_permissions(&path, Permissions::from_mode(rng.random_range(0..0o10_000) | 0o700)),
        9 if rng.random() => Ok(rustix::fs::lsetxattr(&path, "user.note", &[rng.random()], XattrFlags::empty())?),
        9 => Ok(rustix::fs::lremovexattr(&path, "user.note")?),
        10 => open()?.set_len(offset),
        _ => {
            let length = [1, BLOCK / 2, 2 * BLOCK][rng.random_range(0..3)];
            open()?.write_all_at(&vec![rng.random_range(0..3); length as usize], offset)
        }
    }
}

fn change_some(root: &Path, rng: &mut ChaCha8Rng, most: u32) {
    for _ in 0..rng.random_range(0..=most) {
        let _may_fail = change(root, rng);
    }
}

/// Makes a pass while another thread changes the tree.
fn pass_under_load(sender: &mut Sender<UnixStream, Meter>, root: &Path, rng: &mut ChaCha8Rng) -> Result<(), CopyError> {
    let is_done = AtomicBool::new(false);
    let mut writer = ChaCha8Rng::seed_from_u64(rng.random());
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let _may_fail = change(root, &mut writer);
            }
        });
        let result = sender.send_changes();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

fn run(seed: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut hosts = Hosts::new();
    let root = hosts.path("original");
    change_some(&root, &mut rng, 200);
    // An earlier transfer breaks anywhere, or completes and is not used.
    if let Ok(sender) = hosts.connect_for(rng.random_range(0..40 * BLOCK)) {
        let _may_break = sender.finish();
    }
    change_some(&root, &mut rng, 20);
    let mut sender = hosts.connect();
    pass_under_load(&mut sender, &root, &mut rng).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    if rng.random() {
        thread::sleep(2 * SETTLING);
        sender.send_changes().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    change_some(&root, &mut rng, 20);
    sender.finish().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    assert_eq!(describe(&hosts.path("staging/data")), describe(&root), "seed {seed}");
}

#[test]
fn copy_equals_the_original_after_random_changes_and_faults() {
    (0..40).for_each(run);
}

#[test]
#[ignore = "takes minutes"]
fn copy_equals_the_original_for_a_thousand_seeds() {
    (40..1_040).for_each(run);
}
