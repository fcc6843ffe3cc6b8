//! An original is compared with the manifest of its last cut.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ChangedFiles, Overrun};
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
    Some(cut.compare(&[VolumeName("data".into())], &places, ChangedFiles::default()).unwrap())
}

#[test]
fn files_of_a_root_whose_disk_is_not_mounted_count_as_changed() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/rows"), "1").unwrap();
    make_cut(&mut connect(&mut hosts));

    let cut = LoggedCut::read(&hosts.path("manifests/1")).unwrap();
    assert_eq!(cut.compare(&[VolumeName("data".into())], &[], ChangedFiles::default()).unwrap().first, ["data/rows"]);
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
fn overrun_is_absent_only_with_a_receipt_for_the_last_change_and_the_flag_of_an_earlier_boot() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/rows"), "1").unwrap();
    make_cut(&mut connect(&mut hosts));
    hosts.join();
    let receipt = hosts.group_copy.receipt().unwrap();
    let places = [(VolumeName("data".into()), hosts.path("original"))];
    let measure = |it| LoggedCut::read(&hosts.path("manifests/1")).unwrap().measure_overrun(&places, it).unwrap();
    assert_eq!(measure(Some(receipt)), Overrun::Unknown);

    fs::write(hosts.path("manifests/1.tail"), identify_boot().unwrap().to_string()).unwrap();
    assert_eq!(measure(Some(receipt)), Overrun::Unknown);
    fs::write(hosts.path("manifests/1.tail"), "7").unwrap();
    assert_eq!(measure(Some(receipt)), Overrun::Absent);
    assert_eq!(measure(None), Overrun::Unknown);
    let unmounted = LoggedCut::read(&hosts.path("manifests/1")).unwrap().measure_overrun(&[], Some(receipt));
    assert_eq!(unmounted.unwrap(), Overrun::Unknown);

    let earlier = old_copy::find_last_change(&hosts.path("original")).unwrap() - Duration::from_secs(15);
    assert_eq!(measure(Some(stream_end::date_receipt(earlier))), Overrun::Seconds(15));

    File::open(hosts.path("manifests/1")).unwrap().set_modified(earlier).unwrap();
    assert_eq!(measure(None), Overrun::Seconds(15));
}

#[test]
fn tail_flag_goes_when_its_sender_no_longer_renews_it() {
    let hosts = Hosts::new();
    let flag = stream_end::TailFlag::start(hosts.path("1")).unwrap();
    for is_renewed in [true, false] {
        let has_followed = (0..6_000).any(|_| {
            if is_renewed {
                flag.renew(Instant::now());
            }
            thread::park_timeout(Duration::from_millis(10));
            hosts.path("1.tail").exists() == is_renewed
        });
        assert!(has_followed, "renewed: {is_renewed}");
    }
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
