//! Makes a copy that was [turned away](super::turned_away) a new node of the same cluster.
//!
//! The new node joins in a folder of its own, so a failed join changes nothing. Then the copy's node is removed as by
//! an uninstall, the new one takes its place, and the mark goes last. Each step can be repeated, and no agent starts
//! in between.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_atomic_file::ignore_missing;
use dunlin_core::contract::{Reply, Request};
use dunlin_drivers::removal::REPLICAS;
use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeName, Requester, Token};
use dunlin_host::clock;
use dunlin_peer::Query;
use dunlin_transport::{Credentials, JoinToken, Net};
use tokio::runtime::Runtime;

use super::duplicate_node::StoredMember;
use super::lock::DataLock;
use super::setup::{self, SetupError};
use super::turned_away::{
    FOLDER, StoredCluster, has_same_address, is_turned_away, read_other, remove_mark, write_other,
};
use crate::error::AgentError;
use crate::run::Agent;
use crate::settings::Settings;
use crate::uninstall::{self, UninstallError, system_error};

/// A copy asks its original for a join token. This grants nothing new: a node's keys can create tokens anyway.
pub(crate) static JOIN_TOKEN: Query<(), Option<String>> = Query::new("token-for-copy", 1_024, Duration::from_secs(15));
/// The lifetime of such a token. A guess that allows for clocks that differ.
const TOKEN_LIFETIME: Duration = Duration::from_secs(600);

/// Why a copy is still out. The command can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum DecisionError {
    /// The data directory has no mark.
    #[error("{} was not turned away, so there is nothing to decide; a copy is turned away when its agent starts", .0.display())]
    NotTurnedAway(PathBuf),
    /// Two agents cannot be one node.
    #[error("the other agent still runs at {0}; stop it first, or run `dunlin node separate` here")]
    OtherRuns(SocketAddr),
    /// A separation was interrupted after the join.
    #[error("this copy has joined as a new node already; finish that with `dunlin node separate`")]
    HalfSeparated,
    /// The copy has kept its original's static address.
    #[error("this host has the address of its original, {0}; give it one of its own first")]
    SameAddress(IpAddr),
    /// The original is off.
    #[error("the original gives no join token; pass one with --token, from `dunlin token create` on any node")]
    NoToken,
    /// The join failed, or the keys cannot be read.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// No port can be opened.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// A part of the copy's node cannot be removed.
    #[error(transparent)]
    Removal(#[from] UninstallError),
}

/// The data directory of the new node while the copy's node exists.
fn joining_folder(data: &Path) -> PathBuf {
    data.join(FOLDER).join("joining")
}

/// The folder that holds the new node once the copy's node is deleted.
fn ready_folder(data: &Path) -> PathBuf {
    data.join(FOLDER).join("ready")
}

/// Checks that a decision is due, and returns a runtime for it.
pub(super) fn prepare(data: &Path) -> Result<Runtime, DecisionError> {
    if !is_turned_away(data) {
        return Err(DecisionError::NotTurnedAway(data.to_owned()));
    }
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(system_error(data))?)
}

pub(super) fn has_joined(data: &Path) -> Result<bool, SetupError> {
    Ok(ready_folder(data).exists() || Credentials::load(&joining_folder(data))?.is_some())
}

/// Joins the cluster as a new node, unless that is done. `name` overrides the name in `settings`. Returns the options
/// in `settings` that still have the original's values, and which the new node must not use.
///
/// # Errors
/// [`DecisionError`]. The copy is unchanged then.
pub fn join(settings: &Settings, name: Option<NodeName>) -> Result<Vec<&'static str>, DecisionError> {
    let data = &settings.data_dir;
    let runtime = prepare(data)?;
    if ready_folder(data).exists() {
        return Ok(Vec::new());
    }
    let _lock = uninstall::lock(data)?;
    // The caller has dealt with the options before the state was deleted.
    let Some(cluster) = StoredCluster::read(data)? else {
        return if has_joined(data)? {
            Ok(Vec::new())
        } else {
            Err(SetupError::NoCluster { data: data.clone() }.into())
        };
    };
    runtime.block_on(async {
        let net = cluster.open_net(settings).await?;
        let joined = join_beside(settings, name, &cluster, &net).await;
        net.close().await;
        joined
    })
}

