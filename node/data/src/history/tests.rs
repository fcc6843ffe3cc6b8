//! Tests of the history, on real files and against restic itself.

mod backups;
mod pages;

use std::assert_matches;
use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::process;

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use tempfile::TempDir;

use super::format::Time;
use super::*;
use crate::attributes::Attributes;
use crate::blocks::Blocks;
use crate::tree::{Entry, walk};
use crate::wire::{Command, Kind};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
/// A midnight in UTC.
const START: u64 = 20_000 * DAY;

/// A history of the volume `data`.
struct Fixture {
    folder: TempDir,
    history: History,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("data")).unwrap();
        Self { history: History::open(&folder.path().join("history")).unwrap(), folder }
    }

    fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.folder.path().join(path)
    }

    fn save_as(&mut self, kind: PointKind, roots: &[(&str, &str)]) -> Result<Point, CopyError> {
        let roots: Vec<_> = roots.iter().map(|(name, path)| (VolumeName((*name).into()), self.path(path))).collect();
        let count = History::list(&self.path("history")).unwrap().len() as u64;
        self.history.save(Point::new(Wall(START + count * HOUR), kind), "oslo", &roots, ParentsByRoot::new(), &|| false)
    }

    fn save(&mut self) -> Point {
        self.save_as(PointKind::Hourly, &[("data", "data")]).unwrap()
    }

    /// Carries out the commands of a read, and describes the result.
    fn restore(&self, point: &Point, volume: &str) -> Result<BTreeMap<PathBuf, String>, CopyError> {
        let target = tempfile::tempdir().unwrap();
        let root = target.path().join("root");
        let locate = |path| root.join(PathBuf::from(path)).components().collect::<PathBuf>();
        let mut open = PathBuf::new();
        self.history.read(&point.id, &VolumeName(volume.into()), &mut |command, bytes| {
            match command {
                Command::Open(path, kind) => {
                    open = locate(path);
                    create(&open, kind);
                }
                Command::Write { offset, .. } => write_at(&open, offset, bytes),
                Command::Close(attributes) => {
                    let parent = Entry::open_root(target.path()).unwrap();
                    attributes.apply(&parent.open(open.strip_prefix(target.path()).unwrap()).unwrap()).unwrap();
                }
                Command::HardLink { path, original, .. } => fs::hard_link(locate(original), locate(path)).unwrap(),
                other => panic!("{other:?}"),
            }
            Ok(())
        })?;
        Ok(describe(&root))
    }

    fn assert_restores_data(&self, point: &Point) {
        assert_eq!(self.restore(point, "data").unwrap(), describe(&self.path("data")));
    }

    /// The files of a section of the repository, largest first.
    fn list_files(&self, section: &str) -> Vec<PathBuf> {
        let repository = &self.history.repository;
        let mut files: Vec<_> =
            repository.list(section).unwrap().iter().map(|id| repository.locate(section, *id)).collect();
        files.sort_by_key(|file| std::cmp::Reverse(fs::metadata(file).unwrap().len()));
        files
    }

    fn count_stored(&self) -> u64 {
        self.list_files(DATA).iter().map(|pack| fs::metadata(pack).unwrap().len()).sum()
    }

    fn run_restic(&self, arguments: &[&str]) -> String {
        let mut restic = process::Command::new("restic");
        restic.args(["--no-cache", "--repo", "history/repository", "--password-file", "history/password"]);
        let output = restic.args(arguments).current_dir(self.folder.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn create(path: &Path, kind: Kind) {
    match kind {
        Kind::Folder if path.is_dir() => {}
        Kind::Folder => fs::create_dir(path).unwrap(),
        Kind::File { size } => File::create_new(path).unwrap().set_len(size).unwrap(),
        Kind::Link { target } => symlink(OsStr::from_bytes(&target), path).unwrap(),
        Kind::PipeOrDevice { mode, device } => {
            rustix::fs::mknodat(CWD, path, FileType::from_raw_mode(mode), Mode::RUSR, device).unwrap();
        }
    }
}

fn write_at(path: &Path, offset: u64, bytes: &[u8]) {
    File::options().write(true).create(true).truncate(false).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

fn make_noise(seed: u64, chunks: u64) -> Vec<u8> {
    let mut bytes = vec![0; (chunks * CHUNK) as usize];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

fn flip_byte(path: &Path, offset: usize) {
    write_at(path, offset as u64, &[fs::read(path).unwrap()[offset] ^ 1]);
}

/// Describes all that a point carries, except the times of access.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut entries = BTreeMap::new();
    let mut first_names = HashMap::new();
    walk(&Entry::open_root(root).unwrap(), root, |path, entry| {
        let attributes = Attributes { accessed: (0, 0), ..Attributes::read(entry).unwrap() };
        let first_name = first_names.entry(entry.identity()).or_insert_with(|| path.to_owned());
        let mut text = format!("{attributes:?} {first_name:?} {:?} {}", entry.read_link().ok(), entry.metadata.rdev());
        if entry.metadata.is_file() {
            text += &format!(" {}", entry.metadata.len());
            let mut blocks = Blocks::open(entry, CHUNK).unwrap();
            while let Some((offset, bytes)) = blocks.next().unwrap() {
                text += &format!(" {offset}:{}", Id::of(bytes));
            }
        }
        entries.insert(path.to_owned(), text);
        Ok(())
    })
    .unwrap();
    entries
}

/// Fills a folder with odd entries that restic 0.14 can restore.
fn fill(root: &Path) {
    fs::create_dir_all(root.join("a/b/empty")).unwrap();
    for name in [&b"a.b"[..], b"q\"uo\\te\\x41", b"new\nline", b"\xff\xfe", "blåbær".as_bytes(), b"a/b/c"] {
        fs::write(root.join(OsStr::from_bytes(name)), name.repeat(100)).unwrap();
    }
    fs::write(root.join("empty"), "").unwrap();
    fs::write(root.join("zeros"), [0; 70_000]).unwrap();
    write_at(&root.join("sparse"), (9 << 20) + 5, &make_noise(0, 2));
    fs::hard_link(root.join("a/b/c"), root.join("linked")).unwrap();
    symlink("/etc/passwd", root.join("link")).unwrap();
    create(&root.join("pipe"), Kind::PipeOrDevice { mode: libc::S_IFIFO, device: 0 });
    if rustix::process::geteuid().is_root() {
        create(&root.join("null"), Kind::PipeOrDevice { mode: libc::S_IFCHR, device: rustix::fs::makedev(1, 3) });
        lchown(root.join("a.b"), Some(70), Some(71)).unwrap();
    }
    fs::set_permissions(root.join("a.b"), Permissions::from_mode(0o6751)).unwrap();
    fs::set_permissions(root.join("a"), Permissions::from_mode(0o1777)).unwrap();
    rustix::fs::setxattr(root.join("a"), "user.note", b"\0\xff", XattrFlags::empty()).unwrap();
    let before_1970 = std::time::UNIX_EPOCH - std::time::Duration::new(1_000, 123);
    File::open(root.join("empty")).unwrap().set_modified(before_1970).unwrap();
}

#[test]
fn odd_entries_survive_a_round_trip() {
    let mut fixture = Fixture::new();
    fill(&fixture.path("data"));
    symlink(OsStr::from_bytes(b"\xff"), fixture.path("data/raw")).unwrap();
    fs::hard_link(fixture.path("data/pipe"), fixture.path("data/same-pipe")).unwrap();
    rustix::fs::setxattr(fixture.path("data/a.b"), &b"user.\xff"[..], b"", XattrFlags::empty()).unwrap();
    fs::create_dir_all(fixture.path("data").join("d/".repeat(200))).unwrap();
    let point = fixture.save();
    fixture.history = History::open(&fixture.path("history")).unwrap();
    fixture.assert_restores_data(&point);
    assert_eq!(History::list(&fixture.path("history")).unwrap(), [point]);
}

#[test]
fn hole_of_100_gigabytes_takes_no_room() {
    let mut fixture = Fixture::new();
    write_at(&fixture.path("data/sparse"), 100 << 30, b"end");
    let point = fixture.save();
    assert!(fixture.count_stored() < CHUNK);
    fixture.assert_restores_data(&point);
}

#[test]
fn host_paths_are_read_whole_or_in_part() {
    let mut fixture = Fixture::new();
    fill(&fixture.path("data"));
    let roots = [("/srv/app.conf", "data/a.b"), ("data", "data/a"), ("/srv/app", "data")];
    let point = fixture.save_as(PointKind::Last, &roots).unwrap();
    for (volume, source) in roots.into_iter().chain([("/srv/app/a/b", "data/a/b")]) {
        assert_eq!(fixture.restore(&point, volume).unwrap(), describe(&fixture.path(source)));
    }
    for volume in ["/srv", "/srv/app/link", "/srv/app/a.b/x", "/srv/app/../app", "data/b", "other"] {
        assert_matches!(fixture.restore(&point, volume), Err(CopyError::History(HistoryError::NoVolume(_))));
    }
    let nested = fixture.save_as(PointKind::Last, &[("/srv/a", "data/a"), ("/srv", "data")]);
    assert_matches!(nested, Err(CopyError::History(HistoryError::InvalidRoot(_))));
}

#[test]
fn changed_page_costs_one_chunk() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/db"), make_noise(1, 40)).unwrap();
    fixture.save();
    let before = fixture.count_stored();
    write_at(&fixture.path("data/db"), 5 * CHUNK, &[7; 8192]);
    let point = fixture.save();
    assert!(fixture.count_stored() - before < CHUNK + 4096);
    fixture.assert_restores_data(&point);
}

#[test]
fn file_is_read_again_unless_its_stamp_is_equal_and_old() {
    let mut fixture = Fixture::new();
    write_at(&fixture.path("data/db"), 0, b"one");
    let point = fixture.save();
    let tree = fixture.history.load_snapshot(parse_id(&point.id).unwrap()).unwrap().tree;
    let roots = [(VolumeName("data".into()), fixture.path("data"))];
    let changed = fs::metadata(fixture.path("data/db")).unwrap().ctime() as u64 * 1000;
    let is_read = |saved_at| {
        let file = File::open(fixture.path("data/db")).unwrap();
        let watcher = rustix::fs::inotify::init(rustix::fs::inotify::CreateFlags::NONBLOCK).unwrap();
        let alias = Entry::new(file).unwrap();
        rustix::fs::inotify::add_watch(&watcher, alias.alias(), rustix::fs::inotify::WatchFlags::ACCESS).unwrap();
        let previous = Some((tree, Wall(saved_at)));
        save::save_roots(
            &fixture.history.repository,
            &roots,
            &Point::new(Wall(0), PointKind::Hourly),
            Reuse::Listed,
            previous,
            &|| false,
        )
        .unwrap();
        rustix::io::read(&watcher, &mut [0; 256]).is_ok()
    };
    assert!(is_read(changed + 1000));
    assert!(!is_read(changed + HOUR));
    write_at(&fixture.path("data/db"), 0, b"other");
    assert!(is_read(changed + HOUR));
}

#[test]
fn prune_frees_room_and_keeps_the_other_points() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/db"), make_noise(1, 40)).unwrap();
    let first = fixture.save();
    write_at(&fixture.path("data/db"), 0, &make_noise(2, 30));
    let second = fixture.save();
    fixture.history.remove(&[first.id]).unwrap();
    assert!(fixture.count_stored() < 41 * CHUNK);
    fixture.assert_restores_data(&second);
    fixture.history.remove(&[second.id]).unwrap();
    assert_eq!(fixture.count_stored(), 0);
}

#[test]
fn prune_after_an_interrupted_repack_keeps_the_intact_copy() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/db"), make_noise(1, 10)).unwrap();
    let first = fixture.save();
    let old_pack = fixture.list_files(DATA).remove(0);
    let old_bytes = fs::read(&old_pack).unwrap();
    File::options().write(true).open(fixture.path("data/db")).unwrap().set_len(2 * CHUNK).unwrap();
    let second = fixture.save();
    fixture.history.remove(&[first.id]).unwrap();
    flip_byte(&fixture.list_files(DATA)[0], 100);
    fs::write(old_pack, old_bytes).unwrap();
    fixture.history.remove(&[]).unwrap();
    fixture.assert_restores_data(&second);
}

