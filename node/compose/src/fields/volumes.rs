//! `volumes`: the mounts of a service, and the top-level volume declarations.
//!
//! A named volume adds two things to a specification: a mount for the engine, and a constraint to the node that holds
//! the data. A shared volume, such as one on a file server, adds no constraint.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::template::is_template;
use dunlin_core::view::mounts::normalize;
use dunlin_gossip::model::{
    Constraint, ContainerOption, HostPath, Mount, MountSource, ProtectionLevel, Volume, Workload,
};

use super::{amounts, labels, protection};
use crate::diagnostic::Log;
use crate::schema::KeySupport::{Refused, Used};
use crate::schema::{Fields, Table};
use crate::tree::Kind;
use crate::value::{Member, Place, Value, quoted};

const MOUNT: &str =
    "write SOURCE:/PATH[:ro], where SOURCE is a volume or a host path, or 'type', 'source' and 'target'";
const CACHE: &str = "write true, or a list of absolute paths in the container";
pub(super) const NAME: &str = "use letters, digits, '_', '.' and '-', starting with a letter or digit";
const DECLARE: &str = "declare it under 'volumes' at the top level, or start a host path with ./ or /";
const PROPAGATION: &str = "write one of rprivate, private, rshared, shared, rslave, slave";
/// Maximum length of a volume name in bytes. With the stack name as prefix, it is a record key and a folder name.
const MAX_NAME: usize = 180;
/// Network file systems, which show the same data on every node.
const SHARED: [&str; 6] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs"];

/// A volume at the top level.
pub(crate) const VOLUME: Table = Table {
    name: "a volume",
    extensible: true,
    keys: &[
        ("driver", Used),
        ("driver_opts", Used),
        ("external", Used),
        ("labels", Used),
        ("name", Used),
        ("x-dunlin", Used),
    ],
};
/// `x-dunlin` of a volume.
pub(crate) const DUNLIN: Table =
    Table { name: "'x-dunlin' of a volume", extensible: false, keys: &[("protect", Used), ("shared", Used)] };
/// `x-dunlin` of a bind mount.
pub(crate) const DUNLIN_OF_MOUNT: Table = Table {
    name: "'x-dunlin' of a volume",
    extensible: false,
    keys: &[("deployed_from", Used), ("protect", Used), ("shared", Used)],
};
const EXTERNAL: Table = Table { name: "'external'", extensible: true, keys: &[("name", Used)] };
/// An item of a service's `volumes`, in its long form.
pub(crate) const LONG: Table = Table {
    name: "a mount",
    extensible: true,
    keys: &[
        ("bind", Used),
        ("consistency", Used),
        ("image", Refused("images cannot be mounted", "copy what is needed into the service's own image")),
        ("read_only", Used),
        ("source", Used),
        ("target", Used),
        ("tmpfs", Used),
        ("type", Used),
        ("volume", Used),
        ("x-dunlin", Used),
    ],
};
pub(crate) const BIND: Table = Table {
    name: "'bind'",
    extensible: true,
    keys: &[("create_host_path", Used), ("propagation", Used), ("recursive", Used), ("selinux", Used)],
};
pub(crate) const OF_VOLUME: Table =
    Table { name: "'volume'", extensible: true, keys: &[("labels", Used), ("nocopy", Used), ("subpath", Used)] };
const TMPFS: Table = Table { name: "'tmpfs'", extensible: true, keys: &[("mode", Used), ("size", Used)] };

/// The top-level volumes of a file, by the key that services use.
pub(crate) type Declarations = BTreeMap<String, Declaration>;

/// One top-level volume.
#[derive(Debug, Default)]
pub(crate) struct Declaration {
    volume: Volume,
    /// True if every node sees the same data.
    is_shared: bool,
    level: Option<ProtectionLevel>,
}

impl Declaration {
    /// The volume's name in a specification and its level of protection, if the file states one.
    pub(super) fn protection(&self) -> Option<(String, ProtectionLevel)> {
        self.volume.name.clone().zip(self.level)
    }
}

