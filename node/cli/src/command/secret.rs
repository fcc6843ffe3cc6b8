//! `dunlin secret`: the values of external secrets and configs, in the cluster and on this machine. No command here
//! prints a value.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{
    BinarySecretBody, ExternalKind, FileBytes, ListSecrets, RemoveSecret, SecretKey, StoreBinarySecret, WrittenBody,
};
use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_compose::{Project, external_folder, is_utf16};
use dunlin_core::secrets::is_external_name;
use dunlin_gossip::limits::MAX_RECORD;
use serde::Serialize;

use super::{CommandResult, write};
use crate::args::{Secret, SecretPlace};
use crate::client::Client;
use crate::failure::{Cause, Failure};
use crate::render;
use crate::render::table::Table;

/// The timeout of a write. The agent gives up after 10 seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// One value, without its content.
#[derive(Default, Serialize)]
struct Row {
    #[serde(flatten)]
    key: SecretKey,
    /// The file on this machine.
    path: Option<PathBuf>,
    /// When the cluster's value was stored.
    cluster_since_ms: Option<u64>,
    /// False if the node that answers cannot decrypt the cluster's value.
    cluster_usable: Option<bool>,
    /// The only stacks that may use the cluster's value.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cluster_stacks: Vec<String>,
}

/// The cluster as one of the two places of a value.
struct Cluster<'a> {
    client: Result<&'a Client, &'a Failure>,
    place: SecretPlace,
    /// True if the command line names the cluster. Otherwise a command also succeeds if there is none.
    is_required: bool,
}

