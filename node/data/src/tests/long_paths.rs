//! Tests paths that are too long for one system call.

use std::assert_matches;
use std::os::fd::AsRawFd as _;

use super::*;

/// The length of each folder's name.
const NAME: usize = 200;

/// An entry of an open folder, by a short path.
fn locate(folder: &File, name: &str) -> PathBuf {
    format!("/proc/self/fd/{}/{name}", folder.as_raw_fd()).into()
}

/// Opens the folder that lies this many levels below a root. `prepare` gets the path of each level first.
fn descend(root: &Path, levels: usize, prepare: impl Fn(&Path)) -> File {
    (0..levels).fold(File::open(root).unwrap(), |folder, _| {
        let next = locate(&folder, &"x".repeat(NAME));
        prepare(&next);
        File::open(next).unwrap()
    })
}

fn create_levels(root: &Path, levels: usize) -> File {
    descend(root, levels, |path| fs::create_dir(path).unwrap())
}

fn read_deep_file(root: &Path, levels: usize) -> String {
    fs::read_to_string(locate(&descend(root, levels, |_| {}), "rows")).unwrap()
}

#[test]
fn path_of_over_4096_bytes_is_copied_followed_and_removed() {
    let mut hosts = Hosts::new();
    let mut sender = hosts.connect();
    make_cut(&mut sender);

    let deepest = create_levels(&hosts.path("original"), 45);
    for rows in ["one", "one two"] {
        fs::write(locate(&deepest, "rows"), rows).unwrap();
        make_cut(&mut sender);
        hosts.group_copy.apply_journal();
        assert_eq!(read_deep_file(&hosts.copy(), 45), rows);
    }

    fs::remove_dir_all(hosts.path("original").join("x".repeat(NAME))).unwrap();
    sender.finish().unwrap();
    hosts.assert_same();
}

#[test]
fn path_of_over_4096_bytes_returns_from_a_point() {
    let mut hosts = Hosts::new();
    fs::write(locate(&create_levels(&hosts.path("original"), 45), "rows"), "one").unwrap();
    hosts.connect().finish().unwrap();
    hosts.join();
    let point = hosts.group_copy.save_point(PointKind::Last).unwrap();

    let mut restored = Hosts::new();
    let channel = open_channel(restored.listen());
    hosts.group_copy.send_point(&point.id, &[VolumeName("data".into())], channel).unwrap();
    assert_eq!(read_deep_file(&restored.copy(), 45), "one");
}

#[test]
fn path_beyond_the_limit_is_named_by_its_beginning() {
    let mut hosts = Hosts::new();
    let mut sender = hosts.connect();
    make_cut(&mut sender);

    create_levels(&hosts.path("original"), tree::MAX_PATH / NAME);
    assert_matches!(try_cut(&mut sender).err(), Some(CopyError::PathTooLong(start)) if start.as_os_str().len() < 1_000);
}