/// Reads `volumes` of the top level.
pub(crate) fn declarations(value: &Value<'_>, log: &mut Log<'_>) -> Declarations {
    let members = value.map(log, crate::files::VOLUMES).unwrap_or_default();
    members.iter().map(|member| (member.name.to_string(), declaration(member, log).unwrap_or_default())).collect()
}

fn declaration(member: &Member<'_>, log: &mut Log<'_>) -> Option<Declaration> {
    let Member { name: key, mark, value } = member;
    // The stack name is prefixed to the key, so the key may start with any character that a name can contain.
    if key.is_empty() || !is_name(&format!("a{key}")) {
        log.error(*mark, &value.path, format!("{} is not a valid volume name", quoted(key)), NAME);
        return None;
    }
    // The leading `_` marks a name that gets the stack name as prefix.
    let own = Volume { name: Some(format!("_{key}")), ..Volume::default() };
    if value.is_null() {
        return Some(Declaration { volume: own, ..Declaration::default() });
    }
    let fields = Fields::read(&VOLUME, value, log)?;
    // Older files write `external: {name: NAME}`.
    let older = fields.get("external").filter(|v| matches!(v.node.kind, Kind::Map(_)));
    let external = older.is_some() || fields.get("external").and_then(|v| v.boolean(log)).unwrap_or_default();
    let older = older.and_then(|v| Fields::read(&EXTERNAL, v, log));
    if let Some(other) = ["driver", "driver_opts", "labels"].iter().find_map(|key| fields.get(key)).filter(|_| external)
    {
        other.error(log, "an external volume cannot have this key", "remove it, or remove 'external'");
    }
    let stated = fields.get("name").or_else(|| older.as_ref()?.get("name")).and_then(|v| {
        let text = v.text(log, NAME).filter(|text| !text.is_empty())?;
        if !is_name(text) && !is_template(text) {
            v.error(log, format!("{} is not a valid volume name", quoted(text)), NAME);
        }
        Some(text.to_string())
    });
    let options = texts(fields.get("driver_opts"), log);
    let driver = fields.get("driver").and_then(|v| v.text(log, "write the name of a driver")).map(ToString::to_string);
    let of_server = driver.as_ref().is_none_or(|driver| driver == "local")
        && options.get("type").is_some_and(|kind| SHARED.contains(&kind.as_str()));
    let dunlin = fields.get("x-dunlin").and_then(|v| Fields::read(&DUNLIN, v, log));
    let is_shared = dunlin.as_ref().and_then(|fields| fields.get("shared")?.boolean(log)).unwrap_or(of_server);
    let level = dunlin.and_then(|fields| protection::level(fields.get("protect")?, is_shared, log));
    let name = stated.or_else(|| external.then(|| (*key).to_string())).or(own.name);
    let labels = texts(fields.get("labels"), log);
    let volume = Volume { name, external, no_copy: false, driver, options, labels };
    Some(Declaration { volume, is_shared, level })
}

/// The pairs of `labels` or `driver_opts`.
fn texts(value: Option<&Value<'_>>, log: &mut Log<'_>) -> BTreeMap<String, String> {
    value.map(|value| labels::pairs(value, log)).unwrap_or_default()
}

/// True for a volume name that engines accept.
pub(super) fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'))
}

