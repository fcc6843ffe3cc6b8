//! `dunlin secret`: the values of external secrets and configs on this machine. No command here prints a value.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_compose::{Diagnostic, ExternalKind, Project, is_external_name};
use dunlin_gossip::limits::MAX_RECORD;
use serde::Serialize;

use super::CommandResult;
use crate::args::Secret;
use crate::failure::Failure;
use crate::render;
use crate::render::table::Table;

/// One stored value, without its content.
#[derive(Serialize)]
struct Row {
    name: String,
    kind: &'static str,
    path: PathBuf,
}

pub(super) fn run(args: &Secret) -> CommandResult {
    match args {
        Secret::Create { name, file, config } => {
            let path = path_of(kind(*config), name)?;
            let value = read_value(file)?;
            store(&path, &value)
                .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
            eprintln!(
                "{} {name} stored in {}; the next deploy from here uses it",
                kind(*config).as_str(),
                path.display()
            );
        }
        Secret::Ls { json: true } => render::json(&rows()?)?,
        Secret::Ls { json: false } => {
            let mut table = Table::new(&["NAME", "KIND", "PATH"]);
            for Row { name, kind, path } in rows()? {
                table.row(vec![name, kind.to_owned(), path.display().to_string()]);
            }
            table.print("no secrets on this machine; `dunlin secret create NAME FILE` stores one")?;
        }
        Secret::Rm { name, config } => {
            let path = path_of(kind(*config), name)?;
            let kind = kind(*config).as_str();
            fs::remove_file(&path).map_err(|error| match error.kind() {
                ErrorKind::NotFound => Failure::usage(format!("this machine has no {kind} {name}"), "dunlin secret ls"),
                _ => Failure::failed(format!("cannot remove {}: {error}", path.display())),
            })?;
            eprintln!("{kind} {name} removed from this machine; deployed services keep their copy");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Refuses a project with an external secret or config that has no value here. The parser only warns, since a plan and
/// a simulation do not need the value.
///
/// # Errors
/// A usage failure that names the command for each missing value.
pub(super) fn require_values(project: &Project) -> Result<(), Failure> {
    let is_missing = |Diagnostic { key, .. }: &&Diagnostic| {
        (key.starts_with("secrets.") || key.starts_with("configs.")) && key.ends_with(".external")
    };
    let lines: Vec<String> = project.warnings.iter().filter(is_missing).map(ToString::to_string).collect();
    if lines.is_empty() {
        Ok(())
    } else {
        Err(Failure::usage(lines.join("\n"), "create the values; nothing was changed"))
    }
}

const fn kind(is_config: bool) -> ExternalKind {
    if is_config { ExternalKind::Config } else { ExternalKind::Secret }
}

fn folder(kind: ExternalKind) -> PathBuf {
    kind.folder(&|name| std::env::var(name).ok()).into()
}

fn path_of(kind: ExternalKind, name: &str) -> Result<PathBuf, Failure> {
    if !is_external_name(name) {
        let what = format!("{name:?} is not a valid {} name", kind.as_str());
        return Err(Failure::usage(what, "use letters, digits, '_', '.' and '-'"));
    }
    Ok(folder(kind).join(name))
}

fn read_value(file: &Path) -> Result<String, Failure> {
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
    String::from_utf8(bytes)
        .map_err(|_| Failure::usage("the value is not UTF-8 text", "encode it, for example with base64"))
}

/// Replaces the file in one step, so that a deploy never reads half a value. Only its owner can read it.
fn store(path: &Path, value: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    AtomicFile::shared(path).private().write(value.as_bytes(), Durability::OldOrNew)
}

fn rows() -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for kind in [ExternalKind::Secret, ExternalKind::Config] {
        let entries = match fs::read_dir(folder(kind)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(Failure::failed(format!("cannot read {}: {error}", folder(kind).display()))),
        };
        for entry in entries.flatten() {
            let name = entry.file_name().into_string().ok().filter(|name| is_external_name(name));
            rows.extend(name.map(|name| Row { name, kind: kind.as_str(), path: entry.path() }));
        }
    }
    rows.sort_by(|a, b| (&a.name, a.kind).cmp(&(&b.name, b.kind)));
    Ok(rows)
}
