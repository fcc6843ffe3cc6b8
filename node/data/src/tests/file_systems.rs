//! Tests cuts of originals on particular file systems.

use std::process::Command;

use super::disks::{mount_tmpfs, with_own_mounts};
use super::*;

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// Runs a test whose original is on a new file system in memory. On Btrfs, it is a subvolume.
pub(super) fn with_file_system(name: &str, kind: &str, test: impl FnOnce(&mut Hosts) + Send) {
    with_own_mounts(name, |hosts| {
        mount_tmpfs(&hosts.path(""), c"");
        let image = hosts.path("image");
        File::create(&image).unwrap().set_len(512 << 20).unwrap();
        run(Command::new(format!("mkfs.{kind}")).arg(&image));
        run(Command::new("mount").arg("-oloop").arg(&image).arg(hosts.path("")));
        match kind {
            "btrfs" => create_subvolume(&hosts.path("original")),
            _ => fs::create_dir(hosts.path("original")).unwrap(),
        }
        fs::create_dir(hosts.path("standby")).unwrap();
        mount_tmpfs(&hosts.path("standby"), c"");
        test(hosts);
    });
}

pub(super) fn create_subvolume(path: &Path) {
    run(Command::new("btrfs").args(["subvolume", "create"]).arg(path));
}

/// Changes a file so that no event has its name.
pub(super) fn write_through_transient_name(path: &Path, text: &str) {
    let transient = path.with_extension("transient");
    fs::hard_link(path, &transient).unwrap();
    fs::write(&transient, text).unwrap();
    fs::remove_file(transient).unwrap();
}

#[test]
fn sibling_and_nested_subvolumes_are_watched() {
    with_file_system("sibling_and_nested_subvolumes_are_watched", "btrfs", |hosts| {
        hosts.suffixes = &["", "2"];
        create_subvolume(&hosts.path("original2"));
        create_subvolume(&hosts.path("original/nested"));
        let files = [
            ("original/file", "standby/staging/data/file"),
            ("original/nested/file", "standby/staging/data/nested/file"),
            ("original2/file", "standby/staging2/data/file"),
        ];
        for (file, _) in files {
            fs::write(hosts.path(file), "old").unwrap();
        }
        let mut sender = hosts.connect();
        make_cut(&mut sender);

        for (file, copy) in files {
            // This takes the events of the last cut's marks.
            make_cut(&mut sender);
            write_through_transient_name(&hosts.path(file), "new");
            assert!(sender.has_changes(), "{file}");
            make_cut(&mut sender);
            hosts.group_copy.apply_journal();
            assert_eq!(fs::read_to_string(hosts.path(copy)).unwrap(), "new", "{file}");
        }
    });
}
