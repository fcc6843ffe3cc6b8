//! Finds the Compose files and the variables of a project, in the order in which Docker Compose looks for them.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use dunlin_compose::{Source, decode_text};

use super::{STDIN, Variables, problems_failure, read_if_present};
use crate::args::ProjectOptions;
use crate::failure::Failure;

/// The default file names. Docker Compose reads the first one that exists.
const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The override file names. Docker Compose merges the first one that exists into the default file.
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// Where a project is.
pub(super) struct Location {
    /// Its Compose files in the order of merging, at least one.
    pub(super) files: Vec<PathBuf>,
    /// The project directory, or `None` if the only file is standard input.
    pub(super) folder: Option<PathBuf>,
    /// The variables of its `.env` files.
    pub(super) variables: BTreeMap<String, String>,
    /// A message that names the chosen files, if they are not obvious from the command and the current directory.
    pub(super) notice: Option<String>,
}

/// Locates a project. `here` is the current folder, and may be empty.
///
/// # Errors
/// There is no Compose file, or a file of variables cannot be read.
pub(super) fn locate(
    paths: &[PathBuf],
    options: &ProjectOptions,
    here: &Path,
    environment: Variables<'_>,
) -> Result<Location, Failure> {
    if let Some(folder) = options.project_directory.as_ref().filter(|folder| !folder.is_dir()) {
        let what = format!("--project-directory {}: there is no such folder", folder.display());
        return Err(Failure::usage(what, "name the folder to which the paths in the Compose file are relative"));
    }
    let folder_of = |files: &[PathBuf]| {
        let first = files.iter().find(|file| *file != Path::new(STDIN));
        options.project_directory.as_deref().or_else(|| first?.parent()).map(Path::to_path_buf)
    };
    let start = folder_of(paths).unwrap_or_else(|| here.to_path_buf());
    let env_files = named_env_files(options, here, environment);
    let is_disabled = environment("COMPOSE_DISABLE_ENV_FILE").is_some_and(|value| is_true(&value));
    let uses_dotenv = env_files.is_empty() && !is_disabled;
    let mut variables =
        if uses_dotenv { read_dotenv(&start, environment)? } else { read_env_files(&env_files, environment)? };
    let known = |key: &str| environment(key).or_else(|| variables.get(key).cloned());
    let (files, mut notice) = if paths.is_empty() { find_files(&start, here, &known)? } else { (paths.to_vec(), None) };
    let folder = folder_of(&files);
    // The project may be in another directory than the search started in. Its own `.env` then adds unset variables.
    if let Some(folder) = folder.as_deref().filter(|folder| uses_dotenv && *folder != start) {
        let mut own = read_dotenv(folder, &known)?;
        // Docker Compose ignores this too. Warn, because the variable may be what keeps a developer's override file out
        // of production.
        if own.contains_key("COMPOSE_FILE") && known("COMPOSE_FILE").is_none() {
            let ignored =
                format!("\nwarning: COMPOSE_FILE in {}/.env applies only when run from that folder", folder.display());
            notice = notice.map(|notice| notice + &ignored);
        }
        own.append(&mut variables);
        variables = own;
    }
    Ok(Location { files, folder, variables, notice })
}

fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "1" | "t" | "true")
}

/// The files of `--env-file`, or else of `COMPOSE_ENV_FILES`.
fn named_env_files(options: &ProjectOptions, here: &Path, environment: Variables<'_>) -> Vec<PathBuf> {
    if !options.env_file.is_empty() {
        return options.env_file.clone();
    }
    let names = environment("COMPOSE_ENV_FILES").unwrap_or_default();
    names.split(',').filter(|name| !name.is_empty()).map(|name| here.join(name)).collect()
}