/// Adds the mounts in a service's `volumes` to its workload. Returns a constraint, with its position, for each volume
/// that has a home.
pub(super) fn volumes(
    fields: &Fields<'_>,
    declared: &Declarations,
    workload: Option<&mut Workload>,
    log: &mut Log<'_>,
) -> Vec<(Constraint, Place)> {
    let Some(member) = fields.member("volumes") else { return Vec::new() };
    if let Some(Workload::Exec(_)) = workload {
        let what = "'volumes' is only for containers, and this service is a host process";
        let remedy = "use host paths directly, with a constraint if only some hosts have them, or add an 'image'";
        log.error(member.mark, &member.value.path, what, remedy);
        return Vec::new();
    }
    let files: BTreeSet<&str> =
        workload.as_deref().into_iter().flat_map(Workload::files).map(|file| &*file.target).collect();
    let mut found: Vec<(MountItem, Place)> = Vec::new();
    let mut positions = BTreeMap::new();
    for item in member.value.list(log, "write '- SOURCE:/PATH' items").unwrap_or_default() {
        let Some(written) = mount(&item, declared, log) else { continue };
        let target = written.mount.target.trim_end_matches('/');
        if files.contains(target) {
            item.error(log, format!("a config or secret is mounted at {target} already"), "keep one of the two");
        }
        // As in Compose, a later mount replaces an earlier one with the same target.
        let position = *positions.entry(target.to_string()).or_insert(found.len());
        match found.get_mut(position) {
            Some(earlier) => *earlier = (written, item.place()),
            None => found.push((written, item.place())),
        }
    }
    let mut mounts = Vec::new();
    let mut subpaths = BTreeMap::new();
    let mut data = BTreeMap::new();
    for (MountItem { mount, subpath, has_home }, place) in found {
        if has_home && let MountSource::Volume(Volume { name: Some(name), .. }) = &mount.source {
            data.entry(name.clone()).or_insert(place);
        }
        subpaths.extend(subpath.map(|subpath| (mount.target.clone(), subpath)));
        mounts.push(mount);
    }
    if let Some(Workload::Docker(image)) = workload {
        image.options.extend((!mounts.is_empty()).then_some(ContainerOption::Mounts(mounts)));
        image.options.extend((!subpaths.is_empty()).then_some(ContainerOption::Subpaths(subpaths)));
    }
    data.into_iter().map(|(name, place)| (Constraint::on_volume(&name), place)).collect()
}

/// Reads `x-dunlin.cache`: the paths in the container whose data may be lost. `true` stands for all paths.
pub(super) fn caches(dunlin: Option<&Fields<'_>>, workload: Option<&Workload>, log: &mut Log<'_>) -> Vec<String> {
    let Some(value) = dunlin.and_then(|fields| fields.get("cache")) else { return Vec::new() };
    if let Some(Workload::Exec(_)) = workload {
        value.error(log, "'cache' is only for containers, and this service is a host process", "remove it");
    }
    let items = match &value.node.kind {
        Kind::List(items) => value.items(items),
        _ if value.node.text().contains('/') => Vec::from([value.clone()]),
        _ => return value.boolean(log).unwrap_or_default().then(|| "/".to_string()).into_iter().collect(),
    };
    let mut paths = BTreeSet::new();
    for item in items {
        let Some(path) = item.text(log, CACHE) else { continue };
        let is_named = |mount: &Mount| {
            matches!(mount.source, MountSource::Volume(Volume { name: Some(_), .. }))
                && normalize(&mount.target) == normalize(path)
        };
        if !path.starts_with('/') {
            item.error(log, format!("{} is not a path in the container", quoted(path)), CACHE);
        } else if workload.is_some_and(|workload| workload.mounts().iter().any(is_named)) {
            let what = format!("a named volume is mounted at {path}, and its data is always kept");
            item.error(log, what, format!("mount it without a name: '- {path}'"));
        }
        paths.insert(normalize(path));
    }
    paths.into_iter().collect()
}

/// One item of a service's `volumes`.
struct MountItem {
    mount: Mount,
    /// The path inside the volume that is mounted instead of all of it.
    subpath: Option<String>,
    /// True for a named volume whose data is on one node only.
    has_home: bool,
}

fn mount(item: &Value<'_>, declared: &Declarations, log: &mut Log<'_>) -> Option<MountItem> {
    let is_long = matches!(item.node.kind, Kind::Map(_));
    let (mut mount, named) = if is_long { long(item, log)? } else { short(item, log)? };
    // Some mounts are passed to the engine as colon-separated strings, so a target cannot contain a colon.
    let is_place = mount.target.starts_with('/') && !mount.target.contains(':');
    if !is_place || mount.target.trim_end_matches('/').is_empty() {
        item.error(log, format!("{} is not a valid mount target", quoted(&mount.target)), MOUNT);
        return None;
    }
    let MountSource::Volume(own) = &mut mount.source else {
        return Some(MountItem { mount, subpath: None, has_home: false });
    };
    let subpath = if is_long { subpath(item, log) } else { None };
    let Some(name) = named else { return Some(MountItem { mount, subpath, has_home: false }) };
    let Some(Declaration { volume, is_shared, .. }) = declared.get(name) else {
        item.error(log, format!("the file declares no volume {}", quoted(name)), DECLARE);
        return None;
    };
    let labels = core::mem::take(&mut own.labels).into_iter().chain(volume.labels.clone()).collect();
    *own = Volume { no_copy: own.no_copy, labels, ..volume.clone() };
    Some(MountItem { mount, subpath, has_home: !is_shared })
}

