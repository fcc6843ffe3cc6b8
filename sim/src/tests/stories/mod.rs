//! Stories are short regression scenarios, written with a builder. Most are shrunk failing runs that target a bug that
//! can be planted (docs/decisions/0013-planted-bugs.md): the story must fail with the bug and pass without it. The
//! others test a promise that no single planted bug breaks.
//!
//! The simulator has no addresses or keys. Address changes and duplicate nodes are therefore tested with real
//! processes, in `tests/tests/moved.rs` and `tests/tests/agent.rs`.
//!
//! `cargo test -p dunlin-sim stories` runs each story without its bugs and, in a debug build, with each of them.
//! `DUNLIN_STORY_TURN=N` plants only a sixth of those bugs; six successive numbers cover all.
//! `dunlin sim shrink` prints a new story in this syntax.

use dunlin_gossip::canary::Bug;

/// Defines each story as a test, and lists all of them in `ALL` with the bugs that must make them fail.
macro_rules! stories {
    ($($(#[$doc:meta])* $name:ident $(fails_with $($bug:ident),+)? { $story:expr })+) => {
        $(
            $(#[$doc])*
            #[test]
            pub(crate) fn $name() -> Result<(), String> {
                $story
            }
        )+

        /// The stories of this file.
        #[cfg_attr(not(debug_assertions), allow(dead_code, reason = "unused in a build without planted bugs"))]
        pub(crate) const ALL: &[crate::tests::stories::StoryEntry] = &[$((stringify!($name), &[$($(crate::tests::stories::Bug::$bug),+)?], $name)),+];
    };
}

mod absences;
mod claims;
mod crons;
mod data;
mod disks;
mod drains;
mod fences;
mod jobs;
mod majority;
mod membership;
mod migrations;
mod old_releases;
#[cfg(debug_assertions)]
mod poison;
mod priorities;
mod removal;
mod rollouts;
mod shares;
mod shutdowns;
mod sites;
mod takeovers;
mod versions;
mod volumes;
mod workloads;
mod writes;

/// A story's name, the bugs that must make it fail, and its function.
type StoryEntry = (&'static str, &'static [Bug], fn() -> Result<(), String>);

/// Returns the stories of all files.
#[cfg(debug_assertions)]
fn all() -> Vec<StoryEntry> {
    let early = [membership::ALL, disks::ALL, claims::ALL, drains::ALL, majority::ALL, data::ALL, old_releases::ALL];
    let late = [jobs::ALL, crons::ALL, rollouts::ALL, versions::ALL, volumes::ALL, workloads::ALL];
    let last = [poison::ALL, priorities::ALL, shares::ALL, absences::ALL, removal::ALL, writes::ALL];
    early.into_iter().chain(late).chain(last).flatten().copied().collect()
}

#[cfg(debug_assertions)]
#[test]
fn each_story_fails_with_its_bugs() {
    super::in_own_process("each_story_fails_with_its_bugs", plant_the_bugs_of_each_story);
}

#[cfg(debug_assertions)]
fn plant_the_bugs_of_each_story() {
    use dunlin_gossip::canary::plant;
    const TURNS: usize = 6;
    let turn = std::env::var("DUNLIN_STORY_TURN").ok();
    let turn = turn.map(|text| text.parse::<usize>().expect("DUNLIN_STORY_TURN is a number") % TURNS);

    let runs = all().into_iter().flat_map(|(name, bugs, run)| bugs.iter().map(move |bug| (name, *bug, run)));
    let mut wrong = Vec::new();
    for (index, (name, bug, run)) in runs.enumerate() {
        if turn.is_some_and(|turn| index % TURNS != turn) {
            continue;
        }
        plant(Some(bug));
        match run() {
            Ok(()) => wrong.push(format!("{name} passes with {}", bug.name())),
            Err(text) => println!("{name}, {}: {}", bug.name(), text.lines().next().unwrap_or_default()),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[cfg(debug_assertions)]
#[test]
fn there_are_at_least_ten_stories() {
    assert!(all().len() >= 10);
}