impl Cluster<'_> {
    /// Runs a request, unless the command acts only on this machine. None if this machine has no agent.
    fn ask<T>(&self, request: impl FnOnce(&Client) -> Result<T, Failure>) -> Result<Option<T>, Failure> {
        if self.place.local {
            return Ok(None);
        }
        match self.client.map_err(Failure::clone).and_then(request) {
            Ok(answer) => Ok(Some(answer)),
            Err(failure) if !self.is_required && failure.cause == Cause::NoAgent => {
                warn_of_missing_cluster(&failure);
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }
}

fn warn_of_missing_cluster(failure: &Failure) {
    eprintln!("warning: this acts only on this machine, not on the cluster: {}", failure.message());
}

/// `client` is an error if no cluster is reachable. `has_remote_option` is true with `--host` or `--context`.
pub(super) fn run(client: Result<&Client, &Failure>, args: &Secret, has_remote_option: bool) -> CommandResult {
    let place = args.place();
    let cluster = Cluster { client, place, is_required: place.cluster || has_remote_option };
    match args {
        Secret::Create { name, file, config, replace, stacks, .. } => {
            create(&cluster, &key_of(name, *config)?, &read_value(file)?, *replace, stacks)
        }
        Secret::Ls { json, .. } => list(&cluster, *json),
        Secret::Rm { name, config, .. } if place.cluster => {
            remove_from_cluster(client.map_err(Failure::clone)?, &key_of(name, *config)?)
        }
        Secret::Rm { name, config, .. } => remove_from_machine(&cluster, &key_of(name, *config)?),
    }
}

fn create(cluster: &Cluster<'_>, key: &SecretKey, value: &[u8], replace: bool, stacks: &[String]) -> CommandResult {
    if is_utf16(value) {
        eprintln!("warning: the value is UTF-16, and containers get it unchanged; most programs need UTF-8");
    }
    let written = match cluster.ask(|client| send_value(client, key.clone(), value, replace, stacks.to_vec())) {
        Ok(written) => written,
        Err(failure) if cluster.place.cluster => return Err(failure),
        // The value on this machine takes precedence in a deploy, so the command still has its effect.
        Err(failure) if failure.cause == Cause::SecretExists => {
            eprintln!("warning: the cluster keeps its other value of the {key}; add --replace to overwrite it");
            None
        }
        Err(failure) => {
            eprintln!("{key} is not stored on this machine; --local does that without the cluster");
            return Err(failure);
        }
    };
    if let Some(written) = &written {
        written.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        eprintln!("{key} stored in the cluster; {}", write::describe_durability(written));
    }
    let path = path_of(key);
    if !cluster.place.cluster {
        store(&path, value).map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
        eprintln!("{key} stored in {}; the next deploy from here uses it", path.display());
    } else if fs::read(&path).is_ok_and(|local| local != value) {
        eprintln!("warning: deploys from this machine use the other value in {}; remove that file", path.display());
    }
    Ok(written.as_ref().map_or(ExitCode::SUCCESS, write::code))
}

/// Stores a value in the cluster.
fn send_value(
    client: &Client,
    key: SecretKey,
    value: &[u8],
    replace: bool,
    stacks: Vec<String>,
) -> Result<WrittenBody, Failure> {
    let value = FileBytes(value.to_vec());
    client.send(StoreBinarySecret, &BinarySecretBody { key, value, replace, stacks }, TIMEOUT)
}

fn remove_from_cluster(client: &Client, key: &SecretKey) -> CommandResult {
    let request = RemoveSecret { id: key.name.clone(), config: key.kind == ExternalKind::Config };
    let written = client.call(request, TIMEOUT)?;
    written.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    eprintln!("{key} removed from the cluster; deployed services keep their copy");
    if path_of(key).exists() {
        eprintln!("note: this machine still has it, and its next deploy stores it in the cluster again");
    }
    Ok(write::code(&written))
}

/// Removes this machine's value. Other machines may depend on the cluster's, and no command can read it back.
fn remove_from_machine(cluster: &Cluster<'_>, key: &SecretKey) -> CommandResult {
    let client = cluster.client.ok().filter(|_| !cluster.place.local);
    let stored = client.and_then(|client| client.get(ListSecrets).ok()).unwrap_or_default();
    let is_in_cluster = stored.iter().any(|row| row.key == *key);
    let flag = if key.kind == ExternalKind::Config { " --config" } else { "" };
    let command = format!("dunlin secret rm --cluster{flag} {}", key.name);
    let path = path_of(key);
    fs::remove_file(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound if is_in_cluster => Failure::usage(format!("only the cluster has the {key}"), &command),
        ErrorKind::NotFound => Failure::usage(format!("this machine has no {key}"), "dunlin secret ls"),
        _ => Failure::failed(format!("cannot remove {}: {error}", path.display())),
    })?;
    eprintln!("{key} removed from this machine; deployed services keep their copy");
    if is_in_cluster {
        eprintln!("note: deploys now use the cluster's value; to remove that too, run: {command}");
    }
    Ok(ExitCode::SUCCESS)
}

fn list(cluster: &Cluster<'_>, json: bool) -> CommandResult {
    let mut rows: BTreeMap<SecretKey, Row> = BTreeMap::new();
    if !cluster.place.cluster {
        for key in list_local()? {
            rows.insert(key.clone(), Row { path: Some(path_of(&key)), key, ..Row::default() });
        }
    }
    let stored = match cluster.ask(|client| client.get(ListSecrets)) {
        Err(failure) if !cluster.is_required => {
            warn_of_missing_cluster(&failure);
            None
        }
        answer => answer?,
    };
    for stored in stored.iter().flatten() {
        let row = rows.entry(stored.key.clone()).or_insert_with(|| Row { key: stored.key.clone(), ..Row::default() });
        row.cluster_since_ms = Some(stored.since_ms);
        row.cluster_usable = Some(stored.usable);
        row.cluster_stacks.clone_from(&stored.stacks);
    }
    if json {
        render::json(&rows.values().collect::<Vec<_>>())?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["NAME", "KIND", "PATH", "CLUSTER", "STACKS"]).optional_columns(&["CLUSTER", "STACKS"]);
    for row in rows.into_values() {
        let in_cluster = match row.cluster_since_ms {
            Some(_) if row.cluster_usable == Some(false) => "encrypted under another CA".to_owned(),
            Some(since) => format!("stored {} ago", render::age(since)),
            None if stored.is_some() => "not stored".to_owned(),
            None => String::new(),
        };
        let path = row.path.map_or_else(|| "-".to_owned(), |path| path.display().to_string());
        table.row(vec![row.key.name, row.key.kind.as_str().to_owned(), path, in_cluster, row.cluster_stacks.join(",")]);
    }
    table.print("no secrets; `dunlin secret create NAME FILE` stores one")?;
    Ok(ExitCode::SUCCESS)
}