/// `volume.subpath` of a mount in its long form.
fn subpath(item: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let of_volume = Fields::read_quietly(&OF_VOLUME, Fields::read_quietly(&LONG, item)?.get("volume")?)?;
    let value = of_volume.get("subpath")?;
    let remedy = "write a relative path inside the volume";
    let text = value.text(log, remedy).filter(|text| !text.is_empty())?;
    if text.starts_with('/') || text.split('/').any(|part| part == "..") {
        value.error(log, format!("{} leads out of the volume", quoted(text)), remedy);
    }
    Some(text.to_string())
}

/// Reads the short form, `SOURCE:/PATH:OPTIONS`. Returns the mount, and the volume's name if it has one.
fn short<'t>(item: &Value<'t>, log: &mut Log<'_>) -> Option<(Mount, Option<&'t str>)> {
    let text = item.text(log, MOUNT)?;
    let mut parts = text.splitn(3, ':');
    let first = parts.next().unwrap_or_default();
    let second = parts.next();
    let options = parts.next().unwrap_or_default();
    let (source, target) = second.map_or((None, first), |target| (Some(first), target));
    let is_path = source.is_some_and(|source| source.starts_with('/'));
    let mut path = HostPath { path: source.unwrap_or_default().to_string(), ..HostPath::default() };
    let mut volume = Volume::default();
    let mut read_only = false;
    // An option for the other type of mount has no effect, as in Compose.
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => read_only = true,
            "rw" => read_only = false,
            "z" | "Z" => path.relabel = option.to_string(),
            "nocopy" => volume.no_copy = true,
            "cached" | "delegated" | "consistent" => {}
            word if is_propagation(word) => path.propagation = word.to_string(),
            _ => {
                let what = format!("{} is not a mount option and is ignored, as in Docker Compose", quoted(option));
                log.warn(item.mark(), &item.path, what, "write ro, rw, z, Z, nocopy or a propagation");
            }
        }
    }
    let named = source.filter(|_| !is_path);
    let source = if is_path { MountSource::Host(path) } else { MountSource::Volume(volume) };
    Some((Mount { target: target.to_string(), read_only, source }, named))
}

fn is_propagation(word: &str) -> bool {
    matches!(word.trim_prefix('r'), "private" | "shared" | "slave")
}

