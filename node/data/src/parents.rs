//! The owners and modes of the folders above a host path, and the creation of those that another host lacks.
//!
//! Data is often private only because a folder above it is, such as a home directory.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use dunlin_gossip::model::VolumeName;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::error::{AtPath as _, CopyError};
use crate::tree::Entry;

/// The most folders that are described. Those further up count as unknown.
const MAX_FOLDERS: usize = 64;
/// The most bytes of an ACL, which are about 500 entries.
const MAX_ACL: usize = 4_096;
const ACL_NAMES: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];
/// The mode of a folder that only its owner can enter.
const PRIVATE: u32 = 0o700;

/// Who may use a folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Access {
    user: u32,
    group: u32,
    mode: u32,
    /// By the name of their attribute. With an ACL, the group's bits of the mode are only a mask.
    acls: BTreeMap<String, Vec<u8>>,
}

const fn admits_everyone(mode: u32) -> bool {
    mode & 0o001 != 0
}

fn is_closed(folder: &Path) -> bool {
    fs::metadata(folder).is_ok_and(|found| !admits_everyone(found.mode()))
}

impl Access {
    fn read(folder: &Path) -> io::Result<Self> {
        let found = fs::metadata(folder)?;
        let mut access = Self { user: found.uid(), group: found.gid(), mode: found.mode() & 0o7777, acls: [].into() };
        for name in ACL_NAMES {
            let mut value = [0; MAX_ACL];
            match rustix::fs::getxattr(folder, name, &mut value) {
                Err(Errno::NODATA | Errno::NOTSUP) => {}
                Err(Errno::RANGE) => return Ok(access.close()),
                length => {
                    access.acls.insert(name.to_owned(), value[..length?].to_vec());
                }
            }
        }
        Ok(access)
    }

    /// Shuts out all but the owner.
    fn close(&self) -> Self {
        Self { mode: self.mode & !0o077, acls: [].into(), ..*self }
    }

    fn apply(&self, folder: &Entry) -> io::Result<()> {
        let acls = self.acls.iter().filter(|(name, _)| ACL_NAMES.contains(&name.as_str()));
        let extended = acls.map(|(name, value)| (name.clone().into_bytes(), value.clone())).collect();
        let present = Attributes::read(folder)?;
        Attributes { user: self.user, group: self.group, mode: self.mode, extended, ..present }.apply(folder)
    }
}

/// The folders above a host path, innermost first and without `/`. Empty if they are unknown.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Parents(Vec<Access>);

/// The parents of the host paths among some roots.
pub(crate) type ParentsByRoot = BTreeMap<VolumeName, Parents>;

fn list_above(path: &Path) -> impl Iterator<Item = &Path> {
    path.ancestors().skip(1).filter(|folder| folder.parent().is_some())
}

impl Parents {
    /// Describes the folders above a path of this host.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let mut folders = list_above(path).take(MAX_FOLDERS).map(Access::read).collect::<io::Result<Vec<_>>>()?;

        // A link may lead through a private folder, which the path on another host does not pass.
        let looks_open = folders.iter().all(|folder| admits_everyone(folder.mode));
        if looks_open
            && list_above(&fs::canonicalize(path)?).any(is_closed)
            && let Some(innermost) = folders.first_mut()
        {
            *innermost = innermost.close();
        }
        Ok(Self(folders))
    }

    /// False if no sender would describe a path in this way.
    pub(crate) fn is_within_limits(&self) -> bool {
        let fits = |it: &Access| it.acls.len() <= ACL_NAMES.len() && it.acls.values().all(|acl| acl.len() <= MAX_ACL);
        self.0.len() <= MAX_FOLDERS && self.0.iter().all(fits)
    }

    /// Creates the missing folders above a path. An unknown one is private. Those that exist stay as they are.
    pub(crate) fn create_above(&self, path: &Path) -> Result<(), CopyError> {
        let missing: Vec<&Path> = list_above(path).take_while(|folder| !folder.is_dir()).collect();
        let was_hidden = self.0.iter().skip(missing.len()).any(|folder| !admits_everyone(folder.mode));
        let mut is_exposed = was_hidden && !list_above(path).any(is_closed);

        for (depth, folder) in missing.into_iter().enumerate().rev() {
            let mut access = self.0.get(depth).cloned();
            // The outermost new folder takes over the job of a private one that is open on this host.
            if std::mem::take(&mut is_exposed) {
                access = access.as_ref().map(Access::close);
            }
            create_folder(folder, access.as_ref()).at(folder)?;
        }
        if is_exposed {
            tracing::warn!(?path, "a folder above this data was private on its last host, and is open on this one");
        }
        Ok(())
    }
}

