//! The status of deploys that are in their first wave.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Outcome, ReplicaKey, StackName};
use dunlin_gossip::time::millis;

use super::rows::{WaveNodeRow, WaveRow};
use crate::contract::{WaitReason, outcome_text};
use crate::engine::Node;
use crate::rollout::dependency;
use crate::text::node_name;

/// The row of a stack's wave, if one is in progress.
pub(super) fn wave_row(node: &Node, stack: &StackName) -> Option<WaveRow> {
    let view = node.view();
    let wave = view.wave(stack)?;
    let mut stays = false;
    let mut words = Vec::new();
    let mut nodes = Vec::new();
    for first in &wave.nodes {
        let said = node.waves.outcome(node.snapshot(), stack, wave, *first);
        let is_there = view.nodes().get(first).and_then(|known| known.state);
        let (state, words_of) = match (said, is_there) {
            (Some(Outcome::Restarted), _) => ("restarted", outcome_text(Outcome::Restarted)),
            (Some(Outcome::LeftOut), _) => ("left-out", outcome_text(Outcome::LeftOut)),
            (Some(Outcome::Refused), _) => ("refused", outcome_text(Outcome::Refused)),
            (_, Some(MemberState::Suspect)) => ("suspect", "it does not answer right now"),
            (_, Some(MemberState::Down)) => ("down", "it is down"),
            (_, Some(MemberState::Left) | None) => ("left", "it is gone"),
            (Some(Outcome::Well), Some(MemberState::Alive)) => ("well", outcome_text(Outcome::Well)),
            (None, Some(MemberState::Alive)) => ("acting", "not healthy for long enough yet"),
        };
        stays |= matches!(said, Some(Outcome::Restarted | Outcome::LeftOut | Outcome::Refused));
        stays |= matches!(is_there, Some(MemberState::Left) | None);
        let name = node_name(node.view(), *first);
        words.push(alloc::format!("{name}: {words_of}"));
        nodes.push(WaveNodeRow { node: name, state: state.into() });
    }
    let end = if stays { "; the others keep the previous deploy until you deploy again or use --activate" } else { "" };
    let text = alloc::format!("first wave of stack {stack} on {}{end}", words.join(", "));
    let wait_ms = millis(wave.wait);
    Some(WaveRow { deployed: wave.deployed.0, wait_ms, nodes, stays, text })
}

/// The status of a stack's wave as one sentence.
pub(super) fn wave_text(node: &Node, stack: &StackName) -> String {
    wave_row(node, stack).map(|row| row.text).unwrap_or_default()
}

/// Why an allocation keeps its revision, if a wave or another service is the reason.
pub(super) fn why_not_updated(node: &Node, at: NodeId, alloc: &Allocation) -> String {
    let view = node.view();
    let service = &alloc.replica.service;
    if view.wave(&service.stack).is_some_and(|wave| !wave.nodes.contains(&at)) {
        return "its node follows once the stack's first wave has succeeded".to_string();
    }
    // No replica runs the revision in force while its dependencies are unmet.
    let why = dependency::waits(view, service).filter(|_| alloc.phase.is_live());
    why.map_or_else(String::new, |why| alloc::format!("the new revision {why}"))
}

/// Why a replica waits although some node could take it.
pub(super) fn claimable_reason(node: &Node, replica: &ReplicaKey) -> WaitReason {
    let is_new = node.view().active_wave(&replica.service.stack).is_some() && !node.view().was_wanted(replica);
    if is_new { WaitReason::FirstWave } else { WaitReason::Claimable }
}
