//! `dunlin volume move --back`: returns the data that other nodes took over from a node.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dunlin_api::{ListNodes, ListServices, ListVolumes, ServiceRow, VolumeRow};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::ServiceKind;

use super::CommandResult;
use super::volume_move::{POLL_INTERVAL, find_home, follow, start};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::cell;
use crate::render::{self, progress};

/// After this time, a replica has the problem `slow-start`.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn run(client: &Client, node: &str, replace: bool) -> CommandResult {
    let mut nodes = client.get(ListNodes)?.into_iter();
    let Some(node) = nodes.find(|row| (row.name == node || row.id == node) && row.state() == Some(MemberState::Alive))
    else {
        return Err(Failure::new(Kind::Failed, cell(&format!("no node {node} is alive")), "see `dunlin nodes`"));
    };

    let rows = client.get(ListVolumes)?;
    let applications = group_by_stack(&rows, &node.id);
    if applications.is_empty() {
        render::print_line(&cell(&format!("no data has to move back to {}", node.name)))?;
    }
    for (stack, volumes) in applications {
        for volume in &volumes {
            move_back(client, volume, &node.id, replace)?;
        }
        progress::with_progress(|| format!("waiting for {stack}"), || wait_until_ready(client, stack))?;
        render::print_line(&cell(&format!("{stack} is ready, with {} on {}", volumes.join(", "), node.name)))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The volumes that were taken from a node, under each stack that mounts them.
fn group_by_stack<'a>(rows: &'a [VolumeRow], node_id: &str) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut stacks: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.taken_from.as_deref() == Some(node_id)) {
        for (stack, _) in row.mounted_by.iter().filter_map(|service| service.split_once('/')) {
            stacks.entry(stack).or_default().push(&row.volume);
        }
    }
    stacks.values_mut().for_each(Vec::dedup);
    stacks
}

fn move_back(client: &Client, volume: &str, node_id: &str, replace: bool) -> Result<(), Failure> {
    // An earlier move has taken along all data that is tied to its volume.
    if find_home(client, volume)?.is_none_or(|row| row.taken_from.as_deref() != Some(node_id)) {
        return Ok(());
    }
    let written = start(client, volume, Some(node_id.to_owned()), replace)?;
    let client = client.at_least(Some(written.hlc));
    follow(&client, volume)?;
    if find_home(&client, volume)?.is_none_or(|row| row.node_id != node_id) {
        return Err(Failure::failed(cell(&format!("the move of {volume} was cancelled"))));
    }
    Ok(())
}

fn wait_until_ready(client: &Client, stack: &str) -> Result<(), Failure> {
    let began = Instant::now();
    while let Some(row) = client.get(ListServices)?.into_iter().find(|row| is_awaited(row, stack)) {
        if began.elapsed() > READY_TIMEOUT {
            let problem = cell(&format!("{} is not ready after its move", row.service));
            let remedy = "see `dunlin problems`; repeat the command to move the other applications";
            return Err(Failure::new(Kind::TimedOut, problem, remedy));
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// True for a service of this stack that lacks ready replicas. Jobs never become ready.
fn is_awaited(row: &ServiceRow, stack: &str) -> bool {
    row.service.split('/').next() == Some(stack)
        && matches!(row.kind(), Some(ServiceKind::Service | ServiceKind::Global))
        && row.ready < row.replicas_wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounted_data_of_the_named_node_moves_back() {
        let row = |volume: &str, from: &str, users: &[&str]| VolumeRow {
            volume: volume.to_owned(),
            taken_from: Some(from.to_owned()),
            mounted_by: users.iter().map(ToString::to_string).collect(),
            ..VolumeRow::default()
        };
        let rows = [row("a", "1", &["shop/db", "shop/web"]), row("b", "2", &["blog/db"]), row("c", "1", &[])];
        assert_eq!(group_by_stack(&rows, "1"), BTreeMap::from([("shop", vec!["a"])]));
    }
}
