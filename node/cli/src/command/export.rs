//! `dunlin export`: writes a stack as a Compose project, and checks that a deploy of it would change nothing.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;

use dunlin_api::{Endpoint as _, ExportStack, ExportedStack, PlanDeploy, Planned, ReadStoredFiles};
use dunlin_gossip::model::{EntryKind, FileTree};
use dunlin_images::files::{PackedEntry, PackedKind, unpack_layer};

use super::{CommandResult, deploy, placement};
use crate::args::{Export, StackSource};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;

const COMPOSE_FILE: &str = "compose.yaml";

pub(super) fn run(client: &Client, args: &Export) -> CommandResult {
    let Export { stack, to } = args;
    let folder = to.display();
    match fs::read_dir(to).map(|mut entries| entries.next().is_none()) {
        Ok(true) => {}
        Ok(false) => return Err(Failure::usage(format!("{folder} is not empty"), "name an empty or a new folder")),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(Failure::usage(format!("{folder}: {error}"), "name an empty or a new folder")),
    }
    // The client's own reader is lenient, and would drop what it does not understand.
    let answer = client.get(ExportStack { stack: Some(stack.clone()) }.untyped())?;
    let exported: ExportedStack = serde_json::from_value(answer).map_err(|_| {
        Failure::new(Kind::Failed, "the agent's export is unreadable", "use the agent's version of dunlin")
    })?;
    write_project(client, &exported, to).map_err(|error| {
        Failure::new(Kind::Failed, format!("the export to {folder} is incomplete: {error}"), "empty it, and try again")
    })?;
    let remedy = format!("the project is in {folder}; look at these before you deploy it");
    let Planned { changed, warnings, .. } = plan_deploy(client, stack, to).map_err(|failure| {
        Failure::new(Kind::Failed, format!("the export could not be checked:\n{}", failure.message()), &remedy)
    })?;
    if !changed.is_empty() {
        // The cause may be on this machine, such as an old copy of a secret.
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        let lines: String = changed.iter().map(|it| format!("\n  {}: {}", it.service, it.fields.join(", "))).collect();
        return Err(Failure::new(Kind::Failed, format!("the export differs from what runs:{lines}"), remedy));
    }
    render::print_line(&format!("stack {stack} written to {folder}; it deploys to the same revisions"))?;
    Ok(ExitCode::SUCCESS)
}

/// Reads the project as a deploy does, and returns what the deploy would do.
fn plan_deploy(client: &Client, stack: &str, folder: &Path) -> Result<Planned, Failure> {
    let file = vec![folder.join(COMPOSE_FILE)];
    let source = StackSource { file, stack: Some(stack.to_owned()), ..StackSource::default() };
    let (stack, mut project) = deploy::read_project(&source)?;
    project.warnings.clear();
    let body = deploy::build_body(stack, project, &source, client, None)?;
    client.send(PlanDeploy, &body, placement::TIMEOUT)
}

fn write_project(client: &Client, exported: &ExportedStack, to: &Path) -> io::Result<()> {
    let mut folder = Folder::create(to)?;
    folder.write_text(COMPOSE_FILE, &exported.compose)?;
    for (path, text) in &exported.texts {
        folder.write_text(path, &text.0)?;
    }
    for (path, tree) in &exported.trees {
        let root = Path::new(path);
        folder.create_parent(root)?;
        let Some(reference) = tree.as_stored() else {
            folder.write_tree(root, tree)?;
            continue;
        };
        let layer = client.stream(ReadStoredFiles { reference: Some(reference.to_owned()) });
        let layer = layer.map_err(|failure| io::Error::other(format!("{path}: {}", failure.message())))?;
        unpack_layer(layer, reference, |entry, content| folder.write_entry(root, entry, content))
            .map_err(io::Error::other)?;
    }
    folder.restore_owners_and_modes()
}

/// The folder of an export. It writes only new entries, into folders that it has made, so no path or link leads out.
struct Folder<'a> {
    root: &'a Path,
    /// The folders that it has made, relative to `root`.
    made: BTreeSet<PathBuf>,
    /// The shipped entries in the order of writing, with their full paths.
    shipped: Vec<PackedEntry>,
}