/// The folder is private until it has its owner, so a crash in between exposes nothing.
fn create_folder(path: &Path, access: Option<&Access>) -> io::Result<()> {
    match DirBuilder::new().mode(PRIVATE).create(path) {
        // Other data is arriving at the same time.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    }

    // The owner of the folder above could have put a link here.
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let folder = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if let Some(access) = access
        && let Err(error) = access.apply(&Entry::new(folder.try_clone()?)?)
    {
        // A takeover must not fail for this.
        tracing::warn!(?path, %error, "cannot give a new folder its owner and mode; it stays private");
        rustix::fs::fchmod(&folder, Mode::from_raw_mode(PRIVATE))?;
    }
    folder.sync_all()?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use dunlin_gossip::id::hex;
    use dunlin_gossip::wire::codec;
    use tempfile::TempDir;

    use super::*;
    use crate::wire::{Command, Reply};

    /// A folder that everyone can enter, with these folders in it.
    fn make_host(folders: &[(&str, u32)]) -> TempDir {
        let host = TempDir::new_in("/tmp").unwrap();
        for (name, mode) in [("", 0o755)].iter().chain(folders) {
            fs::create_dir_all(host.path().join(name)).unwrap();
            fs::set_permissions(host.path().join(name), Permissions::from_mode(*mode)).unwrap();
        }
        host
    }

    fn read_mode(host: &TempDir, name: &str) -> u32 {
        fs::metadata(host.path().join(name)).unwrap().mode() & 0o7777
    }

    fn carry_over(from: &TempDir, to: &TempDir, name: &str) {
        Parents::read(&from.path().join(name)).unwrap().create_above(&to.path().join(name)).unwrap();
    }

    #[test]
    fn unknown_parents_are_private() {
        let host = make_host(&[]);
        Parents::default().create_above(&host.path().join("anna/diary/data")).unwrap();
        assert_eq!(read_mode(&host, "anna"), 0o700);
        assert_eq!(read_mode(&host, "anna/diary"), 0o700);
    }

    #[test]
    fn new_parent_is_private_if_an_existing_one_is_more_open_than_it_was() {
        let from = make_host(&[("anna", 0o700), ("anna/diary", 0o755), ("anna/diary/data", 0o755)]);
        for (existing, expected) in [(0o755, 0o700), (0o750, 0o755)] {
            let to = make_host(&[("anna", existing)]);
            carry_over(&from, &to, "anna/diary/data");
            assert_eq!(read_mode(&to, "anna"), existing);
            assert_eq!(read_mode(&to, "anna/diary"), expected);
        }
    }

    #[test]
    fn parent_that_was_a_link_into_a_private_folder_is_private() {
        let from = make_host(&[("anna", 0o700), ("anna/diary", 0o755), ("anna/diary/data", 0o755)]);
        symlink("anna/diary", from.path().join("link")).unwrap();
        let to = make_host(&[]);
        carry_over(&from, &to, "link/data");
        assert_eq!(read_mode(&to, "link"), 0o700);
    }

    #[test]
    fn parent_keeps_its_acl() {
        // The owner has `rwx`, the user 1001 and the mask `r-x`, and the group and others nothing.
        let entries: [(u16, u16, u32); 5] = [(1, 7, !0), (2, 5, 1001), (4, 0, !0), (16, 5, !0), (32, 0, !0)];
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for (tag, rights, id) in entries {
            acl.extend([&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat());
        }
        let from = make_host(&[("anna", 0o700), ("anna/data", 0o755)]);
        if rustix::fs::setxattr(from.path().join("anna"), ACL_NAMES[0], &acl, rustix::fs::XattrFlags::empty()).is_err()
        {
            dunlin_test_host::skip_test("parent_keeps_its_acl", "needs ACLs in /tmp");
            return;
        }

        let to = make_host(&[]);
        carry_over(&from, &to, "anna/data");
        assert_eq!(Access::read(&to.path().join("anna")).unwrap().acls[ACL_NAMES[0]], acl);
    }

    #[test]
    fn parent_stays_private_if_the_host_refuses_its_acl() {
        let host = make_host(&[]);
        let acls = [(ACL_NAMES[0].to_owned(), vec![1])].into();
        let parents = Parents(vec![Access { acls, ..Access::read(host.path()).unwrap() }]);
        parents.create_above(&host.path().join("anna/data")).unwrap();
        assert_eq!(read_mode(&host, "anna"), 0o700);
    }

    #[test]
    fn parents_keep_their_bytes() {
        let parents = Parents(vec![Access { user: 1, group: 2, mode: 0o70, acls: [("a".to_owned(), vec![9])].into() }]);
        assert_eq!(serde_json::to_string(&parents).unwrap(), r#"[{"user":1,"group":2,"mode":56,"acls":{"a":[9]}}]"#);
        assert_eq!(hex(&codec::encode(&Command::Parents(parents))), "17010102380101610109");
        assert_eq!(codec::encode(&Reply::TakesParents), [10]);
    }
}
