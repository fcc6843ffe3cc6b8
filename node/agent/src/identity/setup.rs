//! Makes a data directory a member of a cluster, by `dunlin init` or by joining with a token.
//!
//! Both write the credentials file last. After a crash before that, the directory belongs to no cluster and can be used
//! again. Joining never creates a cluster, and an empty directory without `--join` is refused. Two clusters that were
//! created by accident could never be merged.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_atomic_file::ignore_missing;
use dunlin_gossip::engine::copy_marker;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, ClusterId, NodeId};
use dunlin_gossip::model::{NodeName, Protection, Requester, RosterEntry, Token};
use dunlin_gossip::wire::{Context, Record, RecordId, Stamp, codec};
use dunlin_host::clock;
use dunlin_transport::{Credentials, JoinError, JoinToken, KeyError, NodeKeys, TokenError};
use tokio::time::{Instant, timeout};

use crate::disk::{self, DiskError};
use crate::identity::join_line::explain_private_seeds;
use crate::identity::join_retry::JoinRetry;
use crate::identity::lock::{DataLock, LockError};
use crate::identity::removed::refuse_removed;
use crate::network::forget_key;
use crate::settings::Settings;

/// Timeout for resolving the seeds' names, if the node has a previous address to fall back on.
const RESOLVE: Duration = Duration::from_secs(1);

