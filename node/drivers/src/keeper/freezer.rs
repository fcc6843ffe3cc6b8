//! The process that freezes or throttles containers for the agent's cuts. It releases them by the clock, whatever
//! becomes of the agent.
//!
//! Its standard input is a socket to the agent:
//!
//! 1. The agent sends the control groups to freeze, the time limit, and the groups to throttle, as a line of JSON.
//! 2. It answers 1 once the first are frozen, and 0 if that takes too long.
//! 3. The agent sends any byte.
//! 4. It answers 1 if they have been frozen until then. All are released by now.
//!
//! It exits when the socket closes.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use dunlin_data::ControlGroup;
use dunlin_host::pressure::lock_program;
use nix::unistd::setsid;
use serde::Deserialize;

use super::freeze::{Freeze, POLL};
use super::run::{block_signals, close_inherited_fds};

/// Control groups that are thawed when this is dropped.
struct Frozen(Vec<io::Result<Freeze>>);

impl Frozen {
    /// A group that is gone has no writer.
    fn is_complete(&self) -> bool {
        let is_gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        self.0.iter().all(|freeze| match freeze {
            Ok(freeze) => freeze.group().is_frozen().unwrap_or_else(|error| is_gone(&error)),
            Err(error) => is_gone(error),
        })
    }
}

/// Control groups that get their own limits back when this is dropped.
struct Throttled(Vec<ControlGroup>);

impl Throttled {
    /// A group that cannot be throttled runs on, because a cut has to prove that it was not disturbed anyway.
    fn begin(groups: Vec<ControlGroup>) -> Self {
        for group in &groups {
            // A guard kills a container that is too slow to enter its pause.
            if group.throttle().and_then(|()| group.is_freeze_requested()).unwrap_or(true) {
                let _is_gone = group.restore_limit();
            }
        }
        Self(groups)
    }
}

impl Drop for Throttled {
    fn drop(&mut self) {
        for group in &self.0 {
            let _is_gone = group.unthrottle();
        }
    }
}

/// The groups to freeze, the time limit, and the groups to throttle.
#[derive(PartialEq, Eq, Debug, Deserialize)]
struct Request(Vec<ControlGroup>, Duration, Vec<ControlGroup>);

pub(super) fn run() -> io::Result<()> {
    close_inherited_fds();
    // Fails only for a process group leader, which already has its own group.
    let _leader = setsid();
    // The signals are blocked and never read.
    let _signals = block_signals()?;
    let _agent_warns = lock_program();
    serve(&UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?))
}

fn serve(mut agent: &UnixStream) -> io::Result<()> {
    let mut input = BufReader::new(agent);
    let mut line = String::new();
    while input.read_line(&mut line)? > 0 {
        let Request(groups, limit, others) = serde_json::from_str(&std::mem::take(&mut line))?;
        let deadline = Instant::now() + limit;
        let throttled = Throttled::begin(others);
        let frozen = Frozen(groups.into_iter().map(|group| Freeze::begin(group, deadline)).collect());
        let mut is_complete = frozen.is_complete();
        while !is_complete && Instant::now() < deadline {
            std::thread::sleep(POLL);
            is_complete = frozen.is_complete();
        }
        agent.write_all(&[is_complete.into()])?;
        agent.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now()).max(POLL)))?;
        let is_in_time = input.read_exact(&mut [0]).is_ok();
        let has_held = is_complete && is_in_time && frozen.is_complete();
        drop((frozen, throttled));
        agent.set_read_timeout(None)?;
        if !is_in_time {
            input.read_exact(&mut [0])?;
        }
        agent.write_all(&[has_held.into()])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dunlin_data::FREEZE_LIMIT;

    use super::*;

    /// Has a freezer freeze a file that stands in for a group of version 1, and runs `then` with the socket.
    fn with_frozen_group(then: impl FnOnce(UnixStream)) -> String {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("freezer.state");
        fs::write(&state, "THAWED").unwrap();
        let (mut agent, socket) = UnixStream::pair().unwrap();
        let freezer = std::thread::spawn(move || serve(&socket));
        let request = ([ControlGroup::V1(folder.path().into())], FREEZE_LIMIT, [(); 0]);
        writeln!(agent, "{}", serde_json::to_string(&request).unwrap()).unwrap();
        let mut answer = [0];
        agent.read_exact(&mut answer).unwrap();
        assert_eq!(answer, [1]);
        then(agent);
        let _ends_either_way = freezer.join().unwrap();
        fs::read_to_string(state).unwrap()
    }

    #[test]
    fn throttled_group_gets_its_own_limit_back_when_the_agent_dies_unless_its_user_has_set_another() {
        for new_limit in [None, Some("70000 100000")] {
            let folder = tempfile::tempdir().unwrap();
            let limit = folder.path().join("cpu.max");
            fs::write(&limit, "50000 100000\n").unwrap();
            fs::write(folder.path().join("cgroup.freeze"), "0").unwrap();
            let (mut agent, socket) = UnixStream::pair().unwrap();
            let freezer = std::thread::spawn(move || serve(&socket));
            let request = ([(); 0], Duration::from_hours(1), [ControlGroup::V2(folder.path().into())]);
            writeln!(agent, "{}", serde_json::to_string(&request).unwrap()).unwrap();
            agent.read_exact(&mut [0]).unwrap();
            assert_eq!(fs::read_to_string(&limit).unwrap(), "1000 100000");

            if let Some(new_limit) = new_limit {
                fs::write(&limit, new_limit).unwrap();
            }
            drop(agent);
            freezer.join().unwrap().unwrap_err();
            assert_eq!(fs::read_to_string(&limit).unwrap(), new_limit.unwrap_or("50000 100000"));
        }
    }

    #[test]
    fn groups_are_thawed_when_the_agent_dies() {
        assert_eq!(with_frozen_group(drop), "THAWED");
    }

    #[test]
    fn agent_that_is_late_learns_that_the_freeze_has_not_held() {
        let state = with_frozen_group(|mut agent| {
            let mut answer = [9];
            agent.set_read_timeout(Some(10 * FREEZE_LIMIT)).unwrap();
            agent.read_exact(&mut answer).expect_err("the freezer says nothing before the agent does");
            agent.write_all(&[0]).unwrap();
            agent.set_read_timeout(None).unwrap();
            agent.read_exact(&mut answer).unwrap();
            assert_eq!(answer, [0]);
        });
        assert_eq!(state, "THAWED");
    }
}