/// Reads the long form. Returns the mount, and the volume's name if it has one.
fn long<'t>(item: &Value<'t>, log: &mut Log<'_>) -> Option<(Mount, Option<&'t str>)> {
    let fields = Fields::read(&LONG, item, log)?;
    let text = |key: &str, log: &mut Log<'_>| fields.get(key).and_then(|v| v.text(log, MOUNT));
    let kind = text("type", log);
    let source = text("source", log);
    let Some(target) = fields.get("target") else {
        item.error(log, "'target' is missing", MOUNT);
        return None;
    };
    let target = target.text(log, MOUNT)?.to_string();
    let read_only = fields.get("read_only").and_then(|v| v.boolean(log)).unwrap_or_default();
    let of = |key: &str, table: &Table, log: &mut Log<'_>| fields.get(key).and_then(|v| Fields::read(table, v, log));
    let bind = of("bind", &BIND, log);
    let volume = of("volume", &OF_VOLUME, log);
    let memory = of("tmpfs", &TMPFS, log);
    let dunlin = of("x-dunlin", &DUNLIN_OF_MOUNT, log);
    if let Some(at) = dunlin.as_ref().and_then(|fields| fields.get("deployed_from")).filter(|_| kind != Some("bind")) {
        at.error(log, "only a bind mount can have 'deployed_from'", "remove it");
    }
    let shared = dunlin.and_then(|fields| fields.get("shared")?.boolean(log));
    if let Some(at) = fields.get("x-dunlin").filter(|_| shared.is_some() && kind != Some("bind")) {
        at.error(log, "only a bind mount can be marked as shared here", "set x-dunlin.shared on the top-level volume");
    }
    let (other, own) = match kind {
        Some("bind") => {
            ([("volume", volume.is_some()), ("tmpfs", memory.is_some())], host_path(source, bind.as_ref(), item, log)?)
        }
        Some("volume") => {
            let get = |key: &str| volume.as_ref().and_then(|fields| fields.get(key));
            let no_copy = get("nocopy").and_then(|v| v.boolean(log)).unwrap_or_default();
            let volume =
                MountSource::Volume(Volume { no_copy, labels: texts(get("labels"), log), ..Volume::default() });
            ([("bind", bind.is_some()), ("tmpfs", memory.is_some())], volume)
        }
        Some("tmpfs") => ([("bind", bind.is_some()), ("volume", volume.is_some())], tmpfs_source(memory.as_ref(), log)),
        Some(_) | None => {
            let what = kind.map_or_else(
                || "'type' is missing".to_string(),
                |kind| format!("{} is not a supported mount type", quoted(kind)),
            );
            item.error(log, what, "write type: volume, bind or tmpfs");
            return None;
        }
    };
    for (key, _) in other.into_iter().filter(|(_, is_there)| *is_there) {
        let what = format!("'{key}' is ignored for this type of mount");
        log.warn(item.mark(), &item.path, what, "remove it, or change 'type'");
    }
    Some((
        Mount { target, read_only, source: own },
        source.filter(|source| kind == Some("volume") && !source.is_empty()),
    ))
}

fn host_path(
    source: Option<&str>,
    fields: Option<&Fields<'_>>,
    item: &Value<'_>,
    log: &mut Log<'_>,
) -> Option<MountSource> {
    let Some(source) = source.filter(|source| source.starts_with('/') && !source.contains(':')) else {
        item.error(log, "'source' is not a valid host path", MOUNT);
        return None;
    };
    let get = |key: &str| fields.and_then(|fields| fields.get(key));
    let word = |key: &str, is_good: fn(&str) -> bool, remedy: &str, log: &mut Log<'_>| {
        let Some((value, text)) = get(key).and_then(|v| Some((v, v.text(log, remedy)?))) else { return String::new() };
        if !is_good(text) {
            value.error(log, format!("{} is not a valid value for '{key}'", quoted(text)), remedy);
        }
        text.to_string()
    };
    if let Some(value) = get("recursive").filter(|v| v.text(log, "write enabled").is_some_and(|text| text != "enabled"))
    {
        log.warn(
            value.mark(),
            &value.path,
            "'recursive' is ignored: mounts below this path are always included",
            "remove it",
        );
    }
    Some(MountSource::Host(HostPath {
        path: source.to_string(),
        create: get("create_host_path").and_then(|v| v.boolean(log)).unwrap_or_default(),
        propagation: word("propagation", is_propagation, PROPAGATION, log),
        relabel: word(
            "selinux",
            |word| matches!(word, "z" | "Z"),
            "write z (for all containers) or Z (for this one)",
            log,
        ),
    }))
}

fn tmpfs_source(fields: Option<&Fields<'_>>, log: &mut Log<'_>) -> MountSource {
    let get = |key: &str| fields.and_then(|fields| fields.get(key));
    let remedy = "write permissions as in 0o1777";
    let mode = get("mode").and_then(|v| {
        let text = v.scalar(log, "permissions", remedy)?;
        let octal = text.strip_prefix("0o").or_else(|| text.strip_prefix('0')).filter(|digits| !digits.is_empty());
        let mode = octal.map_or_else(|| text.parse().ok(), |digits| u32::from_str_radix(digits, 8).ok());
        let mode = mode.filter(|mode| *mode <= 0o7777);
        if mode.is_none() {
            v.type_error(log, "permissions", remedy);
        }
        mode
    });
    MountSource::Memory {
        bytes: get("size").and_then(|v| amounts::bytes(v, log)).unwrap_or(0),
        mode: mode.unwrap_or(0),
    }
}
