//! `dunlin image`, and the push of local images before a deploy.

pub(super) mod engine;
mod files;
mod usage;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{
    CheckImage, FinishPush, ImageEndpoint, ImageRow, ListImages, LocalImageBody, OpenImageEndpoint, PreparePush,
    PushAdvice, PushBody, PushedImage, RemoveImage, RemoveImageBody, StoredLayer, UploadLayer,
};
use dunlin_compose::Project;
use dunlin_core::images::origin::Origin;
use dunlin_core::images::stored::name_to_look_up;
use dunlin_core::images::{PullPolicy, Reference};
use dunlin_core::text::bytes;
use dunlin_gossip::model::Workload;
use dunlin_images::{Digest, StoreError, archive};
pub(super) use files::{digest_path, store_path};
pub(super) use usage::Usage;

use super::CommandResult;
use super::listing::{fetch, show};
use crate::args::Image;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::progress::with_progress;
use crate::render::table::{Table, cell, size};
use crate::render::{self, age};

/// The timeout for a query or a removal that involves all nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout for a second node to copy an image.
const COPY_TIMEOUT: Duration = Duration::from_secs(3_600);

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let remedy = match &error {
            StoreError::Io(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                "make room in $TMPDIR or /var/tmp"
            }
            _ => "check that `docker save` works for it, and that $TMPDIR or /var/tmp is writable",
        };
        Self::new(Kind::Failed, format!("cannot read the image: {error}"), remedy)
    }
}

pub(super) fn run(client: &Client, args: &Image) -> CommandResult {
    match args {
        Image::Ls(listing) => return show(&fetch(client, ListImages, listing)?, listing, print_images),
        Image::Push { name, json } => {
            let pushed = upload(client, inspect(name)?, false)?;
            if *json { render::json(&pushed) } else { render::print_line(&pushed.reference) }?;
        }
        Image::Rm { name, json } => remove(client, name, *json)?,
        Image::Endpoint { json } => {
            let endpoint = client.get(OpenImageEndpoint)?;
            let ImageEndpoint { address, username, password } = &endpoint;
            if let Some(host) = client.transport().ssh_address() {
                let login = host.ssh_arguments().join(" ");
                eprintln!("the address is local to {host}; forward it with: ssh -N -L {address}:{address} {login}");
            } else if let Some(node) = client.transport().remote_address() {
                eprintln!("the address is local to the host of {node}");
            }
            let text = format!("address:  {address}\nusername: {username}\npassword: {password}");
            if *json { render::json(&endpoint) } else { render::print_line(&text) }?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The directory for layers while they are compressed. The default is not `/tmp`, which is often in memory.
fn scratch_folder() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| PathBuf::from("/var/tmp"), PathBuf::from)
}

pub(super) fn short_digest(digest: &str) -> String {
    format!("{:.12}", digest.trim_start_matches("sha256:"))
}

fn print_images(rows: Vec<ImageRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["NAME", "DIGEST", "SIZE", "PUSHED", "NODES", "USED BY"]);
    for row in &rows {
        let users =
            if row.services.is_empty() && row.in_use { "a rollback".to_owned() } else { row.services.join(",") };
        let note = match (row.cached, row.current) {
            (true, _) => " (cached)",
            (false, true) => "",
            (false, false) => " (earlier)",
        };
        table.row(vec![
            format!("{}{note}", cell(&row.name)),
            cell(&short_digest(&row.digest)),
            size(row.bytes),
            if row.pushed_ms == 0 { cell("") } else { age(row.pushed_ms) },
            cell(&row.nodes.join(",")),
            cell(&users),
        ]);
    }
    table.print("no node stores an image; add one with: dunlin image push NAME")
}

fn remove(client: &Client, name: &str, json: bool) -> Result<(), Failure> {
    let done = client.send(RemoveImage, &RemoveImageBody { name: name.to_owned() }, QUERY_TIMEOUT)?;
    if json {
        render::json(&done)?;
    } else {
        let list =
            |digests: &[String]| digests.iter().map(|digest| short_digest(digest)).collect::<Vec<_>>().join(", ");
        render::print_line(&format!("removed {name} ({}); {} freed", list(&done.removed), bytes(done.freed_bytes)))?;
        if !done.kept.is_empty() {
            render::print_line(&format!("kept for services and their rollbacks: {}", list(&done.kept)))?;
        }
    }
    if done.failed_on.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Failed,
        format!("could not remove {name} from {}", done.failed_on.join(", ")),
        "run the command again",
    ))
}

fn inspect(name: &str) -> Result<LocalImageBody, Failure> {
    let failure =
        |error| Failure::new(Kind::Failed, format!("cannot read {name} from the engine: {error}"), "docker images");
    let image = engine::inspect(name).map_err(failure)?.body;
    // Docker 28's containerd store leaves out the configuration of an image if it has not downloaded one of its layers.
    if image.architecture.is_empty() {
        let remedy = "copy it from its registry with skopeo; `dunlin image endpoint` prints the address";
        return Err(Failure::new(Kind::Failed, format!("the engine has not kept all layers of {name}"), remedy));
    }
    Ok(image)
}

/// Pushes an image of the local engine for a deploy, and returns the reference for a specification.
pub(super) fn push(client: &Client, local_name: &str) -> Result<String, Failure> {
    Ok(upload(client, inspect(local_name)?, true)?.reference)
}

/// Pushes the local image with this id under a name that it need not have, and returns the reference as [`push`] does.
pub(super) fn push_as(client: &Client, id: &str, name: &str) -> Result<String, Failure> {
    Ok(upload(client, LocalImageBody { name: name.to_owned(), ..inspect(id)? }, true)?.reference)
}

