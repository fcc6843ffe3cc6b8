//! `dunlin init`: creates a cluster and prints the join command.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use dunlin_agent::identity::join_line::{advise_other_sites, format_seeds};
use dunlin_agent::identity::setup;
use dunlin_agent::{network, settings};
use serde::{Deserialize, Serialize};

use super::CommandResult;
use super::agent::setup_failure;
use crate::args::Init;
use crate::failure::Failure;
use crate::render;

/// The `--json` output. It contains the secret join token, which is shown only this once.
#[derive(Serialize, Deserialize)]
pub(crate) struct InitDocument {
    cluster: String,
    node: String,
    pub(crate) token: String,
    join: String,
}

pub(super) fn run(args: &Init, data_dir: &Path) -> CommandResult {
    let name = match &args.name {
        Some(text) => dunlin_host::parse_name(text)
            .map_err(|e| Failure::usage(format!("--name {text}: {e}"), "dunlin init --name oslo"))?,
        None => dunlin_host::name(),
    };
    let pool = args.network_pool.as_deref().map(|text| {
        let wrong =
            |why| Failure::usage(format!("--network-pool {text}: {why}"), "dunlin init --network-pool 10.200.0.0/16");
        network::parse_pool(text).map_err(wrong)
    });
    let pool = pool.transpose()?;
    let hours = Duration::from_secs(u64::from(args.token_hours) * 3_600);
    let created = setup::create(data_dir, name, args.advertise, hours).map_err(|e| setup_failure(&e))?;
    if let Some(pool) = pool {
        network::save_pool(data_dir, pool).map_err(|e| Failure::failed(format!("cannot save --network-pool: {e}")))?;
    }
    let seed = format_seeds(args.advertise.map_or_else(list_default_seeds, |advertised| vec![advertised]));
    let token = created.token.to_text();
    let join = format!("DUNLIN_TOKEN={} dunlin agent --join {seed}", token.as_str());
    if args.json {
        render::json(&InitDocument {
            cluster: created.cluster.to_string(),
            node: created.node.to_string(),
            token: token.to_string(),
            join,
        })?;
    } else {
        render::print_line(&format!("created cluster {}; this is its first node, {}", created.cluster, created.node))?;
        render::print_line(&format!("start it:\n  {}", agent_command(data_dir)))?;
        render::print_line(&format!("on each new host (valid for {} h, keep it secret):\n  {join}", args.token_hours))?;
        if let Some(advice) = advise_other_sites(&seed) {
            render::print_line(&advice)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The addresses of an agent that starts on this host without options.
fn list_default_seeds() -> Vec<SocketAddr> {
    let own = dunlin_host::default_address();
    let addresses = [own].into_iter().chain(dunlin_host::public_address_in_other_family(own));
    addresses.map(|ip| SocketAddr::new(ip, settings::PORT)).collect()
}

/// The command that starts the new node. It includes `--data-dir` unless the directory is the default.
fn agent_command(data_dir: &Path) -> String {
    if data_dir == super::default_data_dir() {
        return "dunlin agent".to_owned();
    }
    format!("dunlin agent --data-dir {}", data_dir.display())
}