/// Why a data directory is not a member of a cluster and cannot become one. Retrying is safe.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The data directory cannot be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// Keys or certificates cannot be read or written.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The state file cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The join token is invalid.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The join failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// `init` was run on a directory that is already a member.
    #[error("{} already holds a node of cluster {cluster}; start it with `dunlin agent`, or make the new cluster elsewhere with --data-dir", .data.display())]
    AlreadyMember {
        /// The data directory.
        data: PathBuf,
        /// Its cluster.
        cluster: ClusterId,
    },
    /// The directory's node was removed.
    #[error("the node in {} was removed from the cluster; to use this host again, run `dunlin uninstall` first, or join with an empty --data-dir", .data.display())]
    Removed {
        /// The data directory.
        data: PathBuf,
    },
    /// The mark of a removed node cannot be read.
    #[error("cannot read {}: {source}", .path.display())]
    Mark {
        /// The mark's file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The directory is empty and no seed was given.
    #[error("{} belongs to no cluster yet; make a new one with `dunlin init`, or join one with `dunlin agent --join HOST:PORT --token-file F`", .data.display())]
    NoCluster {
        /// The data directory.
        data: PathBuf,
    },
    /// A seed was given, but no token.
    #[error("joining needs a token{}: make one with `dunlin token create` on any member, and give it by --token-file F or in DUNLIN_TOKEN", missing_note(.file.as_deref()))]
    NoToken {
        /// The configured token file.
        file: Option<PathBuf>,
    },
    /// The node is a member, but its state file is missing or empty.
    #[error("{} is missing or empty, so this node has lost its state of cluster {cluster}; join again with --join HOST:PORT and a token (`dunlin token create` on any other member), or restore the file: the only node of a cluster needs its backup", .state.display())]
    StateMissing {
        /// The state file.
        state: PathBuf,
        /// The cluster.
        cluster: ClusterId,
    },
    /// The token is for another cluster.
    #[error("{} holds a node of cluster {mine}, and the join token is for cluster {theirs}; leave the token out to start this node, or join with an empty --data-dir", .data.display())]
    OtherCluster {
        /// The data directory.
        data: PathBuf,
        /// The cluster of the data directory.
        mine: ClusterId,
        /// The cluster of the token.
        theirs: ClusterId,
    },
    /// The credentials exist, but the node's keys do not.
    #[error("{} has the cluster's credentials but not the node's keys; restore the folder `keys` from a backup, or join again with an empty --data-dir", .data.display())]
    KeysMissing {
        /// The data directory.
        data: PathBuf,
    },
    /// A leftover file cannot be removed.
    #[error("cannot remove {}, left by an interrupted start: {source}; remove it by hand", .path.display())]
    Leftover {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

fn missing_note(token_file: Option<&Path>) -> String {
    token_file.map_or_else(String::new, |file| format!(", and {} does not exist", file.display()))
}

/// This node's identity.
#[derive(Clone, Debug)]
pub struct Membership {
    /// Its keys.
    pub keys: NodeKeys,
    /// Its cluster's credentials.
    pub credentials: Credentials,
}

/// The result of `dunlin init`.
#[derive(Debug)]
pub struct Created {
    /// The new cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// A token for the next node; a secret.
    pub token: JoinToken,
}

/// Creates a cluster with this node as its first member, and a first join token.
///
/// # Errors
/// [`SetupError`], most often because the directory is already a member.
pub fn create(
    data: &Path,
    name: NodeName,
    advertise: Option<SocketAddr>,
    token_for: Duration,
) -> Result<Created, SetupError> {
    let _lock = DataLock::take(data)?;
    refuse_removed(data)?;
    if let Some(credentials) = Credentials::load(data)? {
        return Err(SetupError::AlreadyMember { data: data.to_owned(), cluster: credentials.cluster });
    }
    clear_leftovers(data)?;
    let keys = keys(data)?;
    let credentials = Credentials::create_cluster(&keys)?;
    let wall = clock::wall();
    let token =
        JoinToken::generate(credentials.cluster, credentials.authority.fingerprint(), keys.id(), wall.plus(token_for))?;
    let entry = RosterEntry {
        node: keys.id(),
        name,
        certificate: credentials.certificate.to_vec(),
        seal_key: keys.seal_key(),
        addresses: advertise.into_iter().collect(),
        admitted_by: None,
        token: None,
        at: wall,
    };
    disk::create(data, credentials.cluster, wall, |generation| {
        let author = Actor { node: keys.id(), generation };
        let first = Hlc::from_wall(wall);
        let second = Hlc(Hlc::from_wall(wall).0 + 1);
        let kept = Token {
            id: token.id,
            secret_hash: token.secret_hash(),
            issuer: keys.id(),
            label: "init".into(),
            created: wall,
            expires: token.expires,
            uses: None,
        };
        let write = |id: RecordId, hlc: Hlc, value: Vec<u8>| {
            let context = Context { author, asker: Requester::new("init"), seen: vec![(author, hlc.0)], below: 0 };
            Record::write(id, context.into(), hlc, Some(&value))
        };
        vec![
            Record::write(RecordId::roster(entry.node), Stamp::Fact { author }, first, Some(&codec::encode(&entry))),
            write(RecordId::token(token.id), second, codec::encode(&kept)),
            write(RecordId::protection(""), Hlc(second.0 + 1), codec::encode(&Protection::OF_NEW_CLUSTER)),
        ]
    })?;
    credentials.save(data)?;
    Ok(Created { cluster: credentials.cluster, node: keys.id(), token })
}

/// Loads the membership from the data directory, or joins the cluster, reusing existing keys. The caller holds the
/// directory's lock.
///
/// # Errors
/// [`SetupError`] with the remedy.
pub async fn load_or_join(settings: &Settings) -> Result<Membership, SetupError> {
    load_or_join_with_progress(settings, log_wait).await
}

fn log_wait(cause: &str) {
    tracing::warn!(cause, "not joined yet; the agent keeps trying");
}

/// Runs [`load_or_join`] for a caller without a log. While the join is retried, `report` gets the cause now and then.
///
/// # Errors
/// [`SetupError`] with the remedy.
pub async fn load_or_join_with_progress(settings: &Settings, report: fn(&str)) -> Result<Membership, SetupError> {
    let data = &settings.data_dir;
    refuse_removed(data)?;
    let token = settings.token.as_deref().map(JoinToken::parse).transpose()?;
    if let Some(credentials) = Credentials::load(data)? {
        if let Some(token) = token.as_ref().filter(|t| t.cluster != credentials.cluster && !settings.join.is_empty()) {
            let mine = credentials.cluster;
            let theirs = token.cluster;
            return Err(SetupError::OtherCluster { data: data.clone(), mine, theirs });
        }
        let keys = NodeKeys::load(data)?.ok_or_else(|| SetupError::KeysMissing { data: data.clone() })?;
        let cluster = credentials.cluster;
        if !disk::is_empty(data, cluster)? {
            return Ok(Membership { keys, credentials });
        }
        // With keys and no state, the node would assume that it is the whole cluster and stop its workloads.
        if settings.join.is_empty() || token.is_none() {
            return Err(SetupError::StateMissing { state: disk::file(data), cluster });
        }
    } else if settings.join.is_empty() {
        return Err(SetupError::NoCluster { data: data.clone() });
    }
    let token = token.ok_or_else(|| SetupError::NoToken { file: settings.token_file.clone() })?;
    clear_leftovers(data)?;
    let keys = keys(data)?;
    let joined = join_with_retry(settings, &token, &keys, report).await?;
    let mut records = Vec::new();
    for bytes in &joined.roster_records {
        match Record::read(bytes) {
            Ok(record) => records.push(record),
            Err(why) => tracing::warn!(%why, "skipped an unreadable roster record"),
        }
    }
    records.push(copy_marker(keys.id()));
    disk::seed(data, joined.credentials.cluster, &records)?;
    joined.credentials.save(data)?;
    tracing::info!(cluster = %joined.credentials.cluster, node = %keys.id(), "joined");
    Ok(Membership { keys, credentials: joined.credentials })
}

async fn join_with_retry(
    settings: &Settings,
    token: &JoinToken,
    keys: &NodeKeys,
    report: fn(&str),
) -> Result<dunlin_transport::Joined, SetupError> {
    let began = Instant::now();
    let mut retry = JoinRetry::new(keys.id());
    loop {
        let address = reached_at(settings, settings.bind, resolve(&settings.join)).await;
        let name = settings.name.clone().unwrap_or_else(dunlin_host::name);
        let error = match dunlin_transport::join(&settings.join, token, keys, name.as_str(), &[address]).await {
            Ok(joined) => return Ok(joined),
            Err(error) => explain_private_seeds(error),
        };

        let cause = error.to_string();
        let pause = retry.on_failure(error, began.elapsed())?;
        if retry.should_report(began.elapsed()) {
            report(&cause);
        }
        tokio::time::sleep(pause).await;
    }
}

/// Returns the address at which other nodes reach this one. Resolves a seed only if the settings do not fix the
/// address. That has no timeout, because without the seed the chosen address may be unreachable.
pub(crate) async fn reached_at(
    settings: &Settings,
    bound: SocketAddr,
    seed: impl Future<Output = Option<SocketAddr>>,
) -> SocketAddr {
    let is_fixed = settings.advertise.is_some() || !bound.ip().is_unspecified();
    let seed = if is_fixed { None } else { seed.await };
    settings.reachable_at(bound, seed)
}

/// Like [`reached_at`], for a node that has a previous address (`before`) from an earlier boot or from `init`. If the
/// seeds do not resolve quickly, the node keeps that address as long as its host has it.
pub(crate) async fn still_reached_at(
    settings: &Settings,
    bound: SocketAddr,
    seed: impl Future<Output = Option<SocketAddr>>,
    before: Option<IpAddr>,
) -> SocketAddr {
    let seed = async {
        let found = timeout(RESOLVE, seed).await.ok().flatten();
        // A node without seeds does not keep a loopback address, so that other nodes can reach it later.
        let may_stay = |ip: &IpAddr| !settings.join.is_empty() || !ip.is_loopback();
        let before = before.filter(|ip| may_stay(ip) && dunlin_host::addresses().contains(ip));
        // The route to an address of this host has that address as its source.
        found.or_else(|| before.map(|ip| SocketAddr::new(ip, bound.port())))
    };
    reached_at(settings, bound, seed).await
}

/// The first address of the first seed that resolves.
pub(crate) async fn resolve(seeds: &[String]) -> Option<SocketAddr> {
    for seed in seeds {
        if let Ok(mut found) = tokio::net::lookup_host(seed).await
            && let Some(address) = found.next()
        {
            return Some(address);
        }
    }
    None
}

pub(super) fn keys(data: &Path) -> Result<NodeKeys, SetupError> {
    if let Some(keys) = NodeKeys::load(data)? {
        return Ok(keys);
    }
    forget_key(data).map_err(|source| SetupError::Leftover { path: data.join("keys"), source })?;
    let keys = NodeKeys::generate()?;
    keys.save(data)?;
    Ok(keys)
}

/// Deletes the state file of an interrupted init or join: one that is empty or has no credentials beside it.
fn clear_leftovers(data: &Path) -> Result<(), SetupError> {
    let path = disk::file(data);
    ignore_missing(fs::remove_file(&path)).map_err(|source| SetupError::Leftover { path, source })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::disk::Disk;

    fn settings(data: &Path, join: &[&str], token: Option<String>) -> Settings {
        Settings { join: join.iter().map(ToString::to_string).collect(), token, ..Settings::of_test(data) }
    }

    fn init(data: &Path) -> Result<Created, SetupError> {
        create(data, NodeName::new("first").unwrap(), None, Duration::from_secs(60))
    }

    #[test]
    fn init_makes_a_cluster_once() {
        let dir = tempfile::tempdir().unwrap();
        let made = init(dir.path()).unwrap();
        let error = init(dir.path()).unwrap_err().to_string();
        assert!(error.contains(&made.cluster.to_string()) && error.contains("dunlin agent"), "{error}");
        let (_disk, loaded) = Disk::open(dir.path(), made.cluster, clock::wall(), 0).unwrap();
        assert_eq!(loaded.records.len(), 3, "the roster's entry, the token and the protection");
        assert!(loaded.records.iter().any(|r| *r.id() == RecordId::roster(made.node)));
    }

    #[test]
    fn an_interrupted_init_can_be_done_again() {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path()).unwrap();
        fs::remove_file(dir.path().join("keys/cluster")).unwrap();
        init(dir.path()).unwrap();
    }

    #[tokio::test]
    async fn empty_directory_needs_a_seed_and_a_valid_token() {
        let dir = tempfile::tempdir().unwrap();
        let error = load_or_join(&settings(dir.path(), &[], None)).await.unwrap_err().to_string();
        assert!(error.contains("dunlin init") && error.contains("--join"), "{error}");
        let error = load_or_join(&settings(dir.path(), &["127.0.0.1:1"], None)).await.unwrap_err().to_string();
        assert!(error.contains("needs a token: make one with `dunlin token create`"), "{error}");
        let gone = Some("/none/token".into());
        let gone = Settings { token_file: gone, ..settings(dir.path(), &["127.0.0.1:1"], None) };
        let error = load_or_join(&gone).await.unwrap_err().to_string();
        assert!(error.contains("needs a token, and /none/token does not exist: "), "{error}");
        let bad = Some("dunlin1.nonsense".to_owned());
        assert_matches!(load_or_join(&settings(dir.path(), &["127.0.0.1:1"], bad)).await, Err(SetupError::Token(_)));
        assert!(!dir.path().join("keys").exists(), "a refused start leaves nothing behind");
    }

    #[tokio::test]
    async fn member_without_state_refuses_to_start() {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path()).unwrap();
        let settings = settings(dir.path(), &["127.0.0.1:1"], None);
        let state = disk::file(dir.path());
        assert!(load_or_join(&settings).await.is_ok());
        let is_refused = async || matches!(load_or_join(&settings).await, Err(SetupError::StateMissing { .. }));
        fs::write(&state, "").unwrap();
        assert!(is_refused().await, "the file is empty");
        assert!(is_refused().await, "the file has tables but no records");
        fs::remove_file(&state).unwrap();
        assert!(is_refused().await && !state.exists());
    }

    #[tokio::test]
    async fn seeds_are_not_resolved_if_the_address_is_configured() {
        let resolve_seed = || async { unreachable!("the seed must not be resolved") };
        let mut settings = settings(Path::new("none"), &["seed.example:7400"], None);
        let bound = "192.0.2.1:7400".parse().unwrap();
        assert_eq!(reached_at(&settings, bound, resolve_seed()).await, bound);
        settings.advertise = Some(bound);
        assert_eq!(reached_at(&settings, "0.0.0.0:7400".parse().unwrap(), resolve_seed()).await, bound);
    }

    #[tokio::test]
    async fn node_keeps_its_address_if_seeds_do_not_resolve() {
        let bound: SocketAddr = "0.0.0.0:7400".parse().unwrap();
        let before: IpAddr = [127, 0, 0, 1].into();
        let default = SocketAddr::new(dunlin_host::default_address(), 7400);
        let at = async |join: &[&str], before| {
            let settings = settings(Path::new("none"), join, None);
            still_reached_at(&settings, bound, async { None }, before).await
        };
        assert_eq!(at(&["seed.example:7400"], Some(before)).await, SocketAddr::new(before, 7400));
        // This address is reserved for documentation (RFC 5737), so no interface has it.
        assert_eq!(at(&["seed.example:7400"], Some([192, 0, 2, 1].into())).await, default);
        assert_eq!(at(&["seed.example:7400"], None).await, default);
        assert_eq!(at(&[], Some(before)).await, default, "a node without seeds leaves loopback");
        for before in dunlin_host::addresses().into_iter().filter(|ip| ip.is_ipv4() && !ip.is_loopback()) {
            assert_eq!(at(&[], Some(before)).await, SocketAddr::new(before, 7400), "as `init --advertise` said");
        }
    }

    #[tokio::test]
    async fn a_token_of_another_cluster_is_refused_on_a_member() {
        let mine = tempfile::tempdir().unwrap();
        let theirs = tempfile::tempdir().unwrap();
        init(mine.path()).unwrap();
        let other = init(theirs.path()).unwrap();
        let text = other.token.to_text().to_string();
        let error = load_or_join(&settings(mine.path(), &["127.0.0.1:1"], Some(text))).await.unwrap_err();
        assert_matches!(error, SetupError::OtherCluster { .. }, "{error}");
        assert!(load_or_join(&settings(mine.path(), &[], None)).await.is_ok());
    }
}
