//! The user that a workload runs as, if it differs from the agent's.
//!
//! The agent resolves user and group names, because a keeper must stay small. Keepers and health checks get only
//! numeric ids.

use std::ffi::CString;
use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist, setgid, setgroups, setuid};
use serde::{Deserialize, Serialize};

/// The numeric ids of a user and its groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RunAs {
    pub(crate) uid: u32,
    /// The primary group.
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
}

impl RunAs {
    /// Resolves `USER[:GROUP]` on this host to the user and its home directory. The user is none if no switch is
    /// needed. Blocks on the host's user database.
    pub(crate) fn find(text: &str) -> Result<(Option<Self>, PathBuf), String> {
        let (name, group) = text.split_once(':').map_or((text, None), |(name, group)| (name, Some(group)));
        let failed = |error: Errno| format!("this node could not look up user {text}: {error}");
        let unknown = || format!("there is no user {text} on this node: create it, or write numbers, as in 1000:1000");
        let number = name.parse().ok().map(Uid::from_raw);
        let known = number.map_or_else(|| User::from_name(name), User::from_uid).map_err(failed)?;
        let uid = number.or_else(|| known.as_ref().map(|known| known.uid)).ok_or_else(unknown)?;
        let (gid, groups) = match (group, &known) {
            // As in Docker, an explicit group replaces all of the user's groups.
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
        Ok((user.check_starter(Uid::effective(), Gid::effective())?, home))
    }

    /// Checks that a process with these ids can start a workload as this user: only root can switch users. Returns none
    /// if it is not root and already is this user.
    fn check_starter(self, uid: Uid, gid: Gid) -> Result<Option<Self>, String> {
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

    /// Returns a `pre_exec` hook that permanently switches to this user. The hook makes only system calls.
    pub(crate) fn switch_hook(&self) -> impl Fn() -> io::Result<()> + Send + Sync + use<> {
        let uid = Uid::from_raw(self.uid);
        let gid = Gid::from_raw(self.gid);
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        move || {
            // Set the user last: after that, the process is no longer allowed to change its groups.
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
    fn only_root_can_start_workload_as_another_user() {
        let user = |uid| RunAs { uid, gid: 100, groups: vec![100] };
        let root = Uid::from_raw(0);
        let gid = Gid::from_raw(100);
        assert_eq!(user(1000).check_starter(root, gid), Ok(Some(user(1000))));
        assert_eq!(user(0).check_starter(root, gid), Ok(Some(user(0))), "root still sets its groups");
        assert_eq!(user(1000).check_starter(Uid::from_raw(1000), gid), Ok(None));
        for other in [0, 1001] {
            let why = user(other).check_starter(Uid::from_raw(1000), gid).unwrap_err();
            assert!(
                why.starts_with(&format!("it is to run as user {other}:100, and this node's agent runs as 1000:100"))
            );
        }
    }

    #[test]
    fn user_matches_golden_bytes() {
        let golden = r#"{"uid":33,"gid":33,"groups":[33,4]}"#;
        let user = RunAs { uid: 33, gid: 33, groups: vec![33, 4] };
        assert_eq!(serde_json::to_string(&user).unwrap(), golden);
        assert_eq!(serde_json::from_str::<RunAs>(golden).unwrap(), user);
    }
}