#[test]
fn cancelled_save_leaves_no_point_and_prune_deletes_its_packs() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/db"), make_noise(1, 140)).unwrap();
    let roots = [(VolumeName("data".into()), fixture.path("data"))];
    let calls = Cell::new(0);
    let saved = fixture.history.save(Point::new(Wall(0), PointKind::Hourly), "", &roots, ParentsByRoot::new(), &|| {
        calls.replace(calls.get() + 1) > 135
    });
    assert_matches!(saved, Err(CopyError::Cancelled));
    assert_eq!(History::list(&fixture.path("history")).unwrap(), []);
    let partial = fixture.list_files(DATA)[0].with_extension("partial");
    fs::write(&partial, "half").unwrap();
    fixture.history.remove(&[]).unwrap();
    assert_eq!(fixture.count_stored(), 0);
    assert!(!partial.exists());
}

#[test]
fn flipped_byte_fails_a_read_until_a_set_aside_point_replaces_the_chunk() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/db"), make_noise(1, 2)).unwrap();
    let point = fixture.save();
    flip_byte(&fixture.list_files(DATA)[0], 100);
    assert_matches!(fixture.restore(&point, "data"), Err(CopyError::History(HistoryError::Damaged(_))));
    fixture.save_as(PointKind::SetAside, &[("data", "data")]).unwrap();
    fixture.assert_restores_data(&point);
}

