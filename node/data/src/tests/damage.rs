//! The standby keeps the files that a damaged home overwrites, and keeps its copy current without room for a point.

use std::sync::atomic::AtomicBool;

use super::deletions::restore_points;
use super::disks::{mount_tmpfs, with_own_mounts};
use super::*;

/// An agent whose history can spare its oldest point.
struct Agent {
    copy: Arc<GroupCopy>,
    home_boot: &'static str,
    knows_damage: AtomicBool,
}

impl StreamContext for Agent {
    fn home_boot(&self) -> Option<&str> {
        Some(self.home_boot)
    }

    fn make_room(&self) {
        if let Some(oldest) = self.copy.points().unwrap().into_iter().find(|it| it.kind == PointKind::Hourly) {
            self.copy.remove_points(&[oldest.id]).unwrap();
        }
    }

    fn on_damage(&self) {
        self.knows_damage.store(true, Ordering::Relaxed);
    }
}

/// Makes one cut in a stream of its own. Returns true if the agent has heard of damage.
fn send_cut(hosts: &mut Hosts, home_boot: &'static str, last_point: Option<PointKind>) -> Result<bool, CopyError> {
    hosts.join();
    let agent = Agent { copy: Arc::clone(&hosts.group_copy), home_boot, knows_damage: AtomicBool::new(false) };
    let root = CopiedRoot { lineage: hosts.lineage.clone(), ..agent.copy.cut().unwrap().members.remove(0).root };
    let (near, far) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| agent.copy.receive_in(&agent, &[root], last_point, open_channel(far), |_| Ok(())));
        try_cut(&mut hosts.start(open_channel(near), Idle(Vec::new()))?)
    })?;
    Ok(agent.knows_damage.into_inner())
}

/// Writes a file that neither compresses nor repeats.
fn write_noise(hosts: &Hosts, name: &str, size: usize) {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut bytes);
    fs::write(hosts.path("original").join(name), bytes).unwrap();
}

/// Copies the small file `photo` beside a larger one, and returns their state.
fn copy_library(hosts: &mut Hosts, film_size: usize) -> Tree {
    write_noise(hosts, "photo", 100_000);
    write_noise(hosts, "film", film_size);
    let_stamps_settle();
    hosts.branch_off(1);
    make_cut(&mut hosts.connect());
    hosts.join();
    hosts.describe_copy()
}

fn start() -> (Hosts, Tree) {
    let mut hosts = Hosts::new();
    let whole = copy_library(&mut hosts, 200_000);
    (hosts, whole)
}

/// Fills a block with a byte, and leaves the file's time alone.
fn damage(path: &Path, byte: u8) {
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[byte; BLOCK as usize], 9 * BLOCK).unwrap();
    file.set_modified(modified).unwrap();
}

pub(super) fn list_damaged(hosts: &Hosts) -> Vec<String> {
    let set_aside = hosts.group_copy.points().unwrap().into_iter().filter(|point| point.kind == PointKind::SetAside);
    set_aside.flat_map(|point| point.damaged_later.unwrap().first).collect()
}

#[test]
fn file_that_a_new_run_of_an_older_home_has_lost_is_in_a_point() {
    let (mut hosts, whole) = start();
    hosts.restart();
    File::create(hosts.path("original/photo")).unwrap();
    hosts.branch_off(2);
    let mut sender = hosts.connect();
    make_cut(&mut sender);

    assert_eq!(restore_points(&mut hosts, sender), [whole]);
    let point = hosts.group_copy.points().unwrap().remove(0);
    assert!(point.precedes_boot);
    assert!(!point.precedes_deletion);
    hosts.assert_same();
}

#[test]
fn boot_of_the_home_leaves_a_point_only_if_files_change_and_a_restart_of_its_agent_leaves_none() {
    let (mut hosts, _) = start();
    let streams = [("first", "a", 0), ("first", "a", 0), ("second", "b", 0), ("third", "b", 1)];
    for (run, (boot, file, points)) in (2..).zip(streams) {
        write_noise(&hosts, file, run as usize);
        hosts.branch_off(run);
        send_cut(&mut hosts, boot, None).unwrap();
        assert_eq!(hosts.group_copy.points().unwrap().len(), points, "run {run}");
    }
}

