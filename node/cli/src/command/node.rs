//! `dunlin node` and `dunlin ca`: manage nodes and the certificate authority.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{Aftermath, AppointVoters, OrderWord, RemoveNode, RemoveNodeBody, RotateAuthority, Rotation};

use super::{CommandResult, node_edit, public_zone, write};
use crate::args::{Durability, Node};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::Table;

/// An agent replies to a write within this time, with the acknowledgements that it has by then.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for rotating the CA and revoking all tokens.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(client: &Client, args: &Node, data_dir: &Path) -> CommandResult {
    match args {
        Node::Drain(args) => node_edit::drain(client, args),
        Node::Undrain { node, options } => node_edit::send_simple(client, node, OrderWord::Undrain, options),
        Node::Cordon { node, options } => node_edit::send_simple(client, node, OrderWord::Cordon, options),
        Node::Uncordon { node, options } => node_edit::send_simple(client, node, OrderWord::Uncordon, options),
        Node::Label(args) => node_edit::edit_entries(client, OrderWord::Label, args),
        Node::Taint(args) => node_edit::edit_entries(client, OrderWord::Taint, args),
        Node::Rm { node, compromised, durability, json } => rm(client, node, *compromised, durability, *json),
        Node::NewVoters { lost_are_off, json } => new_voters(client, *lost_are_off, *json),
        Node::Separate(args) => super::install::separate(args, data_dir),
        Node::Resume { config } => super::install::resume(config.as_deref(), data_dir),
        Node::RemoveNetwork => {
            dunlin_agent::network::remove_network(data_dir).map_err(|error| Failure::failed(error.to_string()))?;
            Ok(ExitCode::SUCCESS)
        }
        Node::StopProcesses => {
            let stop = || dunlin_agent::stop_processes(data_dir).map_err(|error| Failure::failed(error.to_string()));
            super::install::as_owner_of(data_dir, stop)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn new_voters(client: &Client, lost_are_off: bool, json: bool) -> CommandResult {
    let written = client.call(AppointVoters { lost_are_off }, WRITE_TIMEOUT)?;
    write::report(&written, "this node is the first new voter, and others are added automatically", json)
}

fn rm(client: &Client, node: &str, compromised: bool, durability: &Durability, json: bool) -> CommandResult {
    let body = RemoveNodeBody {
        node: node.to_owned(),
        compromised,
        ack: write::ack(durability)?,
        timeout_ms: write::timeout_ms(durability),
    };
    let within = write::timeout(durability) + if compromised { TIMEOUT } else { Duration::ZERO };
    let records = public_zone::list_server_records(client);
    let removed = client.send(RemoveNode, &body, within)?;
    public_zone::advise_deletion(records, &removed.id);
    if json {
        render::json(&removed)?;
        return Ok(write::code(&removed.written));
    }
    let done =
        write::report(&removed.written, &format!("node {} ({}) removed permanently", removed.name, removed.id), false)?;
    if let Some(aftermath) = &removed.compromised {
        print_compromise(&removed.name, aftermath)?;
    }
    Ok(done)
}

/// `dunlin ca rotate`
pub(super) fn rotate(client: &Client, json: bool) -> CommandResult {
    let rotation = client.call(RotateAuthority, TIMEOUT)?;
    if json {
        render::json(&rotation)?;
        return Ok(rotation.written.as_ref().map_or(ExitCode::SUCCESS, write::code));
    }
    print_rotation(&rotation, &rotation.tokens_revoked)?;
    rotation.written.map_or(Ok(ExitCode::SUCCESS), |written| write::report(&written, "tokens revoked", false))
}

fn print_rotation(rotation: &Rotation, tokens: &[String]) -> Result<(), Failure> {
    let short = |fingerprint: &str| fingerprint.get(..16).unwrap_or(fingerprint).to_owned();
    let from = short(&rotation.from);
    let to = short(&rotation.to);
    render::print_line(&format!("CA {from} is replaced by {to}; `dunlin events` shows the progress"))?;
    match tokens {
        [] => render::print_line("no join tokens to revoke"),
        ids => render::print_line(&format!(
            "revoked join tokens: {}; create new ones with: dunlin token create",
            ids.join(", ")
        )),
    }
}

fn print_compromise(name: &str, aftermath: &Aftermath) -> Result<(), Failure> {
    print_rotation(&aftermath.authority, &aftermath.tokens_revoked)?;
    if aftermath.admitted.is_empty() {
        return render::print_line(&format!("{name} admitted no nodes"));
    }
    render::print_line(&format!("{name} admitted these nodes; remove any that are not yours with: dunlin node rm ID"))?;
    let mut table = Table::new(&["ID", "NAME", "STATE", "TOKEN", "ADMITTED"]);
    for node in &aftermath.admitted {
        let state = node.state.clone().unwrap_or_else(|| "removed".into());
        table.row(vec![node.id.clone(), node.name.clone(), state, node.token.clone(), render::age(node.at_ms)]);
    }
    table.print("")
}