async fn join_beside(
    settings: &Settings,
    name: Option<NodeName>,
    cluster: &StoredCluster,
    net: &Net,
) -> Result<Vec<&'static str>, DecisionError> {
    let data = &settings.data_dir;
    let running = cluster.find_other(net).await;
    let original = running.or_else(|| read_other(data));
    write_other(data, original).map_err(system_error(data))?;
    let old_name = cluster.own.header.as_ref().map_or(&cluster.own.entry.name, |header| &header.name);
    let mut new = Settings { data_dir: joining_folder(data), ..settings.clone() };
    let inherited = drop_inherited(&mut new, old_name, name, original);
    if has_joined(data)? {
        return Ok(inherited);
    }

    if let Some(original) = original.filter(|original| has_same_address(&new, *original)) {
        return Err(DecisionError::SameAddress(original.ip()));
    }
    if new.token.is_none() {
        let running = running.ok_or(DecisionError::NoToken)?;
        net.update_peer(&PeerChange::Admitted { entry: cluster.own.entry.clone(), addresses: vec![running] });
        let token = JOIN_TOKEN.ask(net, cluster.own.entry.node, &()).await;
        new.token = Some(token.ok().flatten().ok_or(DecisionError::NoToken)?);
    }
    let peers = cluster.peers.iter().flat_map(StoredMember::addresses);
    new.join = running.iter().map(ToString::to_string).chain(new.join).chain(peers.map(ToString::to_string)).collect();

    let _lock = DataLock::take(&new.data_dir).map_err(SetupError::from)?;
    let id = setup::keys(&new.data_dir)?.id();
    new.name = new.name.or_else(|| Some(choose_name(dunlin_host::name(), old_name, id)));
    setup::load_or_join(&new).await?;
    Ok(inherited)
}

/// Unsets the options that name the original or its addresses, and returns their keys.
fn drop_inherited(
    settings: &mut Settings,
    old_name: &NodeName,
    new_name: Option<NodeName>,
    original: Option<SocketAddr>,
) -> Vec<&'static str> {
    let is_foreign = |ip: IpAddr| !dunlin_host::has_address(ip);
    let name = settings.name.take_if(|name| name == old_name || new_name.as_ref().is_some_and(|new| new != name));
    settings.name = new_name.or_else(|| settings.name.take());
    let advertise = settings.advertise.take_if(|at| Some(*at) == original && is_foreign(at.ip()));
    let second = settings.second_address.take_if(|ip| is_foreign(*ip));
    [name.map(|_| "name"), advertise.map(|_| "advertise"), second.map(|_| "second-address")]
        .into_iter()
        .flatten()
        .collect()
}

/// The host's name, with a part of the new id if the original has that name.
fn choose_name(host: NodeName, old_name: &NodeName, id: NodeId) -> NodeName {
    if host != *old_name {
        return host;
    }
    NodeName::new(&format!("{:.58}-{:.4}", host.as_str(), id.to_string())).unwrap_or(host)
}

/// Replaces the copy's node with the one that has [joined](join), and lets agents start. Returns the files and folders
/// with data that it has found and kept. Volumes and mounted folders stay too.
///
/// # Errors
/// [`DecisionError`]. Calling again continues.
pub fn replace_node(data: &Path) -> Result<Vec<PathBuf>, DecisionError> {
    let ready = ready_folder(data);
    let mut kept = Vec::new();
    if !ready.exists() {
        if !has_joined(data)? {
            return Err(SetupError::NoCluster { data: joining_folder(data) }.into());
        }
        // On a shared host, the containers with this node's id are the original's.
        if !read_other(data).is_some_and(|other| dunlin_host::has_address(other.ip())) {
            uninstall::remove_workloads_and_network(data)?;
        }
        set_replicas_aside(data).map_err(system_error(data))?;
        // The engine keeps the images that dunlin has pulled, and the new node evicts them.
        kept = uninstall::delete_state_except(data, &[FOLDER, "pulled"])?;
        File::open(data).and_then(|folder| folder.sync_all()).map_err(system_error(data))?;
        fs::rename(joining_folder(data), &ready).map_err(system_error(&ready))?;
    }
    for name in ["state.redb", "keys"] {
        ignore_missing(fs::rename(ready.join(name), data.join(name))).map_err(system_error(&ready))?;
    }
    remove_mark(data).map_err(system_error(data))?;
    Ok(kept)
}

/// Moves the directories of processes to where no agent looks. An agent deletes those of replicas that run elsewhere.
fn set_replicas_aside(data: &Path) -> io::Result<()> {
    let replicas = data.join("allocs").join(REPLICAS);
    let _has_data = fs::remove_dir(&replicas);
    ignore_missing(fs::rename(replicas, data.join(format!("replicas-of-copy-{}", clock::wall().0))))
}