#[test]
fn missing_pack_fails_a_read_until_the_next_save() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/db"), make_noise(1, 2)).unwrap();
    let point = fixture.save();
    fs::remove_file(&fixture.list_files(DATA)[0]).unwrap();
    assert_matches!(fixture.restore(&point, "data"), Err(CopyError::History(HistoryError::Missing(_))));
    fixture.save();
    fixture.assert_restores_data(&point);
}

#[test]
fn damaged_snapshot_stops_a_prune_and_hides_no_other_point() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/db"), make_noise(1, 2)).unwrap();
    fixture.save();
    flip_byte(&fixture.list_files(SNAPSHOTS)[0], 20);
    fs::remove_file(fixture.path("data/db")).unwrap();
    let second = fixture.save();
    assert_matches!(fixture.history.remove(&[]), Err(CopyError::History(HistoryError::Damaged(_))));
    assert!(fixture.count_stored() > 2 * CHUNK);
    assert_eq!(History::list(&fixture.path("history")).unwrap(), [second]);
}

#[test]
fn lost_password_is_not_replaced() {
    let fixture = Fixture::new();
    assert_eq!(fs::metadata(fixture.path("history/password")).unwrap().mode() & 0o777, 0o600);
    fs::remove_file(fixture.path("history/password")).unwrap();
    assert!(History::open(&fixture.path("history")).is_err());
}

