//! An original is compared with the manifest of its last cut.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::ChangedFiles;
use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;

use super::model::change_some;
use super::*;

fn connect(hosts: &mut Hosts) -> Sender {
    let mut sender = hosts.connect();
    let roots = [(VolumeName("data".into()), Hlc::default())].into();
    sender.keep_manifest(Manifest { path: hosts.path("manifests/1"), receiver: NodeId([1; 16]), roots });
    sender
}

fn compare(hosts: &Hosts) -> Option<ChangedFiles> {
    let cut = LoggedCut::read(&hosts.path("manifests/1"))?;
    let places = [(VolumeName("data".into()), hosts.path("original"))];
    Some(cut.compare(&[VolumeName("data".into())], &places).unwrap())
}

#[test]
fn files_of_a_root_whose_disk_is_not_mounted_count_as_changed() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/rows"), "1").unwrap();
    make_cut(&mut connect(&mut hosts));

    let cut = LoggedCut::read(&hosts.path("manifests/1")).unwrap();
    assert_eq!(cut.compare(&[VolumeName("data".into())], &[]).unwrap().first, ["data/rows"]);
}

#[test]
fn original_equals_its_manifest_after_each_cut_of_random_changes() {
    for seed in 0..5 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut hosts = Hosts::new();
        for stream in 0..2 {
            let mut sender = connect(&mut hosts);
            for cut in 0..10 {
                change_some(&hosts.path("original"), &mut rng, 15);
                sender.send_changes().unwrap();
                change_some(&hosts.path("original"), &mut rng, 15);
                make_cut(&mut sender);
                assert_eq!(compare(&hosts), Some(ChangedFiles::default()), "seed {seed}, stream {stream}, cut {cut}");
            }
        }
    }
}

#[test]
fn changes_since_the_cut_are_listed_even_if_size_and_time_are_the_same() {
    let mut hosts = Hosts::new();
    let log = write_blocks(&hosts.path("original/log"), 3);
    fs::write(hosts.path("original/kept"), "1").unwrap();
    fs::write(hosts.path("original/removed"), "2").unwrap();
    let mut sender = connect(&mut hosts);
    make_cut(&mut sender);

    let modified = log.metadata().unwrap().modified().unwrap();
    log.write_all_at(b"row", BLOCK).unwrap();
    log.set_modified(modified).unwrap();
    fs::remove_file(hosts.path("original/removed")).unwrap();
    fs::write(hosts.path("original/added\n"), "3").unwrap();
    sender.send_changes().unwrap();
    old_copy::write_note(&hosts.path("original"), "moved").unwrap();

    assert_eq!(compare(&hosts).unwrap().first, ["data/added\n", "data/log", "data/removed"]);
}

#[test]
fn empty_file_is_a_change_only_if_it_was_emptied_after_the_cut() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/rows"), "1").unwrap();
    make_cut(&mut connect(&mut hosts));
    fs::write(hosts.path("original/rows"), "").unwrap();
    assert_eq!(compare(&hosts).unwrap().first, ["data/rows"]);

    File::open(hosts.path("manifests/1")).unwrap().set_modified(SystemTime::now() + SETTLING).unwrap();
    assert_eq!(compare(&hosts).unwrap().count, 0);
}

#[test]
fn file_whose_copied_end_a_power_cut_has_dropped_is_no_change_but_any_later_write_is() {
    // The content on the old home, whether it has the copied time, whether its inode predates the log, and the changes.
    let cases = [
        ("one", true, true, 0),
        ("one", true, false, 1),
        ("new", false, true, 1),
        ("one\n\0\0\0\0", true, true, 0),
        ("ONE\n\0\0\0\0", true, true, 1),
        ("one\nTWO\n", true, true, 1),
        ("one\ntwo\nthree\n", true, true, 1),
    ];
    for case @ (content, has_copied_time, predates_log, changes) in cases {
        let mut hosts = Hosts::new();
        let path = hosts.path("original/log");
        let mut sender = connect(&mut hosts);
        make_cut(&mut sender);
        fs::write(&path, "one\ntwo\n").unwrap();
        make_cut(&mut sender);

        let modified = fs::metadata(&path).unwrap().modified().unwrap();
        let_stamps_settle();
        fs::write(&path, content).unwrap();
        if has_copied_time {
            File::open(&path).unwrap().set_modified(modified).unwrap();
        }
        if predates_log {
            File::open(hosts.path("manifests/1")).unwrap().set_modified(SystemTime::now() + SETTLING).unwrap();
        }
        assert_eq!(compare(&hosts).unwrap().count, changes, "{case:?}");
    }
}

#[test]
fn overrun_is_the_time_from_the_logged_cut_to_the_last_change() {
    let mut hosts = Hosts::new();
    make_cut(&mut connect(&mut hosts));
    fs::write(hosts.path("original/rows"), "1").unwrap();
    let written = fs::metadata(hosts.path("original/rows")).unwrap().modified().unwrap();
    File::open(hosts.path("manifests/1")).unwrap().set_modified(written - Duration::from_secs(15)).unwrap();

    let cut = LoggedCut::read(&hosts.path("manifests/1")).unwrap();
    assert_eq!(
        cut.measure_overrun(&[(VolumeName("data".into()), hosts.path("original"))]).unwrap().unwrap().as_secs(),
        15
    );
}

#[test]
fn damaged_or_truncated_manifest_never_vouches_for_its_last_cut() {
    let mut hosts = Hosts::new();
    let mut sender = connect(&mut hosts);
    for content in ["first", "second"] {
        fs::write(hosts.path("original/rows"), content).unwrap();
        make_cut(&mut sender);
    }

    let whole = fs::read(hosts.path("manifests/1")).unwrap();
    let last = whole.len() - 1;
    for at in 0..=last {
        let mut flipped = whole.clone();
        flipped[at] ^= 0xff;
        for damaged in [&whole[..at], &flipped] {
            fs::write(hosts.path("manifests/1"), damaged).unwrap();
            assert!(compare(&hosts).is_none_or(|changes| changes.first == ["data/rows"]), "byte {at} of {last}");
        }
    }
}