#[test]
fn other_bytes_at_the_same_size_and_time_set_the_good_version_aside() {
    for byte in [0, 7] {
        let (mut hosts, whole) = start();
        hosts.group_copy.let_files_rest();
        damage(&hosts.path("original/photo"), byte);
        assert!(send_cut(&mut hosts, "first", None).unwrap());
        assert_eq!(list_damaged(&hosts), ["data/photo"]);

        hosts.assert_same();
        let sender = hosts.connect();
        assert!(restore_points(&mut hosts, sender) == [whole]);
    }
}

#[test]
fn point_tells_damage_of_the_home_from_damage_of_the_copy() {
    let (mut hosts, _) = start();
    hosts.group_copy.save_point(PointKind::Hourly).unwrap();
    hosts.group_copy.let_files_rest();
    damage(&hosts.copy().join("film"), 7);
    assert!(!send_cut(&mut hosts, "first", None).unwrap());

    damage(&hosts.path("original/photo"), 7);
    send_cut(&mut hosts, "second", None).unwrap();
    assert_eq!(list_damaged(&hosts), ["data/photo"]);
}

#[test]
fn file_that_was_written_just_before_the_last_cut_is_no_damage() {
    let (mut hosts, _) = start();
    damage(&hosts.path("original/photo"), 7);
    assert!(!send_cut(&mut hosts, "first", None).unwrap());
}

#[test]
fn mapped_file_that_changes_between_two_streams_is_no_damage() {
    for (name, home_boot) in [("tc.log", "first"), ("rows-shm", "second")] {
        let (mut hosts, _) = start();
        write_noise(&hosts, name, 100_000);
        send_cut(&mut hosts, "first", None).unwrap();
        hosts.group_copy.save_point(PointKind::Hourly).unwrap();

        damage(&hosts.path("original").join(name), 7);
        send_cut(&mut hosts, home_boot, None).unwrap();
        assert_eq!(list_damaged(&hosts), [""; 0]);
    }
}

#[test]
fn write_whose_time_follows_in_the_same_cut_is_no_damage() {
    let (mut hosts, _) = start();
    hosts.group_copy.let_files_rest();
    damage(&hosts.path("original/photo"), 7);
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    File::open(hosts.path("original/photo")).unwrap().set_modified(SystemTime::now()).unwrap();
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender).len(), 0);
}

/// Runs a test whose standby has room for the data and one pack, but not for a whole point.
fn without_room_for_history(name: &str, test: impl FnOnce(&mut Hosts) + Send) {
    with_own_mounts(name, |hosts| {
        mount_tmpfs(&hosts.path("standby"), c"size=24m");
        copy_library(hosts, 12 << 20);
        test(hosts);
    });
}

fn delete_many_files(hosts: &mut Hosts) {
    fs::create_dir(hosts.path("original/thumbs")).unwrap();
    for number in 0..120 {
        File::create(hosts.path(&format!("original/thumbs/{number}"))).unwrap();
    }
    send_cut(hosts, "first", None).unwrap();
    fs::remove_dir_all(hosts.path("original/thumbs")).unwrap();
    send_cut(hosts, "first", None).unwrap();
}

#[test]
fn copy_goes_on_after_a_deletion_whose_point_does_not_fit() {
    without_room_for_history("copy_goes_on_after_a_deletion_whose_point_does_not_fit", |hosts| {
        delete_many_files(hosts);
        assert!(!hosts.group_copy.is_half_deleted(), "a promotion has no point to return to");
        // This fits only if the failed save has left no pack.
        write_noise(hosts, "upload", 2 << 20);
        let outcome = make_cut(&mut hosts.connect());
        assert!(outcome.history_error.unwrap().contains("before a mass deletion"));
        hosts.assert_same();
    });
}

#[test]
fn newest_point_stands_in_for_that_of_a_deletion_which_does_not_fit() {
    with_own_mounts("newest_point_stands_in_for_that_of_a_deletion_which_does_not_fit", |hosts| {
        mount_tmpfs(&hosts.path("standby"), c"size=24m");
        copy_library(hosts, 0);
        hosts.group_copy.save_point(PointKind::Hourly).unwrap();
        write_noise(hosts, "film", 12 << 20);
        fs::copy(hosts.path("original/film"), hosts.copy().join("film")).unwrap();
        let mut sender = hosts.connect();
        make_cut(&mut sender);

        fs::remove_file(hosts.path("original/film")).unwrap();
        make_cut(&mut sender);
        drop(sender);
        hosts.join();
        assert!(hosts.group_copy.history_error().unwrap().contains("before a mass deletion"));
        assert!(hosts.group_copy.points().unwrap().iter().any(|point| point.precedes_deletion));
    });
}

