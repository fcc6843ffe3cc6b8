//! `dunlin compose down`: removes services, and with `--volumes` their data.

use dunlin_api::{
    Ack, DropBody, ListStacks, ListVolumes, RemoveBody, RemoveService, RemoveStack, ServiceRow, VolumeRow,
};
use dunlin_compose::Outline;
use dunlin_gossip::model::VolumeName;
use serde_json::Value;

use super::power::{keys_of, stop_in_order};
use super::stack::{Stack, WRITE_TIMEOUT, WRITE_TIMEOUT_MS, confirm};
use crate::args::compose::Down;
use crate::command::volume;
use crate::failure::{Failure, Kind};

pub(super) fn run(stack: &Stack<'_>, args: &Down) -> Result<(), Failure> {
    if let Some(outline) = stack.scope() {
        stack.files()?.input.print_notice();
        if !outline.is_complete && (args.volumes || args.remove_orphans) {
            let what = "the Compose files have errors, so it is not clear what belongs to the project";
            return Err(Failure::new(Kind::Failed, what, "`dunlin compose config` shows them"));
        }
    }
    let mut services = stack.fetch_active()?;
    if args.remove_orphans && stack.scope().is_some() {
        let known = keys_of(&services);
        services.extend(stack.fetch_orphans()?.into_iter().filter(|row| !known.contains(&row.service)));
    }
    // No service can be stopped or removed by itself during a first wave.
    let has_wave = stack.client.get(ListStacks)?.iter().any(|row| row.stack == stack.name && row.wave.is_some());
    let ends_wave = has_wave && stack.named.is_empty();
    if ends_wave {
        services = stack.fetch_services()?;
    } else {
        stop_in_order(stack, services.clone(), args.stop.timeout)?;
    }
    // Some programs write to an unnamed volume only as they stop, so the list is complete only now.
    let mut volumes = if args.volumes { stack.client.get(ListVolumes)? } else { Vec::new() };
    let removed = keys_of(&services);
    let mut left = keys_of(&stack.fetch_services()?);
    left.retain(|key| !removed.contains(key));
    if ends_wave || (left.is_empty() && !removed.is_empty()) {
        let body = RemoveBody { stack: stack.name.clone(), ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
        confirm(stack.client.send(RemoveStack, &body, WRITE_TIMEOUT)?)?;
        stack.report(&format!("removed stack {}", stack.name));
    } else {
        remove(stack, &services)?;
        if stack.named.is_empty() && !left.is_empty() {
            eprintln!("warning: still deployed: {}; --profile and --remove-orphans include them", left.join(", "));
        }
    }
    let scope = VolumeScope { stack: &stack.name, named: &stack.named, outline: stack.scope(), removed: &removed };
    for kept in volumes.extract_if(.., |volume| !scope.covers(volume)) {
        if !kept.volume.starts_with('/') && kept.mounted_by.iter().any(|key| removed.contains(key)) {
            eprintln!("note: volume {} stays; `dunlin volume rm` deletes it", kept.volume);
        }
    }
    for row in services.iter().filter(|row| args.volumes && row.is_global()) {
        eprintln!(
            "note: {} is global, so its named volumes stay; `docker volume rm` on each host deletes them",
            row.service
        );
    }
    if ends_wave && args.volumes {
        volume::await_exits(stack.client, &stack.name, WRITE_TIMEOUT)?;
    }
    volume::remove_all(stack.client, &volumes, WRITE_TIMEOUT)
}

/// Removes services one by one.
pub(super) fn remove(stack: &Stack<'_>, services: &[ServiceRow]) -> Result<(), Failure> {
    for row in services {
        let body = DropBody { service: row.service.clone(), ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
        confirm(stack.client.send(RemoveService, &body, WRITE_TIMEOUT)?)?;
        stack.report(&format!("removed {}", row.service));
    }
    Ok(())
}

/// Decides which volumes `--volumes` deletes.
struct VolumeScope<'a> {
    stack: &'a str,
    named: &'a [String],
    outline: Option<&'a Outline>,
    /// The services that this command has removed, as `stack/service`.
    removed: &'a [String],
}

impl VolumeScope<'_> {
    fn covers(&self, volume: &VolumeRow) -> bool {
        let is_own = volume.stack.as_deref() == Some(self.stack) && !VolumeName(volume.volume.clone()).is_folder();
        if !is_own || volume.mounted_by.iter().any(|key| !self.removed.contains(key)) {
            return false;
        }
        match (&volume.created_for, self.outline) {
            // The next `up` would mount an unnamed volume again, even if an earlier `down` has removed its service.
            (Some(owner), _) => service_of(owner).is_some_and(|service| self.covers_service(service)),
            (None, Some(outline)) => self.is_mounted_in(&outline.document, &volume.volume),
            (None, None) => !volume.mounted_by.is_empty() || self.named.is_empty(),
        }
    }

    fn covers_service(&self, service: &str) -> bool {
        if self.named.is_empty() {
            return self.outline.is_none_or(|outline| outline.active.contains(service));
        }
        self.named.iter().any(|name| name == service)
    }

    /// True if a covered service of the file mounts a volume that is not external.
    fn is_mounted_in(&self, document: &Value, volume: &str) -> bool {
        let services = document["services"].as_object().into_iter().flatten();
        let covered = services.filter(|(name, _)| self.covers_service(name));
        let mounts = covered.filter_map(|(_, service)| service["volumes"].as_array()).flatten();
        mounts.filter_map(super::config::source_of).any(|key| {
            let Some(declared) = document["volumes"].get(key) else { return false };
            let name = declared["name"].as_str().map_or_else(|| format!("{}_{key}", self.stack), str::to_owned);
            name == volume && matches!(declared["external"], Value::Null | Value::Bool(false))
        })
    }
}