/// The files of `COMPOSE_FILE`, or else those with the usual names in `start` or the nearest folder above it.
fn find_files(start: &Path, here: &Path, variables: Variables<'_>) -> Result<(Vec<PathBuf>, Option<String>), Failure> {
    let separator = variables("COMPOSE_PATH_SEPARATOR").filter(|text| !text.is_empty()).unwrap_or_else(|| ":".into());
    let names = variables("COMPOSE_FILE").unwrap_or_default();
    let names: Vec<&str> = names.split(&separator).filter(|name| !name.is_empty()).collect();
    if !names.is_empty() {
        let notice = format!("COMPOSE_FILE names {}", names.join(", "));
        return Ok((names.into_iter().map(|name| here.join(name)).collect(), Some(notice)));
    }
    let mut absolute = Path::new(&variables("PWD").unwrap_or_default()).join(start);
    if absolute.components().any(|part| part == Component::ParentDir) {
        absolute = absolute.canonicalize().unwrap_or(absolute);
    }
    for folder in std::iter::once(start).chain(absolute.ancestors().skip(1)) {
        let first = |names: &[&str]| names.iter().map(|name| folder.join(name)).find(|path| path.is_file());
        let Some(file) = first(&NAMES) else { continue };
        let over = first(&OVERRIDES);
        let notice = match &over {
            Some(over) => Some(format!("{} is merged into {}", over.display(), file.display())),
            None => (folder != start).then(|| format!("reading {}", file.display())),
        };
        return Ok((std::iter::once(file).chain(over).collect(), notice));
    }
    let what = format!("there is no compose.yaml or docker-compose.yml in {} or above it", absolute.display());
    Err(Failure::usage(what, "name the Compose file with -f FILE"))
}

/// Reads a folder's `.env`, if it has one. A directory of that name, such as a Python virtual environment, is ignored.
fn read_dotenv(folder: &Path, given: Variables<'_>) -> Result<BTreeMap<String, String>, Failure> {
    let file = Some(folder.join(".env")).filter(|file| file.exists() && !file.is_dir());
    read_env_files(file.as_slice(), given)
}