/// Uploads the layers that the agent's store lacks, and waits until a second node has the image.
fn upload(client: &Client, image: LocalImageBody, for_deploy: bool) -> Result<PushedImage, Failure> {
    let missing = client.send(PreparePush, &image, QUERY_TIMEOUT)?;
    let name = image.name.clone();
    let layers = image.diff_ids.len();
    let mut sent = Vec::new();
    let mut config = None;
    if missing.config {
        let wanted = missing.layers.iter().filter_map(|id| Digest::parse(id)).collect();
        let saved = with_progress(|| format!("{name}: exporting from the engine"), || engine::save(&image.id));
        let saved = saved.map_err(|error| Failure::failed(format!("cannot export {name} from the engine: {error}")))?;
        let read = archive::read(saved, wanted, &scratch_folder(), |layer| {
            let text = format!("{name}: layer {} of {}, {}", sent.len() + 1, missing.layers.len(), bytes(layer.size));
            let upload = UploadLayer { id: layer.diff_id.to_string() };
            let stored: StoredLayer =
                with_progress(|| text.clone(), || client.upload(upload, layer.compress(), QUERY_TIMEOUT))?;
            sent.push(stored.bytes);
            Ok::<(), Failure>(())
        });
        config =
            Some(String::from_utf8(read?).map_err(|_| Failure::failed(format!("{name} has no JSON configuration")))?);
    }
    let body = PushBody { image, config, for_deploy };
    let pushed: PushedImage =
        with_progress(|| format!("{name}: copying to a second node"), || client.send(FinishPush, &body, COPY_TIMEOUT))?;
    let copy = pushed.copy_on.as_ref().map(|node| format!("; {node} keeps a copy")).unwrap_or_default();
    eprintln!("pushed {name}: {} of {layers} layers were new, {}{copy}", sent.len(), bytes(sent.iter().sum()));
    if let Some(why) = &pushed.warning {
        eprintln!("warning: only this node has {name}: {why}");
    }
    Ok(pushed)
}

/// Pushes the images of a project that were built in the local engine and that the cluster needs, and pins them.
pub(super) fn push_local_images(client: &Client, stack: &str, project: &mut Project) -> Result<(), Failure> {
    let mut references: BTreeMap<String, Option<String>> = BTreeMap::new();
    for (key, service) in &mut project.services {
        let policy = project.pulls.get(key);
        let may_be_stored = name_to_look_up(service, policy).is_some();
        let Workload::Docker(container) = &mut service.spec.workload else { continue };
        // A name with a registry host means that registry's image, unless the file prefers a local one.
        if !may_be_stored
            || (Reference::parse(&container.image).names_registry() && policy != Some(&PullPolicy::Missing))
        {
            continue;
        }
        if !references.contains_key(&container.image) {
            references.insert(container.image.clone(), push_if_needed(client, stack, &container.image)?);
        }
        if let Some(Some(reference)) = references.get(&container.image) {
            container.image.clone_from(reference);
        }
    }
    Ok(())
}

/// Pushes an image if it was built locally and the stack needs it. Returns the reference that its services get.
fn push_if_needed(client: &Client, stack: &str, name: &str) -> Result<Option<String>, Failure> {
    let Ok(image) = engine::inspect(name) else { return Ok(None) };
    let advice = match image.origin {
        Origin::Pulled(_) => None,
        Origin::Built | Origin::Unknown(_) => check(client, &image.body),
    };
    let Some(advice) = advice.filter(|advice| advice.built != Some(false)) else { return Ok(None) };

    // The advice depends on who answers in time, so it must not decide about containers that run this image already.
    let usage = Usage::fetch(client, stack, name)?;
    if usage.runs_by_tag() {
        if advice.push {
            eprintln!(
                "note: each node keeps its own {name}; `dunlin image push {name}` and a deploy give all this one"
            );
        }
        return Ok(None);
    }
    // A registry that refuses the cluster makes an image from there look built.
    if usage.runs_any(&image.body.unverified_digests) || !(advice.push || usage.has_older_image()) {
        return Ok(None);
    }
    let upload = push(client, name)?;
    if usage.has_left(&upload) {
        note_left_image(name);
        return Ok(None);
    }
    Ok(Some(upload))
}

/// Says that a local image does not return to a service that has left it.
pub(super) fn note_left_image(name: &str) {
    eprintln!(
        "note: this host's {name} was rolled back or replaced; `dunlin image push {name}` and a deploy return to it"
    );
}

fn check(client: &Client, image: &LocalImageBody) -> Option<PushAdvice> {
    let warn = |failure: &Failure| {
        eprintln!("warning: cannot tell whether the nodes need {}: {}", image.name, failure.message())
    };
    client.send(CheckImage, image, QUERY_TIMEOUT).inspect_err(warn).ok()
}

/// How an image came to the local engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LocalImage {
    BuiltByDeploy,
    BuiltByHand,
    /// It was pulled, or built by hand and pushed.
    FromRegistry,
}

/// Finds out how the local engine got an image. None if it does not have the image.
pub(super) fn classify(client: &Client, name: &str) -> Option<LocalImage> {
    let image = engine::inspect(name).ok()?;
    Some(match image.origin {
        _ if image.is_built_by_deploy => LocalImage::BuiltByDeploy,
        Origin::Pulled(_) => LocalImage::FromRegistry,
        Origin::Unknown(_) if check(client, &image.body).is_some_and(|advice| advice.built == Some(false)) => {
            LocalImage::FromRegistry
        }
        Origin::Built | Origin::Unknown(_) => LocalImage::BuiltByHand,
    })
}

/// True if the local engine has an image of this name.
pub(super) fn is_in_engine(name: &str) -> bool {
    engine::inspect(name).is_ok()
}