impl<'a> Folder<'a> {
    fn create(root: &'a Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        Ok(Self { root, made: BTreeSet::from([PathBuf::new()]), shipped: Vec::new() })
    }

    /// The full path of a new entry.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || path.parent().is_none_or(|parent| !self.made.contains(parent)) {
            return Err(io::Error::other(format!("{} leads out of the folder", path.display())));
        }
        Ok(self.root.join(path))
    }

    fn create_folder(&mut self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(self.resolve(path)?)?;
        self.made.insert(path.to_owned());
        Ok(())
    }

    fn create_parent(&mut self, path: &Path) -> io::Result<()> {
        path.parent().filter(|parent| !self.made.contains(*parent)).map_or(Ok(()), |parent| self.create_folder(parent))
    }

    fn create_file(&self, path: &Path, content: &mut dyn Read) -> io::Result<()> {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(self.resolve(path)?)?;
        io::copy(content, &mut file).map(drop)
    }

    fn write_text(&mut self, path: &str, text: &str) -> io::Result<()> {
        self.create_parent(Path::new(path))?;
        self.create_file(Path::new(path), &mut text.as_bytes())
    }

    fn write_tree(&mut self, root: &Path, tree: &FileTree) -> io::Result<()> {
        for entry in &tree.0 {
            let (kind, mut content) = match &entry.kind {
                EntryKind::File(bytes) => (PackedKind::File, bytes.0.as_slice()),
                EntryKind::Folder => (PackedKind::Folder, &[][..]),
                EntryKind::Link(target) => (PackedKind::Link(target.into()), &[][..]),
                EntryKind::Stored(_) => return Err(io::Error::other("a folder holds a reference to stored files")),
            };
            let path = PathBuf::from(&entry.path);
            let entry = PackedEntry { path, kind, uid: entry.uid, gid: entry.gid, mode: entry.mode };
            self.write_entry(root, entry, &mut content)?;
        }
        Ok(())
    }

    fn write_entry(&mut self, root: &Path, entry: PackedEntry, content: &mut dyn Read) -> io::Result<()> {
        let path = if entry.path.as_os_str().is_empty() { root.to_owned() } else { root.join(&entry.path) };
        match &entry.kind {
            PackedKind::File => self.create_file(&path, content)?,
            PackedKind::Folder => self.create_folder(&path)?,
            PackedKind::Link(target) => symlink(target, self.resolve(&path)?)?,
        }
        self.shipped.push(PackedEntry { path: self.root.join(path), ..entry });
        Ok(())
    }

    /// Owners and modes are part of a revision. A folder comes after its entries, because it may become read-only.
    fn restore_owners_and_modes(self) -> io::Result<()> {
        let mut is_owner_lost = false;
        for entry in self.shipped.iter().rev() {
            is_owner_lost |= lchown(&entry.path, Some(entry.uid), Some(entry.gid)).is_err();
            if !matches!(entry.kind, PackedKind::Link(_)) {
                fs::set_permissions(&entry.path, Permissions::from_mode(entry.mode & 0o777))?;
            }
        }
        if is_owner_lost {
            eprintln!("warning: some files were deployed with another owner, which only root can restore");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{FileBytes, TreeEntry};

    use super::*;

    #[test]
    fn entry_that_leads_out_of_the_folder_is_refused() {
        let outside = tempfile::tempdir().expect("a folder");
        let absolute = outside.path().join("x").display().to_string();
        let entry = |path: &str, kind| TreeEntry { path: path.to_owned(), kind, uid: 0, gid: 0, mode: 0o755 };
        for (number, path) in ["../../x", "link/x", "link", &absolute].into_iter().enumerate() {
            let root = outside.path().join(number.to_string());
            let tree = FileTree(vec![
                entry("", EntryKind::Folder),
                entry("link", EntryKind::Link(if path == "link" { absolute.clone() } else { "../..".to_owned() })),
                entry(path, EntryKind::File(FileBytes(Vec::new()))),
            ]);
            let written = Folder::create(&root).expect("a folder").write_tree(Path::new("tree"), &tree);
            assert!(written.is_err(), "{path}");
            assert!(!Path::new(&absolute).exists(), "{path}");
        }
    }
}
