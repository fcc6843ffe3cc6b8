//! As whom a workload runs, where that is not the agent's own user.
//!
//! The agent asks its host who has a name, since a keeper must stay small: that one and health checks know numbers alone.

use std::ffi::CString;
use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist, setgid, setgroups, setuid};
use serde::{Deserialize, Serialize};

/// A user in all of its groups, by their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RunAs {
    pub(crate) uid: u32,
    /// The group of its new files.
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
}

impl RunAs {
    /// Who `USER[:GROUP]` is on this host, and that user's home; none if this process is that user itself. Waits for whoever knows
    /// the host's users.
    pub(crate) fn find(text: &str) -> Result<(Option<Self>, PathBuf), String> {
        let (name, group) = text.split_once(':').map_or((text, None), |(name, group)| (name, Some(group)));
        let failed = |error: Errno| format!("this node could not look up user {text}: {error}");
        let unknown = || format!("there is no user {text} on this node: create it, or write numbers, as in 1000:1000");
        let number = name.parse().ok().map(Uid::from_raw);
        let known = number.map_or_else(|| User::from_name(name), User::from_uid).map_err(failed)?;
        let uid = number.or_else(|| known.as_ref().map(|known| known.uid)).ok_or_else(unknown)?;
        let (gid, groups) = match (group, &known) {
            // As in Docker: who names a group is in that one alone.
            (Some(group), _) => {
                let gid = group_id(group).map_err(failed)?.ok_or_else(unknown)?;
                (gid, vec![gid])
            }
            (None, Some(known)) => {
                let name = CString::new(known.name.as_str()).unwrap_or_default();
                (known.gid, getgrouplist(&name, known.gid).map_err(failed)?)
            }
            (None, None) => return Err(unknown()),
        };
        let user = Self { uid: uid.as_raw(), gid: gid.as_raw(), groups: groups.into_iter().map(Gid::as_raw).collect() };
        let home = known.map_or_else(|| PathBuf::from("/"), |known| known.dir);
        Ok((user.started_by(Uid::effective(), Gid::effective())?, home))
    }

    /// None if that is who starts it. Only root can start what runs as somebody else.
    fn started_by(self, uid: Uid, gid: Gid) -> Result<Option<Self>, String> {
        if uid.is_root() {
            return Ok(Some(self));
        }
        if (self.uid, self.gid) == (uid.as_raw(), gid.as_raw()) {
            return Ok(None);
        }
        Err(format!(
            "it is to run as user {}:{}, and this node's agent runs as {uid}:{gid}: only root can start what others run, so run the \
             agent as root, or leave 'user' out",
            self.uid, self.gid
        ))
    }

    /// What makes a process this user for good. For the time between fork and exec: it makes system calls only.
    pub(crate) fn taking(&self) -> impl Fn() -> io::Result<()> + Send + Sync + use<> {
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        move || {
            // The user last: who is no longer root cannot leave root's groups.
            setgroups(&groups)?;
            setgid(gid)?;
            Ok(setuid(uid)?)
        }
    }
}

fn group_id(group: &str) -> nix::Result<Option<Gid>> {
    match group.parse() {
        Ok(number) => Ok(Some(Gid::from_raw(number))),
        Err(_) => Ok(Group::from_name(group)?.map(|known| known.gid)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_starts_what_others_run() {
        let user = |uid| RunAs { uid, gid: 100, groups: vec![100] };
        let (root, gid) = (Uid::from_raw(0), Gid::from_raw(100));
        assert_eq!(user(1000).started_by(root, gid), Ok(Some(user(1000))));
        assert_eq!(user(0).started_by(root, gid), Ok(Some(user(0))), "in its own groups");
        assert_eq!(user(1000).started_by(Uid::from_raw(1000), gid), Ok(None));
        for other in [0, 1001] {
            let why = user(other).started_by(Uid::from_raw(1000), gid).unwrap_err();
            assert!(
                why.starts_with(&format!("it is to run as user {other}:100, and this node's agent runs as 1000:100"))
            );
        }
    }

    #[test]
    fn golden_bytes_of_a_user() {
        let golden = r#"{"uid":33,"gid":33,"groups":[33,4]}"#;
        let user = RunAs { uid: 33, gid: 33, groups: vec![33, 4] };
        assert_eq!(serde_json::to_string(&user).unwrap(), golden);
        assert_eq!(serde_json::from_str::<RunAs>(golden).unwrap(), user);
    }
}
