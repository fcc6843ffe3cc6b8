//! Tests of a backup's target, on a folder that can fail.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, StoredPoint};
use serde_json::json;

use super::*;
use crate::{Channel, CopiedRoot, Depth, Findings, GroupCopy, Target};

const GROUP: GroupId = GroupId(7);
const KEY: &str = "secret";

/// A folder that fails after some requests.
#[derive(Debug)]
struct Failing {
    folder: FolderStorage,
    requests_left: AtomicI64,
    /// True if only one request fails.
    recovers: bool,
}

impl Failing {
    fn get(&self) -> io::Result<&FolderStorage> {
        let left = self.requests_left.fetch_sub(1, Ordering::Relaxed);
        if left > 0 || (left < 0 && self.recovers) { Ok(&self.folder) } else { Err(ErrorKind::TimedOut.into()) }
    }
}

impl Storage for Failing {
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        self.get()?.list(folder)
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        self.get()?.read(name, range)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.get()?.write(name, bytes)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.get()?.remove(name)
    }

    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn has_room(&self, _: u64) -> io::Result<bool> {
        Ok(true)
    }
}

impl Fixture {
    fn with_target() -> (Self, Target) {
        let fixture = Self::new();
        Target::create(fixture.storage(), "target", KEY).unwrap();
        let target = fixture.open(KEY).unwrap();
        (fixture, target)
    }

    fn storage(&self) -> Arc<FolderStorage> {
        Arc::new(FolderStorage(self.path("target")))
    }

    fn open(&self, key: &str) -> Result<Target, CopyError> {
        Target::open(self.storage(), "target", key, Arc::default())
    }

    fn back_up(&mut self, target: &Target) -> (String, u64) {
        let point = self.save();
        target.upload(&self.history, &point.id, GROUP).unwrap()
    }

    fn find_largest(&self, folder: &str) -> PathBuf {
        let files = self.storage().list(folder).unwrap();
        self.path("target").join(files.into_iter().max_by_key(|(_, size)| *size).unwrap().0)
    }
}

fn verify(target: &Target, snapshot: &str, repairs: bool) -> Findings {
    let mut findings = Findings::default();
    target.verify(Some(GROUP), &[snapshot.to_owned()].into(), Depth::All, repairs, &mut findings).unwrap();
    findings
}

fn fetch(target: &Target, snapshot: &str) -> Result<BTreeMap<PathBuf, String>, CopyError> {
    let folder = tempfile::tempdir().unwrap();
    let staging = folder.path().join("staging");
    let names = [VolumeName("data".into())];
    let root = CopiedRoot::temporary(names[0].clone(), Hlc(0), staging.clone());
    let [near, far] =
        <[_; 2]>::from(UnixStream::pair().unwrap()).map(|end| Channel::new(end.try_clone().unwrap(), end));
    std::thread::scope(|scope| {
        scope.spawn(|| target.send(GROUP, snapshot, &names, far));
        GroupCopy::open(&folder.path().join("copy"), "bergen")?.receive(&[root], None, near, |_| Ok(()))
    })?;
    Ok(describe(&staging.join("data")))
}

