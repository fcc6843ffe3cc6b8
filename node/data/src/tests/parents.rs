//! Tests that the folders above a host path reach each place where its data arrives.

use std::assert_matches;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, chown};

use dunlin_gossip::model::{GroupId, PointMarks};

use super::*;
use crate::wire::{Command, Reply, read_frame};

/// A host that receives the folder `anna/diary/data`.
struct Host {
    folder: TempDir,
    root: CopiedRoot,
}

/// The home's files, and the name of its folder.
fn make_home() -> (TempDir, VolumeName) {
    let home = TempDir::new().unwrap();
    let path = home.path().join("anna/diary/data");
    fs::create_dir_all(&path).unwrap();
    set_mode(&home.path().join("anna"), 0o710);
    set_mode(&home.path().join("anna/diary"), 0o2775);
    if is_root() {
        chown(home.path().join("anna"), Some(1000), Some(1001)).unwrap();
    }
    (home, VolumeName(path.display().to_string()))
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn describe_parents(host: &Path) -> [(u32, u32, u32); 2] {
    ["anna", "anna/diary"].map(|name| fs::metadata(host.join(name)).unwrap()).map(|it| (it.uid(), it.gid(), it.mode()))
}

fn start_sender(name: &VolumeName, channel: Channel) -> Sender {
    let original = Original { path: name.0.clone().into(), lineage: None, owed_mark: None };
    Sender::start(&[original], None, channel, Box::new(Idle(Vec::new())), Arc::default()).unwrap()
}

impl Host {
    /// Takes the stream that `send` makes.
    fn receive(name: &VolumeName, send: impl FnOnce(Channel)) -> Self {
        let folder = TempDir::new().unwrap();
        let temporary = CopiedRoot::temporary(name.clone(), Hlc(0), folder.path().join("staging"));
        let host = Self { folder, root: CopiedRoot { is_protected: true, ..temporary } };
        let (near, far) = UnixStream::pair().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| host.open().receive(std::slice::from_ref(&host.root), None, open_channel(far), |_| Ok(())));
            send(open_channel(near));
        });
        host
    }

    /// Opens the copy, as a new agent does.
    fn open(&self) -> GroupCopy {
        GroupCopy::open(&self.folder.path().join("copy"), "bergen").unwrap()
    }

    /// Puts the copy in its place, and describes the folders above it.
    fn install(&self) -> [(u32, u32, u32); 2] {
        let copy = self.open();
        let id = copy.seal().unwrap().members[0].id;
        let destination = self.folder.path().join("anna/diary/data");
        install(&self.root.staging, id, &destination, &copy.find_parents(&self.root.name), None).unwrap();
        describe_parents(self.folder.path())
    }
}

fn move_to_new_host(name: &VolumeName) -> Host {
    Host::receive(name, |channel| {
        start_sender(name, channel).finish().unwrap();
    })
}

#[test]
fn move_creates_parents_as_they_were() {
    let (home, name) = make_home();
    assert_eq!(move_to_new_host(&name).install(), describe_parents(home.path()));
}

#[test]
fn takeover_creates_parents_as_they_were_at_the_last_cut() {
    let (home, name) = make_home();
    let standby = Host::receive(&name, |channel| {
        let mut sender = start_sender(&name, channel);
        sender.quiet = Duration::ZERO;
        make_cut(&mut sender);
        set_mode(&home.path().join("anna/diary"), 0o750);
        make_cut(&mut sender);
    });
    assert_eq!(standby.install(), describe_parents(home.path()));
}

#[test]
fn each_kind_of_point_has_the_parents() {
    let (home, name) = make_home();
    let standby = move_to_new_host(&name);
    let copy = standby.open();
    let hourly = copy.save_point(PointKind::Hourly).unwrap();
    let roots = [(name.clone(), PathBuf::from(&name.0))];
    let of_data = copy.save_data(&roots, PointKind::Last, PointMarks::new(), None).unwrap();
    for point in [copy.set_aside(&hourly.id).unwrap(), hourly, of_data] {
        let host = Host::receive(&name, |channel| copy.send_point(&point.id, &point.volumes, channel).unwrap());
        assert_eq!(host.install(), describe_parents(home.path()), "{:?}", point.kind);
    }
}

#[test]
fn backup_has_the_parents() {
    let (home, name) = make_home();
    let standby = move_to_new_host(&name);
    let storage = Arc::new(FolderStorage(standby.folder.path().join("target")));
    Target::create(storage.clone(), "target", "key").unwrap();
    let target = Target::open(storage, "target", "key", Arc::default()).unwrap();
    let (snapshot, _) = standby.open().pin_point(PointKind::Hourly).unwrap().upload(&target, GroupId(1)).unwrap();

    let names = [name.clone()];
    let host = Host::receive(&name, |channel| target.send(GroupId(1), &snapshot, &names, channel).unwrap());
    assert_eq!(host.install(), describe_parents(home.path()));
}

#[test]
fn receiver_of_0_5_0_gets_a_point_without_parents() {
    let (_home, name) = make_home();
    let standby = move_to_new_host(&name);
    let copy = standby.open();
    let point = copy.save_point(PointKind::Hourly).unwrap();
    let (near, far) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| copy.send_point(&point.id, &point.volumes, open_channel(near)));
        let mut channel = open_channel(far);
        channel.send_now(&Reply::Ready(0)).unwrap();
        let question: Command = read_frame(&mut channel.input).unwrap();
        assert_matches!(question, Command::Describe { blocks, .. } if blocks.is_empty());
        channel.send_now(&Reply::Done).unwrap();
        loop {
            match read_frame(&mut channel.input).unwrap() {
                Command::Parents(_) => panic!("it does not know this command"),
                Command::Commit(_) => break,
                _ => {}
            }
        }
    });
}
