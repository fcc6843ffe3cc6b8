//! Tests what becomes of a user's folder or file whose data has moved.

use dunlin_gossip::model::GroupId;

use super::*;
use crate::old_copy::{Link, Retirement, find_kept, find_note, find_writes, has_edits, reopen, resolve};

const SQLITE: &str = "SQLite format 3\0rows";

struct OldHost(TempDir);

impl OldHost {
    /// A host with the folder `shop/data`, which has the file `rows`.
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        host.write("shop/data/rows", "one");
        host
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(path)
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), content).unwrap();
    }

    fn retire_with(&self, path: &str, last_cut_at: Option<SystemTime>, awaits_point: bool) -> PathBuf {
        let place = resolve(&self.path(path));
        let retirement = Retirement { folder: &self.path("old-copies"), last_cut_at, awaits_point };
        old_copy::retire(&place, retirement, |kept| format!("{kept:?}")).unwrap();
        place
    }

    /// Retires a folder that stays in its place, and closes its databases.
    fn retire_project(&self, path: &str) -> PathBuf {
        let place = self.path(path);
        let_stamps_settle();
        old_copy::write_note(&place, old_copy::DATABASES_ANNOUNCEMENT).unwrap();
        let_stamps_settle();
        for _ in 0..2 {
            old_copy::close_entries(&place, &self.path("old-copies"), |_, kept| format!("{kept:?}"));
        }
        place
    }

    /// A host whose folder `shop` is a Git checkout with a database of SQLite and one of PostgreSQL.
    fn with_project() -> Self {
        let host = Self::new();
        host.write("shop/compose.yaml", "services: {}");
        host.write("shop/.git/info/exclude", "");
        host.write("shop/data/shop.db", SQLITE);
        host.write("shop/pg/PG_VERSION", "18");
        host
    }

    fn retire(&self, path: &str) -> PathBuf {
        self.retire_with(path, None, false)
    }
}

fn list_writes(place: &Path) -> Vec<PathBuf> {
    find_writes(place).into_iter().flat_map(|(_, files)| files.first).map(PathBuf::from).collect()
}

#[test]
fn old_folder_takes_no_read_or_write_and_returns_whole() {
    let host = OldHost::new();
    let place = host.retire("shop/data");
    host.retire("shop/data");

    assert!(fs::read(place.join("rows")).is_err());
    assert!(fs::write(place.join("scan"), "").is_err());
    assert!(fs::write(&place, "").is_err());
    assert!(fs::create_dir_all(place.join("inbox")).is_err());
    assert_eq!(find_note(&place.join("inbox")), Some(host.path("shop/data.DUNLIN-MOVED.txt")));
    assert!(!has_edits(&place).unwrap());

    reopen(&place).unwrap();
    assert_eq!(fs::read_to_string(place.join("rows")).unwrap(), "one");
    assert_eq!(find_note(&place), Some(place.join(old_copy::NOTE)));
    assert!(!has_edits(&place).unwrap());
    assert_eq!(fs::read_dir(host.path("old-copies")).unwrap().count(), 0);
}

#[test]
fn single_file_leaves_its_place_once_it_is_a_point() {
    let host = OldHost::new();
    let place = host.retire_with("shop/data/rows", None, true);
    assert!(place.is_file());

    let_stamps_settle();
    host.retire("shop/data/rows");
    assert!(fs::write(&place, "two").is_err());
    assert!(!has_edits(&place).unwrap());

    reopen(&place).unwrap();
    assert_eq!(fs::read_to_string(&place).unwrap(), "one");
}

#[test]
fn users_link_to_a_data_disk_stays() {
    let host = OldHost::new();
    symlink("shop/data", host.path("link")).unwrap();
    let place = host.retire("link");
    assert_eq!(resolve(&host.path("link")), place);

    reopen(&host.path("link")).unwrap();
    assert_eq!(fs::read_link(host.path("link")).unwrap(), Path::new("shop/data"));
    assert_eq!(fs::read_to_string(host.path("link/rows")).unwrap(), "one");
}