#[test]
fn backup_restores_odd_entries_and_restic_checks_it() {
    let (mut fixture, target) = Fixture::with_target();
    fill(&fixture.path("data"));
    fs::write(fixture.path("data/large"), make_noise(1, 600)).unwrap();
    let (snapshot, _) = fixture.back_up(&target);
    assert_eq!(fetch(&target, &snapshot).unwrap(), describe(&fixture.path("data")));

    let hash = Id::of(&make_noise(1, 600)).to_string();
    let blobs = [(hash.clone(), fixture.path("data/large"))].into();
    let id = target.save_backup(Wall(START), json!(1), b"{}", &blobs).unwrap();
    assert_eq!(target.list_backups().unwrap(), [(id.clone(), Some(json!(1)))]);
    let archive = target.open_backup(&id).unwrap();
    assert_eq!(archive.read_state().unwrap(), b"{}");
    let mut blob = Vec::new();
    archive.read_blob(&hash, |piece| io::Write::write_all(&mut blob, piece).map_err(CopyError::from)).unwrap();
    assert_eq!(Id::of(&blob).to_string(), hash);

    if process::Command::new("restic").arg("version").output().is_err() {
        return dunlin_test_host::skip_test(
            "backup_restores_odd_entries_and_restic_checks_it",
            "restic is not installed",
        );
    }
    for repository in ["cluster".to_owned(), format!("groups/{GROUP}")] {
        let mut restic = process::Command::new("restic");
        restic.args(["--no-cache", "--repo", &repository, "check", "--read-data"]).env("RESTIC_PASSWORD", KEY);
        let output = restic.current_dir(fixture.path("target")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn second_backup_uploads_only_the_changed_chunk() {
    let (mut fixture, target) = Fixture::with_target();
    fs::write(fixture.path("data/table"), make_noise(1, 50)).unwrap();
    assert!(fixture.back_up(&target).1 > 50 * CHUNK);
    flip_byte(&fixture.path("data/table"), 100_000);
    assert_eq!(fixture.back_up(&target).1 / CHUNK, 1);
}

#[test]
fn failure_of_any_request_of_an_upload_or_a_prune_harms_no_kept_backup() {
    let (mut fixture, target) = Fixture::with_target();
    fs::write(fixture.path("data/table"), make_noise(1, 5)).unwrap();
    fixture.back_up(&target);
    // The prune has to move the one chunk that stays.
    write_at(&fixture.path("data/table"), CHUNK, &make_noise(2, 4));
    let (kept, _) = fixture.back_up(&target);
    fs::write(fixture.path("data/new"), "new").unwrap();
    let point = fixture.save();
    let storage = fixture.storage();
    let files = storage.list("").unwrap().into_iter().map(|(name, _)| (storage.read(&name, None).unwrap(), name));
    let files: Vec<_> = files.collect();
    let run = |target: &Target| {
        let (new, _) = target.upload(&fixture.history, &point.id, GROUP)?;
        let mut unused = target.list_points(GROUP, &[kept.clone(), new.clone()].into())?;
        unused.retain(|_, point| *point != StoredPoint::Other);
        target.remove_points(GROUP, &Vec::from_iter(unused.into_keys())).map(|()| new)
    };
    for (requests, recovers) in (0..).flat_map(|requests| [(requests, true), (requests, false)]) {
        fs::remove_dir_all(fixture.path("target")).unwrap();
        files.iter().for_each(|(bytes, name)| storage.write(name, bytes).unwrap());
        let failing =
            Failing { folder: FolderStorage(fixture.path("target")), requests_left: requests.into(), recovers };
        let result = Target::open(Arc::new(failing), "target", KEY, Arc::default()).and_then(|target| run(&target));
        assert_eq!(verify(&target, &kept, false).incomplete, BTreeSet::new(), "after {requests} requests");
        if result.is_ok() && !recovers {
            assert_eq!(verify(&target, &kept, false).stored_bytes / CHUNK, 5);
            break;
        }
        assert_eq!(verify(&target, &run(&target).unwrap(), false).incomplete, BTreeSet::new());
    }
}

#[test]
fn damaged_pack_fails_a_restore_and_the_backup_after_a_check_mends_it() {
    let (mut fixture, target) = Fixture::with_target();
    fs::write(fixture.path("data/table"), make_noise(1, 5)).unwrap();
    let (snapshot, _) = fixture.back_up(&target);
    let pack = fixture.find_largest("groups");
    flip_byte(&pack, 100);
    assert!(fetch(&target, &snapshot).unwrap_err().to_string().contains("is damaged"));
    for repairs in [false, true] {
        let findings = verify(&target, &snapshot, repairs);
        assert_eq!(findings.damaged.iter().map(|path| fixture.path(path)).collect::<Vec<_>>(), [pack.as_path()]);
        assert_eq!(findings.incomplete, [snapshot.clone()].into());
    }
    assert_eq!(fixture.find_largest("damaged").file_name(), pack.file_name());
    assert_eq!(fixture.back_up(&target).1 / CHUNK, 1);
    assert_eq!(fetch(&target, &snapshot).unwrap(), describe(&fixture.path("data")));
}

#[test]
fn key_is_replaced_only_while_nothing_is_saved_with_it() {
    let mut fixture = Fixture::new();
    assert_matches!(fixture.open(KEY), Err(CopyError::History(HistoryError::NoBackups)));
    Target::create(fixture.storage(), "target", "never shown").unwrap();
    Target::create(fixture.storage(), "target", KEY).unwrap();
    fixture.back_up(&fixture.open(KEY).unwrap());
    let created = Target::create(fixture.storage(), "target", "other");
    assert_matches!(created, Err(CopyError::History(HistoryError::HasBackups)));
    assert_matches!(fixture.open("never shown"), Err(CopyError::History(HistoryError::WrongKey)));
    flip_byte(&fixture.find_largest("cluster/keys"), 50);
    assert!(fixture.open(KEY).is_ok(), "the group has a copy of the key");
}

#[test]
fn lock_keeps_other_nodes_out_until_it_is_released_or_stale() {
    let (fixture, target) = Fixture::with_target();
    let lock_for_bergen = || fixture.open(KEY).unwrap().lock(NodeId([2; 16]), "bergen", Duration::ZERO);
    fixture.storage().write("locks/stale", br#"{"node":"03","host":"molde","at":1}"#).unwrap();
    let lock = target.lock(NodeId([1; 16]), "oslo", Duration::ZERO).unwrap();
    assert_matches!(lock_for_bergen(), Err(CopyError::History(HistoryError::Locked(host))) if host == "oslo");
    assert!(Target::create(fixture.storage(), "target", "other").is_err(), "the key is about to be used");
    lock.release();
    assert_matches!(target.list_groups(), Err(CopyError::Target(_)), "its former holder sends no more requests");
    lock_for_bergen().unwrap().release();
    assert_eq!(fixture.storage().list("locks").unwrap(), []);
}

#[test]
fn blob_of_an_image_with_another_hash_is_not_saved() {
    let (fixture, target) = Fixture::with_target();
    fs::write(fixture.path("blob"), "rotten").unwrap();
    let blobs = [(Id::of(b"layer").to_string(), fixture.path("blob"))].into();
    let saved = target.save_backup(Wall(START), json!(1), b"{}", &blobs);
    assert_matches!(saved, Err(CopyError::History(HistoryError::Damaged(_))));
}

#[test]
fn point_is_listed_with_its_moment_until_its_repository_is_removed() {
    let (mut fixture, target) = Fixture::with_target();
    let (snapshot, _) = fixture.back_up(&target);
    assert_eq!(target.list_points(GROUP, &[].into()).unwrap(), [(snapshot, StoredPoint::Own(Wall(START)))].into());
    target.remove_repository(GROUP).unwrap();
    assert_eq!(target.list_groups().unwrap(), BTreeSet::new());
}

#[test]
fn file_that_the_disk_cannot_read_hides_no_other_backup_and_is_never_deleted() {
    let (mut fixture, target) = Fixture::with_target();
    fs::write(fixture.path("data/table"), make_noise(1, 5)).unwrap();
    let (snapshot, _) = fixture.back_up(&target);
    for _ in 0..2 {
        target.save_backup(Wall(START), json!(1), b"{}", &BTreeMap::new()).unwrap();
    }
    let bad = ["cluster/snapshots", "groups"].map(|folder| fixture.find_largest(folder));
    for path in &bad {
        // Reading the start of this file fails with EIO.
        fs::remove_file(path).and_then(|()| symlink("/proc/self/mem", path)).unwrap();
    }
    assert_eq!(target.list_backups().unwrap().into_iter().filter_map(|(_, summary)| summary).count(), 1);
    assert_eq!(verify(&target, &snapshot, true).incomplete, [snapshot.clone()].into());
    let (later, _) = fixture.back_up(&target);
    target.remove_points(GROUP, &[later]).unwrap();
    assert_eq!(fetch(&target, &snapshot).unwrap(), describe(&fixture.path("data")));
    assert!(bad.iter().all(|path| path.is_symlink()));
}

#[test]
fn cache_keeps_the_requests_of_an_upload_constant_and_hides_no_damage() {
    let (mut fixture, _) = Fixture::with_target();
    let folder = FolderStorage(fixture.path("target"));
    let storage = Arc::new(Failing { folder, requests_left: 1_000.into(), recovers: false });
    let mut target = Target::open(storage.clone(), "target", KEY, Arc::default()).unwrap();
    target.cache_index(fixture.path("cache"));
    let mut requests = Vec::new();
    for seed in 0..4 {
        fs::write(fixture.path(format!("data/{seed}")), make_noise(seed, 1)).unwrap();
        fixture.back_up(&target);
        requests.push(1_000 - storage.requests_left.swap(1_000, Ordering::Relaxed));
    }
    assert_eq!(requests[1], requests[3]);

    let cache = FolderStorage(fixture.path("cache"));
    flip_byte(&cache.0.join(&cache.list("").unwrap()[0].0), 20);
    fs::remove_file(fixture.find_largest("groups")).unwrap();
    let (snapshot, added) = fixture.back_up(&target);
    assert_eq!(added / CHUNK, 1, "only the lost pack is uploaded again");

    flip_byte(&fixture.find_largest(&format!("groups/{GROUP}/index")), 20);
    assert_eq!(verify(&target, &snapshot, false).damaged.len(), 1);

    expire_index_caches(&cache.0);
    let folder = fs::read_dir(&cache.0).unwrap().next().expect("a cache in use stays").unwrap().path();
    File::open(&folder).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    expire_index_caches(&cache.0);
    assert!(!folder.exists());
}

#[test]
fn lock_waits_for_the_release_of_another() {
    let (fixture, target) = Fixture::with_target();
    let folder = FolderStorage(fixture.path("target"));
    let storage = Arc::new(Failing { folder, requests_left: 1_000.into(), recovers: false });
    let waiting = Target::open(Arc::<Failing>::clone(&storage), "target", KEY, Arc::default()).unwrap();
    let lock = target.lock(NodeId([1; 16]), "oslo", Duration::ZERO).unwrap();

    // A refused attempt writes its file, lists the locks, reads the other lock and removes its file.
    let left_after_refusal = storage.requests_left.load(Ordering::Relaxed) - 4;
    let holder = std::thread::spawn(move || {
        let began = Instant::now();
        while storage.requests_left.load(Ordering::Relaxed) > left_after_refusal {
            assert!(began.elapsed() < Duration::from_mins(1), "the other node has not tried to lock");
            std::thread::yield_now();
        }
        lock.release();
    });
    waiting.lock(NodeId([2; 16]), "bergen", Duration::from_mins(1)).unwrap().release();
    holder.join().unwrap();
    assert_eq!(fixture.storage().list("locks").unwrap(), []);
}

#[test]
fn abandoned_attempt_to_lock_leaves_the_lock_of_the_next_run() {
    let (fixture, target) = Fixture::with_target();
    let permit = Arc::<crate::Permit>::default();
    let abandoned = Target::open(fixture.storage(), "target", KEY, Arc::clone(&permit)).unwrap();
    permit.revoke();
    let lock = target.lock(NodeId([1; 16]), "oslo", Duration::ZERO).unwrap();
    assert!(abandoned.lock(NodeId([1; 16]), "oslo", Duration::ZERO).is_err());
    assert_eq!(fixture.storage().list("locks").unwrap().len(), 1);
    lock.release();
}

#[test]
fn sample_finds_damage_in_index_files_that_are_cached() {
    let (mut fixture, mut target) = Fixture::with_target();
    target.cache_index(fixture.path("cache"));
    let (snapshot, _) = fixture.back_up(&target);
    for entry in fs::read_dir(fixture.path(format!("target/groups/{GROUP}/index"))).unwrap() {
        flip_byte(&entry.unwrap().path(), 20);
    }
    let mut findings = Findings::default();
    target.verify(Some(GROUP), &[snapshot].into(), Depth::Sample, false, &mut findings).unwrap();
    assert_eq!(findings.damaged.len(), 1);
    assert!(findings.incomplete.is_empty());
}