/// Drops the parser's warnings about external values that this machine lacks, if the cluster has them.
///
/// # Errors
/// A value is not on this machine, and the cluster does not list its own.
pub(super) fn find_in_cluster(client: &Client, project: &mut Project) -> Result<(), Failure> {
    if project.externals.values().all(|external| external.is_local) {
        return Ok(());
    }
    let stored = client.get(ListSecrets)?;
    let is_stored =
        |key: &str| project.externals.get(key).is_some_and(|external| stored.iter().any(|row| row.key == external.key));
    project.warnings.retain(|warning| !is_stored(&warning.key));
    Ok(())
}

/// Refuses a project with an external secret or config that has no value here or in the cluster. The parser only warns,
/// since a plan and a simulation do not need the value.
///
/// # Errors
/// A usage failure that names the command for each missing value.
pub(super) fn require_values(client: &Client, project: &mut Project) -> Result<(), Failure> {
    let asked = find_in_cluster(client, project);
    let missing = project.warnings.iter().filter(|warning| project.externals.contains_key(&warning.key));
    let mut lines: Vec<String> = missing.map(ToString::to_string).collect();
    match asked {
        Ok(()) if lines.is_empty() => return Ok(()),
        Ok(()) => lines.push("the cluster has no such value either, or none for your stacks".to_owned()),
        Err(failure) => lines.push(format!("the cluster's values are not known: {}", failure.message())),
    }
    Err(Failure::usage(lines.join("\n"), "create the values; nothing was changed"))
}

fn folder(kind: ExternalKind) -> PathBuf {
    external_folder(kind, &|name| std::env::var(name).ok()).into()
}

fn key_of(name: &str, is_config: bool) -> Result<SecretKey, Failure> {
    let kind = if is_config { ExternalKind::Config } else { ExternalKind::Secret };
    if !is_external_name(name) {
        let what = format!("{name:?} is not a valid {} name", kind.as_str());
        return Err(Failure::usage(what, "use letters, digits, '_', '.' and '-'"));
    }
    Ok(SecretKey { name: name.to_owned(), kind })
}

fn path_of(key: &SecretKey) -> PathBuf {
    folder(key.kind).join(&key.name)
}

fn read_value(file: &Path) -> Result<Vec<u8>, Failure> {
    let read = || {
        let source: Box<dyn Read> =
            if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
        let mut bytes = Vec::new();
        source.take(MAX_RECORD as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes =
        read().map_err(|error| Failure::usage(format!("{}: {error}", file.display()), "name a readable file"))?;
    if bytes.len() > MAX_RECORD {
        return Err(Failure::usage("the value is too large for a service's record", "put it into a volume"));
    }
    Ok(bytes)
}

/// Replaces the file in one step, so that a deploy never reads half a value. Only its owner can read it.
fn store(path: &Path, value: &[u8]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    AtomicFile::shared(path).private().write(value, Durability::OldOrNew)
}

fn list_local() -> Result<Vec<SecretKey>, Failure> {
    let mut keys = Vec::new();
    for kind in ExternalKind::ALL {
        let entries = match fs::read_dir(folder(kind)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(Failure::failed(format!("cannot read {}: {error}", folder(kind).display()))),
        };
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        keys.extend(names.filter(|name| is_external_name(name)).map(|name| SecretKey { name, kind }));
    }
    Ok(keys)
}