#[test]
fn list_of_a_missing_folder_creates_nothing() {
    let fixture = Fixture::new();
    assert_eq!(History::list(&fixture.path("none")).unwrap(), []);
    assert!(!fixture.path("none").exists());
}

#[test]
fn only_existing_points_from_a_moment_on_become_suspect() {
    let mut fixture = Fixture::new();
    fixture.save();
    let second = fixture.save();
    fixture.history.mark_suspect(second.at).unwrap();
    fixture.save();
    fixture.history.mark_suspect(Wall(u64::MAX)).unwrap();
    let points = History::list(&fixture.path("history")).unwrap();
    assert_eq!(points.iter().map(|point| point.is_suspect).collect::<Vec<_>>(), [false, true, false]);
}

#[test]
fn extreme_times_become_the_nearest_that_restic_can_parse() {
    assert_eq!(Time::from_parts((i64::MIN, 0)).to_string(), "0001-01-01T00:00:00Z");
    let latest = serde_json::to_string(&Time::from_parts((i64::MAX, 0))).unwrap();
    assert!(serde_json::from_str::<Time>(&latest).unwrap().to_string().starts_with("9999-12-"));
}

#[test]
fn restic_lists_checks_and_restores_points() {
    if process::Command::new("restic").arg("version").output().is_err() {
        return dunlin_test_host::skip_test("restic_lists_checks_and_restores_points", "restic is not installed");
    }
    let mut fixture = Fixture::new();
    fill(&fixture.path("data"));
    fs::write(fixture.path("data/db"), make_noise(1, 20)).unwrap();
    let first = fixture.save();
    write_at(&fixture.path("data/db"), 0, &make_noise(2, 18));
    let second = fixture.save_as(PointKind::SetAside, &[("data", "data"), ("/etc/file", "data/a.b")]).unwrap();
    assert!(fixture.run_restic(&["snapshots", "--tag", "set-aside"]).contains(&second.id[..8]));
    fixture.run_restic(&["check", "--read-data"]);

    for file in fixture.list_files(INDEX) {
        flip_byte(&file, 20);
    }
    fixture.history.remove(&[first.id]).unwrap();
    fixture.run_restic(&["check", "--read-data"]);
    fixture.run_restic(&["restore", &second.id, "--target", "out"]);
    assert_eq!(describe(&fixture.path("out/volumes/data")), describe(&fixture.path("data")));
    assert_eq!(describe(&fixture.path("out/host/etc/file")), describe(&fixture.path("data/a.b")));

    // This leaves a snapshot that dunlin did not make, and one index file for all packs.
    fixture.run_restic(&["backup", "data/db"]);
    fixture.run_restic(&["rebuild-index"]);
    fixture.assert_restores_data(&second);
    fixture.history.remove(&[second.id]).unwrap();
    fixture.run_restic(&["check", "--read-data"]);
}

