//! Adds and removes users, and finds the user of a token.

use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::limits::MAX_FOLDER;
use dunlin_gossip::model::{Grant, Role, TokenId, User};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::contract::AccessRejection;
use crate::contract::limits::{MAX_GRANT_NAMES, MAX_USERS};
use crate::snapshot::Batch;
use crate::view::mounts::{is_within, normalize};

const MAX_NAME: usize = 40;

/// All users by name, also the expired ones.
#[must_use]
pub fn list(state: &State) -> Vec<User> {
    let ids = state.upcoming_ids(Kind::USER).into_iter();
    let mut all: Vec<User> = ids.filter_map(|id| state.upcoming_value(id)?.read_as()).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// The user of a token. The time of the comparison can reveal only a hash, which gives no token.
///
/// # Errors
/// The token is not valid, or this node cannot know yet.
pub fn authenticate(gossip: &Gossip, id: TokenId, hash: &[u8; 32], wall: Wall) -> Result<User, AccessRejection> {
    if !gossip.is_synced() {
        return Err(AccessRejection::CatchingUp);
    }
    let user = gossip.state().upcoming_value(&RecordId::user(id)).and_then(|record| record.read_as::<User>());
    let user = user.filter(|user| user.token_hash == *hash).ok_or(AccessRejection::UnknownToken)?;
    if user.expires <= gossip.median_wall(wall) {
        return Err(AccessRejection::Expired { name: user.name });
    }
    Ok(user)
}

/// True if this node reaches fewer than half of the nodes, and so may have missed the removal of a user.
#[must_use]
pub fn is_cut_off(gossip: &Gossip) -> bool {
    let states = || gossip.members().map(|(_, state)| state).filter(|state| *state != MemberState::Left);
    2 * states().filter(|state| *state == MemberState::Alive).count() < states().count()
}

pub(super) fn add(state: &State, user: &User, may_replace: bool) -> Result<Batch, AccessRejection> {
    // The name becomes a part of image names.
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
    if user.name.len() > MAX_NAME || !user.name.split('-').all(is_word) {
        return Err(AccessRejection::InvalidName);
    }
    let others = list(state).into_iter().filter(|other| other.name != user.name);
    check_grant(&user.grant, &others.flat_map(|other| other.grant.paths).collect::<Vec<_>>())?;
    let mut batch = remove(state, user.name.clone()).unwrap_or_default();
    if !batch.is_empty() && !may_replace {
        return Err(AccessRejection::UserExists { name: user.name.clone() });
    }
    if batch.is_empty() && list(state).len() >= MAX_USERS {
        return Err(AccessRejection::TooMany);
    }
    batch.push((RecordId::user(user.id), Some(codec::encode(user))));
    Ok(batch)
}

fn check_grant(grant: &Grant, paths_of_others: &[String]) -> Result<(), AccessRejection> {
    if grant.is_admin() && *grant != Grant::ADMIN {
        return Err(AccessRejection::LimitedAdmin);
    }
    if grant.stacks.len() + grant.paths.len() > MAX_GRANT_NAMES {
        return Err(AccessRejection::TooMany);
    }
    for path in &grant.paths {
        // Through the outer path, a container could replace the inner one by a link.
        let others = grant.paths.iter().chain(paths_of_others).map(String::as_str).filter(|other| other != path);
        let is_nested =
            others.chain([super::folders::ROOT]).any(|other| is_within(path, other) || is_within(other, path));
        if grant.role != Role::Deploy || *path != normalize(path) || path.len() > MAX_FOLDER || is_nested {
            return Err(AccessRejection::InvalidPaths);
        }
    }
    Ok(())
}

pub(super) fn remove(state: &State, name: String) -> Result<Batch, AccessRejection> {
    let named = list(state).into_iter().filter(|user| user.name == name);
    let batch: Batch = named.map(|user| (RecordId::user(user.id), None)).collect();
    if batch.is_empty() { Err(AccessRejection::NoSuchUser { name }) } else { Ok(batch) }
}