#[test]
fn copied_link_is_recognised_but_takes_no_data() {
    let host = OldHost::new();
    let place = host.retire("shop/data");
    symlink(fs::read_link(&place).unwrap(), host.path("other")).unwrap();

    reopen(&host.path("other")).unwrap();
    assert!(Link::find(&host.path("other")).is_some());
    assert!(find_kept(&place).unwrap().join("rows").exists());
}

#[test]
fn second_old_copy_of_a_path_leaves_the_first_alone() {
    let host = OldHost::new();
    let place = host.retire("shop/data");
    let first = find_kept(&place).unwrap();
    fs::remove_dir_all(host.path("shop")).unwrap();
    host.write("shop/data/rows", "two");

    host.retire("shop/data");
    assert_eq!(fs::read_to_string(first.join("rows")).unwrap(), "one");
    assert_eq!(fs::read_to_string(find_kept(&place).unwrap().join("rows")).unwrap(), "two");
}

#[test]
fn deleted_old_copy_frees_its_place() {
    let host = OldHost::new();
    let place = host.retire("shop/data");
    fs::remove_dir_all(host.path("old-copies")).unwrap();

    reopen(&place).unwrap();
    assert_eq!(fs::read_dir(host.path("shop")).unwrap().count(), 0);
}

#[test]
fn project_stays_and_only_writes_of_data_count() {
    for own in ["compose.yaml", "stacks/web/stack.yml", ".env", "Dockerfile"] {
        let host = OldHost::new();
        host.write(&format!("shop/{own}"), "services: {}");
        let place = host.retire("shop");
        assert!(place.is_dir(), "{own}");

        let_stamps_settle();
        for path in ["shop/compose.yaml", "shop/.env", "shop/data/scan"] {
            host.write(path, "new");
        }
        assert_eq!(list_writes(&place), [host.path("shop/data/scan")], "{own}");
    }
}

#[test]
fn folder_in_a_checkout_leaves_unless_git_tracks_its_files() {
    for (tracked, leaves) in [("data/.gitkeep", true), ("data/rows", false), ("database/rows", true)] {
        let host = OldHost::new();
        host.write("shop/.git/info/exclude", "");
        host.write("shop/.git/index", [b"DIRC\0\0\0\x02\0", &[tracked.len() as u8][..], tracked.as_bytes()].concat());
        assert_eq!(host.retire("shop/data").is_symlink(), leaves, "{tracked}");
        let excluded = fs::read_to_string(host.path("shop/.git/info/exclude")).unwrap();
        assert_eq!(excluded.trim(), if leaves { "/data" } else { "" }, "{tracked}");
    }
}

#[test]
fn writes_after_the_last_cut_and_through_an_open_file_are_found() {
    let host = OldHost::new();
    let mut open = File::create(host.path("shop/data/log")).unwrap();
    let last_cut_at = SystemTime::now();
    let_stamps_settle();
    host.write("shop/data/scan", "early");
    let place = host.retire_with("shop/data", Some(last_cut_at), true);
    open.write_all(b"late").unwrap();

    let kept = find_kept(&place).unwrap();
    assert_eq!(list_writes(&place), [kept.join("log"), kept.join("scan")]);
    assert!(has_edits(&place).unwrap());
}

#[test]
fn write_to_a_folder_that_has_replaced_the_link_is_found() {
    let host = OldHost::new();
    let place = host.retire("shop/data");
    fs::remove_file(&place).unwrap();
    let_stamps_settle();
    host.write("shop/data/scan", "new");
    assert_eq!(list_writes(&place), [place.join("scan")]);
}

#[test]
fn bare_mount_point_and_file_of_variables_stay() {
    let host = OldHost::new();
    fs::create_dir(host.path("disk")).unwrap();
    assert!(host.retire("disk").is_dir());

    host.write("shop/.env", "COMPOSE_PROJECT_NAME=store");
    assert!(host.retire("shop/.env").is_file());
}