impl Agent {
    /// Creates a token that admits one node.
    pub(crate) fn create_token_for_copy(&mut self) -> impl Future<Output = Option<String>> + use<> {
        let credentials = self.net.credentials();
        let issuer = self.me;
        let created = clock::wall();
        let expires = created.plus(TOKEN_LIFETIME);
        let token = JoinToken::generate(credentials.cluster, credentials.authority.fingerprint(), issuer, expires);
        let pending = token.ok().map(|token| {
            let label = "node separate".to_owned();
            let kept = Token {
                id: token.id,
                secret_hash: token.secret_hash(),
                issuer,
                label,
                created,
                expires,
                uses: Some(1),
            };
            (token, self.submit(Requester::default(), Request::CreateToken(kept)))
        });
        async move {
            let (token, reply) = pending?;
            matches!(reply.await, Ok(Reply::Written(_))).then(|| token.to_text().to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use dunlin_transport::NodeKeys;

    use super::*;
    use crate::identity::turned_away::{resume, write_mark};

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    /// A copy with a file of its user, and a node that has joined beside it.
    fn joined_copy(data: &Path) -> NodeId {
        setup::create(data, name("old"), None, TOKEN_LIFETIME).unwrap();
        fs::write(data.join("rows"), "kept").unwrap();
        // The original is on this host, so no engine is contacted.
        write_mark(data, Some(SocketAddr::from(([127, 0, 0, 1], 7400)))).unwrap();
        setup::create(&joining_folder(data), name("new"), None, TOKEN_LIFETIME).unwrap().node
    }

    #[test]
    fn interrupted_separation_is_finished_by_repeating_it_and_cannot_be_resumed() {
        let steps: [fn(&Path); 5] = [
            |data| fs::remove_dir_all(data.join("keys")).unwrap(),
            |data| fs::remove_file(data.join("state.redb")).unwrap(),
            |data| fs::rename(joining_folder(data), ready_folder(data)).unwrap(),
            |data| fs::rename(ready_folder(data).join("state.redb"), data.join("state.redb")).unwrap(),
            |data| fs::rename(ready_folder(data).join("keys"), data.join("keys")).unwrap(),
        ];
        for done in 1..=steps.len() {
            let folder = tempfile::tempdir().unwrap();
            let data = folder.path();
            let new = joined_copy(data);
            for step in &steps[..done] {
                step(data);
            }
            let settings = Settings::of_test(data);
            assert_matches!(resume(&settings), Err(DecisionError::HalfSeparated), "{done}");

            join(&settings, None).unwrap();
            replace_node(data).unwrap();
            assert_eq!(NodeKeys::load(data).unwrap().unwrap().id(), new, "{done}");
            assert!(StoredCluster::read(data).unwrap().is_some(), "{done}: the state is the new node's");
            assert!(data.join("rows").exists() && !data.join(FOLDER).exists(), "{done}");
        }
    }

    #[test]
    fn separation_keeps_the_data_of_processes_where_no_agent_deletes_it() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        joined_copy(data);
        let replicas = data.join("allocs").join(REPLICAS);
        fs::create_dir_all(replicas.join("db.1")).unwrap();
        fs::write(replicas.join("db.1/rows"), "kept").unwrap();

        let kept = replace_node(data).unwrap();
        assert!(!replicas.exists());
        assert!(kept.iter().any(|path| path.join("db.1/rows").exists()), "{kept:?}");
    }

    #[test]
    fn node_that_was_not_turned_away_is_not_separated() {
        let data = tempfile::tempdir().unwrap();
        setup::create(data.path(), name("old"), None, TOKEN_LIFETIME).unwrap();
        assert_matches!(join(&Settings::of_test(data.path()), None), Err(DecisionError::NotTurnedAway(_)));
        assert!(replace_node(data.path()).is_err() && data.path().join("keys").exists());
    }

    #[test]
    fn only_the_options_of_the_original_are_dropped() {
        let original = SocketAddr::from(([192, 0, 2, 1], 7400));
        let dropped = |own_name, advertise| {
            let mut settings = Settings {
                name: Some(name(own_name)),
                advertise: Some(advertise),
                ..Settings::of_test(Path::new("none"))
            };
            drop_inherited(&mut settings, &name("old"), None, Some(original))
        };
        assert_eq!(dropped("old", original), ["name", "advertise"]);
        assert_eq!(dropped("other", SocketAddr::from(([192, 0, 2, 2], 7400))), [""; 0]);
    }

    #[test]
    fn host_name_of_the_original_gets_a_suffix() {
        assert_eq!(choose_name(name("oslo"), &name("oslo"), NodeId([0xab; 16])), name("oslo-abab"));
        assert_eq!(choose_name(name("bergen"), &name("oslo"), NodeId([0xab; 16])), name("bergen"));
    }
}