#[test]
fn set_aside_point_keeps_its_marks_and_files_after_the_original_is_dismissed_and_removed() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("data/table"), make_noise(1, 5)).unwrap();
    let roots = [(VolumeName("data".into()), fixture.path("data"))];
    let new = Point {
        marks: [(roots[0].0.clone(), Default::default())].into(),
        ..Point::new(Wall(START), PointKind::Hourly)
    };
    let original = [fixture.history.save(new, "oslo", &roots, ParentsByRoot::new(), &|| false).unwrap().id];
    let kept = fixture.history.set_aside(&original[0], "oslo").unwrap();

    fixture.history.dismiss(&original).unwrap();
    let marked = fixture.history.list_points().unwrap().into_iter().filter(|point| !point.marks.is_empty());
    assert_eq!(Vec::from_iter(marked.map(|point| point.kind)), [PointKind::SetAside]);
    fixture.history.remove(&original).unwrap();
    fixture.assert_restores_data(&kept);
}

#[test]
fn comparison_names_the_files_with_other_content() {
    let mut fixture = Fixture::new();
    fs::create_dir(fixture.path("data/sub")).unwrap();
    for name in ["same", "gone", "sub/edited"] {
        fs::write(fixture.path("data").join(name), "old").unwrap();
    }
    let ancestor = fixture.save();
    fs::remove_file(fixture.path("data/gone")).unwrap();
    for (name, text) in [("same", "old"), ("sub/edited", "later"), ("sub/new", "")] {
        fs::write(fixture.path("data").join(name), text).unwrap();
    }
    let fork = fixture.save();

    let compare = |ancestor| fixture.history.compare(&fork, ancestor).unwrap().to_string();
    assert_eq!(compare(Some(&ancestor.id)), r#""data/gone", "data/sub/edited", "data/sub/new""#);
    assert_eq!(compare(None), r#""data/same", "data/sub/edited", "data/sub/new""#);
}