/// The service in the owner of an unnamed volume, such as `shop/db.1:/data`.
fn service_of(owner: &str) -> Option<&str> {
    Some(owner.split_once('/')?.1.split_once('.')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::project::Input;

    const FILE: &str = "services:\n  db: {image: i, volumes: ['data:/d', 'shared:/s', 'foreign:/f']}\n  \
        web: {image: i, volumes: ['cache:/c:z']}\n  tool: {image: i, profiles: [t], volumes: ['backups:/b']}\n\
        volumes: {data:, shared:, backups:, cache: {name: own-name}, foreign: {external: true, name: shop_foreign}}";

    /// The volumes that are deleted after all services but `tool` were removed by an earlier command.
    fn deleted(named: &[&str], has_file: bool) -> Vec<String> {
        let row =
            |volume: &str| VolumeRow { volume: volume.into(), stack: Some("shop".into()), ..VolumeRow::default() };
        let unnamed = |name: &str| VolumeRow { created_for: Some(format!("shop/{name}.1:/x")), ..row(name) };
        let mut rows =
            ["shop_data", "shop_backups", "shop_foreign", "shop_old", "own-name", "/srv/shop"].map(row).to_vec();
        rows.extend(["db", "tool"].map(unnamed));
        rows.push(VolumeRow { mounted_by: vec!["shop/orphan".into()], ..unnamed("orphan") });
        rows.push(VolumeRow { mounted_by: vec!["shop/tool".into()], ..row("shop_shared") });
        rows.push(VolumeRow { stack: Some("blog".into()), ..row("blog_data") });
        let outline = Input::from_text("c.yaml", FILE).outline(None, &[]).filter(|_| has_file);
        let named: Vec<String> = named.iter().map(ToString::to_string).collect();
        let scope =
            VolumeScope { stack: "shop", named: &named, outline: outline.as_ref(), removed: &["shop/orphan".into()] };
        rows.into_iter().filter(|row| scope.covers(row)).map(|row| row.volume).collect()
    }

    #[test]
    fn only_volumes_of_the_chosen_services_are_deleted() {
        assert_eq!(deleted(&[], true), ["shop_data", "own-name", "db"]);
        assert_eq!(deleted(&["web"], true), ["own-name"]);
        assert_eq!(deleted(&["db"], false), ["db"]);
    }
}