#[test]
fn folder_that_its_user_has_taken_back_stays() {
    let host = OldHost::new();
    let place = host.retire("shop/data");
    let kept = find_kept(&place).unwrap();
    fs::remove_file(find_note(&place).unwrap()).unwrap();
    fs::remove_file(&place).unwrap();
    fs::rename(kept, &place).unwrap();

    assert!(host.retire("shop/data").join("rows").exists());
}

#[test]
fn databases_of_a_project_take_no_read_or_write_and_return_whole() {
    let host = OldHost::with_project();
    let place = host.retire_project("shop");

    assert!(fs::read(place.join("data/shop.db")).is_err());
    assert!(fs::write(place.join("data/shop.db"), "").is_err());
    assert!(fs::read(place.join("pg/PG_VERSION")).is_err());
    assert_eq!(fs::read_to_string(place.join("data/rows")).unwrap(), "one");
    assert_eq!(find_note(&place.join("pg")), Some(place.join("pg.DUNLIN-MOVED.txt")));
    assert_eq!(list_writes(&place), [] as [PathBuf; 0]);
    old_copy::record_saved(&place, GroupId(1)).unwrap();
    assert!(old_copy::is_replaceable(&place, GroupId(1)));

    reopen(&place).unwrap();
    assert_eq!(fs::read_to_string(place.join("data/shop.db")).unwrap(), SQLITE);
    assert_eq!(fs::read_dir(place.join("data")).unwrap().count(), 2);
    assert_eq!(fs::read_dir(place.join("pg")).unwrap().count(), 1);
    assert_eq!(fs::read_dir(host.path("old-copies")).unwrap().count(), 0);
    assert!(!has_edits(&place).unwrap());

    host.retire_project("shop");
    assert!(fs::read(place.join("data/shop.db")).is_err(), "the second time");
}

#[test]
fn databases_return_to_a_project_without_its_note_for_several_starts_at_once() {
    let host = OldHost::with_project();
    let place = host.retire_project("shop");
    old_copy::remove_note(&place).unwrap();

    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| reopen(&place).unwrap());
        }
    });
    assert_eq!(fs::read_to_string(place.join("data/shop.db")).unwrap(), SQLITE);
    assert_eq!(fs::read_to_string(place.join("pg/PG_VERSION")).unwrap(), "18");
}

#[test]
fn write_to_an_open_database_of_a_project_is_found_and_kept() {
    let host = OldHost::with_project();
    let mut open = File::options().append(true).open(host.path("shop/data/shop.db")).unwrap();
    let place = host.retire_project("shop");
    old_copy::record_saved(&place, GroupId(1)).unwrap();
    let_stamps_settle();
    open.write_all(b"late").unwrap();

    assert_eq!(list_writes(&place), [place.join("data/shop.db")]);
    assert!(!old_copy::is_replaceable(&place, GroupId(1)));
    reopen(&place).unwrap();
    assert!(has_edits(&place).unwrap());
}

#[test]
fn databases_that_others_may_use_stay() {
    let tracked = b"DIRC\0\0\0\x02\0\x0cdata/shop.db";
    let cases = [("shop/.profile", &b""[..]), ("shop/data/compose.yaml", b""), ("shop/.git/index", tracked)];
    for (path, content) in cases {
        let host = OldHost::with_project();
        host.write(path, content);
        let place = host.retire_project("shop");
        assert!(place.join("data/shop.db").is_file(), "{path}");
        assert!(!has_edits(&place).unwrap(), "{path}");
    }

    let host = OldHost::with_project();
    host.write("stacks/blog/compose.yaml", "services: {}");
    host.write("stacks/blog.db", SQLITE);
    assert!(host.retire_project("stacks").join("blog.db").is_file(), "a folder of projects");
}
