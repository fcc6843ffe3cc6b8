//! Makes the installed data directory a node: creates a cluster, joins one, or finds that it is a member already.
//!
//! The installer joins by itself instead of leaving that to the agent. So errors reach the terminal, and the token is
//! never written to disk.

use std::fmt;
use std::time::Duration;

use dunlin_agent::identity::join_line::{advise_other_sites, format_seeds};
use dunlin_agent::identity::lock::DataLock;
use dunlin_agent::identity::setup::{self, SetupError};
use dunlin_agent::settings::Settings;
use dunlin_gossip::id::ClusterId;
use dunlin_transport::{Credentials, JoinToken};

use super::config;
use super::layout::Layout;
use super::unprivileged::as_agent_user;
use crate::args::{Agent, Install};
use crate::command::agent::{settings, setup_failure};
use crate::failure::Failure;

/// The lifetime of a new cluster's first token.
pub(super) const TOKEN_HOURS: u64 = 24;

/// How the host came to be a node of its cluster.
pub(super) enum Membership {
    /// `join_command` contains a secret token.
    Created {
        cluster: ClusterId,
        join_command: String,
        /// Tells the user how to change the command for a host at another site.
        advice: Option<String>,
    },
    Joined(ClusterId),
    Existing(ClusterId),
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Created { cluster, .. } => write!(f, "created cluster {cluster}"),
            Self::Joined(cluster) => write!(f, "joined cluster {cluster}"),
            Self::Existing(cluster) => write!(f, "this host is a node of cluster {cluster} already"),
        }
    }
}

pub(super) fn create_or_join(layout: &Layout, args: &Install) -> Result<Membership, Failure> {
    let agent = Agent {
        config: Some(layout.config()).filter(|path| path.exists()),
        join: config::seeds(args),
        token: args.token.clone(),
        token_file: args.token_file.clone(),
        name: args.name.clone(),
        advertise: args.advertise,
        zone: args.zone.clone(),
        label: args.label.clone(),
        ..Agent::default()
    };
    let settings = settings(&agent, &layout.data_dir())?;
    as_agent_user(layout, || load_or_set_up(&settings))
}

fn load_or_set_up(settings: &Settings) -> Result<Membership, Failure> {
    dunlin_agent::identity::removed::refuse_removed(&settings.data_dir).map_err(|error| setup_failure(&error))?;
    let credentials = Credentials::load(&settings.data_dir).map_err(|error| setup_failure(&error.into()))?;
    match (credentials, &settings.token) {
        (Some(credentials), token) => check_token(credentials.cluster, token.as_deref()),
        (None, None) if settings.join.is_empty() => create(settings),
        (None, None) => Err(Failure::usage("joining needs --token", "run `dunlin token create` on any node")),
        (None, Some(_)) if settings.join.is_empty() => {
            Err(Failure::usage("a join token needs --join", "name any node of the cluster with --join HOST"))
        }
        (None, Some(_)) => join(settings),
    }
}

/// Rejects a token for another cluster than the one that this host belongs to.
fn check_token(cluster: ClusterId, token: Option<&str>) -> Result<Membership, Failure> {
    match token.map(JoinToken::parse).transpose().map_err(|error| setup_failure(&error.into()))? {
        Some(token) if token.cluster != cluster => {
            let message = format!("this host is a node of cluster {cluster}, but the token is for {}", token.cluster);
            Err(Failure::usage(message, "run `dunlin uninstall` first"))
        }
        Some(_) | None => Ok(Membership::Existing(cluster)),
    }
}

fn create(settings: &Settings) -> Result<Membership, Failure> {
    let name = settings.name.clone().unwrap_or_else(dunlin_host::name);
    let lifetime = Duration::from_secs(TOKEN_HOURS * 3_600);
    let created =
        setup::create(&settings.data_dir, name, settings.advertise, lifetime).map_err(|e| setup_failure(&e))?;
    let at = settings.reachable_at(settings.bind, None);
    let seed = format_seeds([at].into_iter().chain(settings.find_other_family(at)));
    // A binary that was copied here will be copied to the next host too, where it is not in `PATH` yet.
    let program = std::env::args().next().filter(|path| path.starts_with("./")).unwrap_or_else(|| "dunlin".into());
    let join_command = format!("sudo {program} install --join {seed} --token {}", created.token.to_text().as_str());
    Ok(Membership::Created { cluster: created.cluster, join_command, advice: advise_other_sites(&seed) })
}

fn join(settings: &Settings) -> Result<Membership, Failure> {
    let _lock = DataLock::take(&settings.data_dir).map_err(|error| setup_failure(&SetupError::from(error)))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start a runtime: {error}")))?;
    eprintln!("joining through {}", settings.join.join(", "));
    let joining = setup::load_or_join_with_progress(settings, |cause| eprintln!("still trying to join: {cause}"));
    let joined = runtime.block_on(joining).map_err(|error| setup_failure(&error))?;
    Ok(Membership::Joined(joined.credentials.cluster))
}