#[test]
fn history_is_thinned_before_a_point_is_given_up() {
    with_own_mounts("history_is_thinned_before_a_point_is_given_up", |hosts| {
        mount_tmpfs(&hosts.path("standby"), c"size=8m");
        copy_library(hosts, 2 << 20);
        hosts.group_copy.save_point(PointKind::Hourly).unwrap();
        write_noise(hosts, "other", 2 << 20);
        fs::rename(hosts.path("original/other"), hosts.path("original/film")).unwrap();
        // The journal has no room for that change, so both sides get it.
        fs::copy(hosts.path("original/film"), hosts.copy().join("film")).unwrap();
        fs::write(hosts.path("standby/ballast"), vec![1; 2 << 20]).unwrap();

        delete_many_files(hosts);
        assert!(hosts.group_copy.points().unwrap()[0].precedes_deletion);
    });
}

#[test]
fn replaced_cut_that_does_not_fit_stops_the_copy_only_as_a_fork() {
    without_room_for_history("replaced_cut_that_does_not_fit_stops_the_copy_only_as_a_fork", |hosts| {
        send_cut(hosts, "first", Some(PointKind::SetAside)).unwrap_err();
        send_cut(hosts, "first", Some(PointKind::Last)).unwrap();
    });
}

#[test]
fn hourly_point_that_did_not_fit_is_tried_again_once_there_is_room() {
    without_room_for_history("hourly_point_that_did_not_fit_is_tried_again_once_there_is_room", |hosts| {
        hosts.group_copy.save_cut(PointKind::Hourly).unwrap_err();
        let history = describe(&hosts.group_copy.history_folder());
        hosts.group_copy.save_cut(PointKind::Hourly).unwrap_err();
        assert_eq!(describe(&hosts.group_copy.history_folder()), history);

        rustix::mount::mount_remount(hosts.path("standby"), rustix::mount::MountFlags::empty(), "size=40m").unwrap();
        hosts.group_copy.save_cut(PointKind::Hourly).unwrap();
    });
}

#[test]
fn good_version_is_kept_without_room_for_a_point() {
    without_room_for_history("good_version_is_kept_without_room_for_a_point", |hosts| {
        let [photo, film] = ["photo", "film"].map(|name| fs::read(hosts.copy().join(name)).unwrap());
        hosts.group_copy.let_files_rest();
        damage(&hosts.path("original/photo"), 7);
        let at = hosts.group_copy.cut().unwrap().changed_at.0;
        send_cut(hosts, "first", None).unwrap();
        hosts.restart();
        hosts.assert_same();
        assert!(hosts.group_copy.history_error().unwrap().contains("data/photo"));
        assert!(fs::read(hosts.path(&format!("standby/copy/rescued/{at}/data/photo"))).unwrap() == photo);

        // The film does not fit a second time, so the copy has to keep it.
        hosts.group_copy.let_files_rest();
        damage(&hosts.path("original/film"), 7);
        send_cut(hosts, "first", None).unwrap();
        assert!(send_cut(hosts, "first", None).unwrap_err().to_string().contains("data/film"));
        assert!(fs::read(hosts.copy().join("film")).unwrap() == film);
    });
}

#[test]
fn point_with_the_good_version_spares_a_full_standby_a_second_copy_of_it() {
    with_own_mounts("point_with_the_good_version_spares_a_full_standby_a_second_copy_of_it", |hosts| {
        mount_tmpfs(&hosts.path("standby"), c"size=100m");
        copy_library(hosts, 2 << 20);
        send_cut(hosts, "first", None).unwrap();
        hosts.group_copy.save_point(PointKind::Hourly).unwrap();
        hosts.group_copy.let_files_rest();

        // This leaves less than a routine point has to spare.
        let disk = File::open(hosts.path("standby")).unwrap();
        let spare = staging::count_spare_bytes(&disk, Path::new("standby")).unwrap();
        fs::write(hosts.path("standby/ballast"), vec![1; spare as usize - 500_000]).unwrap();

        damage(&hosts.path("original/film"), 7);
        send_cut(hosts, "second", None).unwrap();
        send_cut(hosts, "second", None).unwrap();
        assert_eq!(list_damaged(hosts), ["data/film"]);
        hosts.assert_same();
    });
}