/// Reads variables from these files and prints their warnings. Later files override earlier ones.
fn read_env_files(files: &[PathBuf], given: Variables<'_>) -> Result<BTreeMap<String, String>, Failure> {
    let mut texts = Vec::new();
    for file in files {
        let name = file.display().to_string();
        let bytes = read_if_present(&name).and_then(|bytes| bytes.ok_or_else(|| "there is no such file".to_owned()));
        let remedy = "make it readable, or name another file of variables with --env-file FILE";
        let bytes = bytes.map_err(|why| Failure::usage(format!("{name}: {why}"), remedy))?;
        let text = decode_text(&bytes).map_err(|error| Failure::usage(format!("{name}: {error}"), error.remedy()))?;
        texts.push((name, text));
    }
    let sources: Vec<Source<'_>> = texts.iter().map(|(file, text)| Source { file, text }).collect();
    let found = dunlin_compose::dotenv(&sources, given).map_err(problems_failure)?;
    found.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(found.variables)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn folder_with(files: &[(&str, &str)]) -> TempDir {
        let dir = TempDir::new().expect("a folder");
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
            std::fs::write(path, text).expect("a file");
        }
        dir
    }

    fn locate_from(here: &Path, options: &ProjectOptions, environment: &[(&str, &str)]) -> Result<Location, Failure> {
        locate(&[], options, here, &|key| {
            environment.iter().find(|(name, _)| *name == key).map(|(_, value)| (*value).to_owned())
        })
    }

    fn located(here: &Path, environment: &[(&str, &str)]) -> Location {
        locate_from(here, &ProjectOptions::default(), environment).expect("a project")
    }

    fn paths(dir: &TempDir, names: &[&str]) -> Vec<PathBuf> {
        names.iter().map(|name| dir.path().join(name)).collect()
    }

    #[test]
    fn default_file_is_found_with_its_override() {
        let dir = folder_with(&[("docker-compose.yml", ""), ("compose.override.yaml", "")]);
        assert_eq!(located(dir.path(), &[]).files, paths(&dir, &["docker-compose.yml", "compose.override.yaml"]));
    }

    #[test]
    fn compose_file_variable_replaces_default_file_and_override() {
        let dir = folder_with(&[("compose.yaml", ""), ("compose.override.yaml", ""), (".env", "COMPOSE_FILE=a:b")]);
        assert_eq!(located(dir.path(), &[]).files, paths(&dir, &["a", "b"]));
        let environment = [("COMPOSE_FILE", "c:d;e"), ("COMPOSE_PATH_SEPARATOR", ";")];
        assert_eq!(located(dir.path(), &environment).files, paths(&dir, &["c:d", "e"]));
    }

    #[test]
    fn file_option_overrides_compose_file_variable() {
        let dir = folder_with(&[(".env", "COMPOSE_FILE=a")]);
        let files = paths(&dir, &["b"]);
        let found = locate(&files, &ProjectOptions::default(), dir.path(), &|_| None).expect("a project");
        assert_eq!(found.files, files);
    }

    #[test]
    fn project_in_parent_folder_adds_its_dotenv_below_current_one() {
        let dir = folder_with(&[("compose.yaml", ""), (".env", "A=top\nB=top"), ("x/y/.env", "A=here")]);
        let found = located(&dir.path().join("x/y"), &[]);
        assert_eq!(found.folder.as_deref(), Some(dir.path()));
        assert_eq!((found.variables["A"].as_str(), found.variables["B"].as_str()), ("here", "top"));
        assert!(found.notice.is_some_and(|notice| notice.ends_with("compose.yaml")));
    }

    #[test]
    fn compose_file_variable_of_parent_folder_is_ignored_with_warning() {
        let dir = folder_with(&[("compose.yaml", ""), (".env", "COMPOSE_FILE=prod.yaml"), ("x/other", "")]);
        let found = located(&dir.path().join("x"), &[]);
        assert_eq!(found.files, paths(&dir, &["compose.yaml"]));
        assert!(found.notice.is_some_and(|notice| notice.contains("warning: COMPOSE_FILE in")));
    }

    #[test]
    fn named_env_files_replace_dotenv_and_later_one_wins() {
        let dir = folder_with(&[("compose.yaml", ""), (".env", "D=1"), ("a", "A=a\nB=a"), ("b", "A=b\nC=$A$B")]);
        let values = |found: Location| found.variables.into_values().collect::<Vec<_>>();
        assert_eq!(values(located(dir.path(), &[("COMPOSE_ENV_FILES", "a,b")])), ["b", "a", "ba"]);
        let options = ProjectOptions { env_file: paths(&dir, &["a"]), project_directory: None };
        let found = locate_from(dir.path(), &options, &[("COMPOSE_ENV_FILES", "b")]).expect("a project");
        assert_eq!(values(found), ["a", "a"]);
        assert_eq!(values(located(dir.path(), &[("COMPOSE_DISABLE_ENV_FILE", "1")])), [""; 0]);
    }

    #[test]
    fn project_directory_holds_default_file_and_dotenv() {
        let dir = folder_with(&[("compose.yaml", ""), ("x/compose.yaml", ""), ("x/.env", "A=x")]);
        let options = ProjectOptions { env_file: Vec::new(), project_directory: Some(dir.path().join("x")) };
        let found = locate_from(dir.path(), &options, &[]).expect("a project");
        assert_eq!(found.files, paths(&dir, &["x/compose.yaml"]));
        assert_eq!(found.variables["A"], "x");
    }

    #[test]
    fn unreadable_env_file_is_refused_with_its_cause() {
        let dir = folder_with(&[("compose.yaml", "")]);
        std::fs::write(dir.path().join("latin"), b"A=1\nB=f\xfcr").expect("a file");
        std::fs::write(dir.path().join("wide"), b"\xff\xfe\0\0A\0\0\0").expect("a file");
        for (name, cause) in [
            ("gone", "gone: there is no such file"),
            ("latin", "latin: line 2 is not UTF-8, probably Latin-1"),
            ("wide", "wide: line 1 has a NUL"),
        ] {
            let found = locate_from(dir.path(), &ProjectOptions::default(), &[("COMPOSE_ENV_FILES", name)]);
            assert!(found.is_err_and(|failure| failure.message().contains(cause)), "{name}");
        }
    }
}
