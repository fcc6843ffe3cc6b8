//! `dunlin uninstall`: removes a node from its cluster and dunlin from the host, and lists the data that stays.

use std::io::{IsTerminal as _, stdin};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use dunlin_agent::identity::turned_away::is_turned_away;
use dunlin_agent::network::RemovalError;
use dunlin_agent::uninstall::{UninstallError, delete_state, has_peers, remove_workloads_and_network};
use dunlin_api::{ListNodes, NodeRow};
use dunlin_gossip::contract::MemberState;
use dunlin_transport::{Credentials, NodeKeys};

use super::kept_data::{self, ConfirmedVolumes};
use super::layout::{AGENT_UNIT, Layout, PROCESSES_UNIT};
use super::unprivileged::as_agent_user;
use super::{POLL_INTERVAL, START_TIMEOUT, files, is_agent_running, leave, system};
use crate::args::Uninstall;
use crate::client::Client;
use crate::command::{CommandResult, public_zone};
use crate::failure::{Failure, Kind};
use crate::render;

/// How often the lock must be free before the agent counts as stopped. A restart frees it for well under a second.
const FREE_LOCK_POLLS: u32 = 20;

pub(crate) fn run(args: &Uninstall, data_dir: &Path) -> CommandResult {
    let layout = Layout::new(args.root.as_deref(), data_dir)?;
    let data_dir = layout.data_dir();
    if !args.keep_state {
        files::reject_overriding_units(&layout)?;
    }
    if !args.yes {
        confirm(args)?;
    }
    let mut elsewhere = ConfirmedVolumes::default();
    if args.keep_state {
        if let Err(failure) = as_agent_user(&layout, || hand_over_armed_data(&data_dir, args)) {
            eprintln!("warning: data with failover stays here, and its services wait: {}", failure.message());
        }
    } else {
        elsewhere = as_agent_user(&layout, || leave_cluster(&data_dir, args))?;
    }
    let has_services = layout.is_this_host() && system::has_systemd();
    if has_services {
        system::stop_agent()?;
    }
    as_agent_user(&layout, || remove_workloads_and_network(&data_dir).map_err(|error| failure(&error)))?;
    if args.keep_state {
        if data_dir.exists() {
            render::print_line(&format!("kept {}, and all volumes and folders", data_dir.display()))?;
        }
    } else {
        as_agent_user(&layout, || kept_data::wipe_and_list(&data_dir, args.wipe.then_some(&elsewhere)))?;
        remove_state(&layout)?;
    }
    files::remove(&layout)?;
    if has_services {
        system::forget_units()?;
    }
    render::print_line(match (layout.is_packaged(), args.keep_state) {
        (true, true) => "the agent and its workloads are stopped",
        (true, false) => "the node is removed; remove the program with: apt purge dunlin",
        (false, _) => "dunlin is removed from this host",
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn failure(error: &UninstallError) -> Failure {
    Failure::new(Kind::Failed, error.to_string(), choose_remedy(error))
}

/// The action that lets a repeated uninstall continue. Some errors name theirs already.
const fn choose_remedy(error: &UninstallError) -> &'static str {
    match error {
        UninstallError::AgentRuns(_)
        | UninstallError::NoEngine
        | UninstallError::StillRunning(_)
        | UninstallError::Network(RemovalError::AgentRuns(_)) => "then repeat the command",
        // After a full disk, Docker keeps the endpoints of removed containers until it restarts.
        UninstallError::Network(RemovalError::Engine(_)) => {
            "make room if the disk is full, restart Docker or Podman, then repeat the command"
        }
        UninstallError::Network(RemovalError::Firewall(_) | RemovalError::Tunnel(_) | RemovalError::Proxy(_)) => {
            "run `dunlin node remove-network` as root, then repeat the command"
        }
        UninstallError::Setup(_)
        | UninstallError::Disk(_)
        | UninstallError::System { .. }
        | UninstallError::Network(RemovalError::Lock(_) | RemovalError::System(_)) => {
            "check the data directory's permissions and free space, then repeat the command"
        }
    }
}

fn confirm(args: &Uninstall) -> Result<(), Failure> {
    let effect = match args.keep_state {
        true => "stops all workloads on this host",
        false => "stops all workloads on this host, and deletes its node and its stored images",
    };
    if !stdin().is_terminal() {
        return Err(Failure::usage(format!("uninstalling {effect}"), "confirm it with --yes"));
    }
    let volumes = if args.wipe { "Volumes whose data has moved are deleted" } else { "Volumes stay" };
    crate::command::input::confirm(&format!("Uninstalling {effect}. {volumes}. Continue?"))
}

/// Moves the data with failover away. An agent that stops disarms it, so nothing would take over.
fn hand_over_armed_data(data_dir: &Path, args: &Uninstall) -> Result<(), Failure> {
    if !data_dir.exists() || !is_agent_running(data_dir)? {
        return Ok(());
    }
    let client = crate::client::local(data_dir);
    let me = read_nodes(&client, data_dir)?.into_iter().flatten().find(|node| node.me);
    me.map_or(Ok(()), |me| leave::hand_over_data(&client, &me, |row| row.armed, args))
}

/// Leaves the cluster. A failure ends the uninstall, unless `--force` is given: the node's keys are its only way back.
fn leave_cluster(data_dir: &Path, args: &Uninstall) -> Result<ConfirmedVolumes, Failure> {
    let (Ok(Some(keys)), Ok(Some(_))) = (NodeKeys::load(data_dir), Credentials::load(data_dir)) else {
        return Ok(ConfirmedVolumes::default());
    };
    if is_turned_away(data_dir) {
        render::print_line("this host is a copy that was turned away, so its original stays in the cluster")?;
        return Ok(ConfirmedVolumes::default());
    }
    let failure = match try_to_leave(data_dir, args) {
        Ok(elsewhere) => return Ok(elsewhere),
        Err(failure) => failure,
    };
    let what = format!("this node cannot leave its cluster: {}", failure.message());
    let removal = format!("dunlin node rm {}", keys.id());
    if !args.force {
        let remedy = format!("fix that and repeat the command; or add --force, and run `{removal}` on another node");
        return Err(Failure::new(Kind::Failed, format!("{what}; nothing is deleted"), remedy));
    }
    eprintln!("warning: {what}");
    eprintln!("  if other nodes still list it, run this on one of them: {removal}");
    Ok(ConfirmedVolumes::default())
}

/// Leaves the cluster, unless the node is alone or was removed.
fn try_to_leave(data_dir: &Path, args: &Uninstall) -> Result<ConfirmedVolumes, Failure> {
    let client = crate::client::local(data_dir);
    let nodes = read_nodes(&client, data_dir)?.unwrap_or_default();
    let Some(me) = nodes.iter().find(|node| node.me) else {
        // An agent that answers omits its own node only after the node's removal.
        if nodes.is_empty() && has_peers(data_dir).map_err(|error| failure(&error))? {
            return Err(Failure::failed("its agent is not running"));
        }
        return Ok(ConfirmedVolumes::default());
    };

    let records = public_zone::list_server_records(&client);
    let elsewhere = if nodes.iter().all(|node| node.me || node.state() == Some(MemberState::Left)) {
        render::print_line(&format!("{} is the last node, so its cluster ends", me.name))?;
        ConfirmedVolumes::default()
    } else {
        leave::leave(&client, data_dir, me, &nodes, args)?
    };
    public_zone::advise_deletion(records, &me.id);
    Ok(elsewhere)
}

/// Asks the agent for all nodes, and waits for one that is slow or restarts. Returns `None` if no agent runs.
fn read_nodes(client: &Client, data_dir: &Path) -> Result<Option<Vec<NodeRow>>, Failure> {
    let deadline = Instant::now() + START_TIMEOUT;
    // The polls need not be consecutive: systemd restarts the agent of a removed node again and again.
    let mut free_polls = 0;
    while free_polls < FREE_LOCK_POLLS {
        let error = match client.get(ListNodes) {
            Ok(nodes) => return Ok(Some(nodes)),
            Err(error) => error,
        };
        if !is_agent_running(data_dir)? {
            free_polls += 1;
        } else if Instant::now() > deadline {
            return Err(Failure::failed(format!("its agent does not answer: {}", error.message())));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(None)
}

/// Deletes the node's state, its configuration, the user and the group.
fn remove_state(layout: &Layout) -> Result<(), Failure> {
    let data_dir = layout.data_dir();
    for path in as_agent_user(layout, || delete_state(&data_dir).map_err(|error| failure(&error)))? {
        render::print_line(&format!("kept {}", path.display()))?;
    }
    // Only root can remove the directory itself.
    let _has_data = std::fs::remove_dir(&data_dir);
    if layout.is_this_host() {
        system::remove_user(&data_dir)?;
    }
    files::remove_file(&layout.config())?;
    for unit in [AGENT_UNIT, PROCESSES_UNIT] {
        let drop_ins = layout.admin_unit(&format!("{unit}.d"));
        if drop_ins.exists() {
            std::fs::remove_dir_all(&drop_ins).map_err(files::io_failure("remove", &drop_ins))?;
        }
    }
    if layout.is_this_host() { system::remove_group(&data_dir) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_for_a_network_that_the_engine_keeps_is_a_restart() {
        let error = UninstallError::Network(RemovalError::Engine("endpoint ep-1 not found".to_owned()));
        assert!(choose_remedy(&error).contains("restart Docker"));
    }
}
