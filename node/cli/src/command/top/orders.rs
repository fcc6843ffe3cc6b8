//! The changes that `top` can make: the question before each, its request, and the text of its result.

use std::time::Duration;

use dunlin_api::{
    Ack, MoveBody, OrderNode, OrderNodeBody, OrderRollout, OrderWord, PointCause, PointRow, RestartBody,
    RestartServices, RestoreBody, RolloutBody, RolloutWord, RunNow, ScaleBody, ScaleService, StartBody, StartMove,
    StartRestore, StartServices, StopBody, StopServices, WrittenBody,
};
use dunlin_core::text::bytes;

use super::text::{Cell, Tone};
use crate::client::Client;
use crate::command::write::describe_durability;
use crate::failure::Failure;
use crate::render::{clock, span};

/// A change of a service, a node or a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Rollout(RolloutWord),
    Restart,
    Stop,
    Start,
    Scale { replicas: u32, ends_autoscaling: bool, shares_data: bool },
    RunNow,
    Drain,
    Undrain,
    Move { node: String, has_copy: bool },
    Restore { point: String, label: String, volumes: usize },
}

impl Action {
    pub(super) fn ask(&self, name: &str) -> String {
        match self {
            Self::Rollout(RolloutWord::Pause) => format!("Pause the rollouts of {name}?"),
            Self::Rollout(RolloutWord::Resume) => format!("Resume the rollout of {name}?"),
            Self::Rollout(RolloutWord::Promote) => format!("Promote the canaries of {name}?"),
            Self::Rollout(RolloutWord::Undo { .. }) => format!("Roll {name} back to its previous revision?"),
            Self::Restart => format!("Restart {name}?"),
            Self::Stop => format!("Stop {name}?"),
            Self::Start => format!("Start {name}?"),
            Self::Scale { replicas: replicas @ 2.., shares_data: true, .. } => {
                format!("Scale {name} to {replicas} on the same data, which damages a database?")
            }
            Self::Scale { replicas, ends_autoscaling, .. } => {
                let caution = if *ends_autoscaling { ", without autoscaling until its next deploy" } else { "" };
                format!("Scale {name} to {replicas}{caution}?")
            }
            Self::RunNow => format!("Run {name} now?"),
            Self::Drain => format!("Move all replicas off {name}?"),
            Self::Undrain => format!("End the drain of {name}?"),
            Self::Move { node, has_copy } => {
                format!("Move {} to {node}{}?", last_part(name), if *has_copy { " (has a copy)" } else { "" })
            }
            Self::Restore { label, volumes, .. } => {
                let others = if *volumes > 1 { format!(" and {} more", volumes - 1) } else { String::new() };
                format!("Restore {}{others} to {label}?", last_part(name))
            }
        }
    }

    pub(super) fn send(self, client: &Client, name: String, timeout_ms: u64) -> Result<WrittenBody, Failure> {
        let timeout = Duration::from_millis(timeout_ms);
        let ack = Ack::Default;
        let services = vec![name.clone()];
        match self {
            Self::Rollout(order) => {
                client.send(OrderRollout, &RolloutBody { service: name, order, ack, timeout_ms }, timeout)
            }
            Self::Restart => Ok(client
                .send(RestartServices, &RestartBody { services, recreate: false, ack, timeout_ms }, timeout)?
                .written),
            Self::Stop => client.send(StopServices, &StopBody { services, grace_ms: None, ack, timeout_ms }, timeout),
            Self::Start => client.send(StartServices, &StartBody { services, ack, timeout_ms }, timeout),
            Self::Scale { replicas, .. } => {
                client.send(ScaleService, &ScaleBody { service: name, replicas, ack, timeout_ms }, timeout)
            }
            Self::RunNow => client.call(RunNow { service: name }, timeout),
            Self::Drain | Self::Undrain => {
                let order = if self == Self::Drain { OrderWord::Drain } else { OrderWord::Undrain };
                let body = OrderNodeBody {
                    node: name,
                    order,
                    deadline_ms: None,
                    set: vec![],
                    remove: vec![],
                    ack,
                    timeout_ms,
                };
                Ok(client.send(OrderNode, &body, timeout)?.written)
            }
            Self::Move { node, .. } => {
                client.send(StartMove, &MoveBody { volume: name, node: Some(node), replace: false }, timeout)
            }
            Self::Restore { point, .. } => Ok(client
                .send(StartRestore, &RestoreBody { volume: name, point, to: None }, timeout)?
                .unwrap_or_default()),
        }
    }

    pub(super) fn report(&self, name: &str, result: Result<WrittenBody, Failure>) -> Cell {
        let done = match self {
            Self::Rollout(RolloutWord::Pause) => "paused",
            Self::Rollout(RolloutWord::Resume) => "resumed",
            Self::Rollout(RolloutWord::Promote) => "canaries promoted",
            Self::Rollout(RolloutWord::Undo { .. }) => "rolling back",
            Self::Restart => "restarting",
            Self::Stop => "stopping",
            Self::Start | Self::RunNow => "starting",
            Self::Scale { .. } => "scaled",
            Self::Drain => "draining",
            Self::Undrain => "takes replicas again",
            Self::Move { .. } => "moving",
            Self::Restore { .. } => "restoring",
        };
        match result {
            Ok(written) => {
                let tone =
                    if written.missing() == 0 && written.warnings.is_empty() { Tone::Good } else { Tone::Warning };
                let parts = [vec![format!("{name}: {done}"), describe_durability(&written)], written.warnings];
                tone.cell(parts.concat().join("; "))
            }
            Err(failure) => Tone::Bad.cell(failure.message()),
        }
    }
}

/// A point of history in a few words: `14:30:00Z (2h ago), hourly, 27MiB`.
pub(super) fn describe_point(point: &PointRow, now_ms: u64) -> String {
    // The age tells the day.
    let time = clock(point.at_ms);
    let time = time.split(['T', '.']).nth(1).unwrap_or_default();
    let age = span(now_ms.saturating_sub(point.at_ms) / 1_000);
    let doubt = if point.suspect { "suspect, " } else { "" };
    let kind = match point.kind() {
        Some(PointCause::Saved) => "on request",
        Some(PointCause::BeforeDeletion) => "before a deletion",
        Some(PointCause::BeforeBoot) => "before a boot",
        Some(PointCause::BeforeDamage) => "before damage",
        Some(PointCause::SetAside) => "set aside",
        _ => &point.kind,
    };
    format!("{time}Z ({age} ago), {doubt}{kind}, {}", bytes(point.bytes))
}

/// The question has one line, and the selected row shows a folder's whole path.
fn last_part(volume: &str) -> &str {
    volume.rsplit('/').next().unwrap_or(volume)
}
