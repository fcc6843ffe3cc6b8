//! Finds the project to move, and the files and profiles with which Docker Compose has read it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dunlin_compose::Project;
use dunlin_core::text::listed;
use dunlin_core::text::quoted;

use super::containers::{self, Container};
use crate::args::{MoveIn, ProjectOptions, StackSource};
use crate::command::project::{self, Input};
use crate::failure::Failure;

const NAME_REMEDY: &str = "name the project as `docker compose ls` shows it: dunlin move-in PROJECT";

/// The name of the project that the user has named, or else of the one in the current folder or above it.
pub(super) fn find_name(args: &MoveIn) -> Result<String, Failure> {
    if let Some(name) = &args.name {
        return Ok(name.clone());
    }
    let all = containers::list_all()?;
    let start = args.project.project_directory.as_deref().or_else(|| args.file.first()?.parent());
    let start = resolve(&start.unwrap_or_else(|| Path::new("")).join("."));
    // A folder with a Compose file of its own does not belong to a project above it.
    let own_folder = Input::load_quietly(&args.file, &args.project).ok();
    let own_folder = own_folder.and_then(|input| Some(resolve(&input.folder()?.join("."))));
    let folder = own_folder.unwrap_or(start);

    let here = all.iter().filter(|summary| !summary.folder.is_empty() && resolve(Path::new(&summary.folder)) == folder);
    let mut names = Vec::from_iter(here.map(|summary| summary.project.clone()).collect::<BTreeSet<_>>());
    if names.len() > 1 {
        return Err(Failure::usage(format!("Compose runs several projects from here: {}", listed(names)), NAME_REMEDY));
    }
    if let Some(name) = names.pop() {
        return Ok(name);
    }
    // The project may have moved in already. One of that name from another folder is not meant.
    let name = project::outline_here().and_then(|outline| outline.stack);
    let is_free = |name: &String| all.iter().all(|summary| summary.project != *name || summary.folder.is_empty());
    let unknown = || Failure::usage(format!("Compose has no containers from {}", folder.display()), NAME_REMEDY);
    name.filter(is_free).ok_or_else(unknown)
}

/// A path without symbolic links, if it exists.
pub(super) fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// The arguments with which a deploy reads the project as Compose has.
pub(super) struct Source(pub(super) StackSource);

impl Source {
    /// Reads the project. The labels of its newest container name the files, because `up` leaves an unchanged container
    /// with those of an earlier command.
    pub(super) fn read(stack: &str, containers: &[Container], args: &MoveIn) -> Result<(Self, Project), Failure> {
        let replicas = containers.iter().filter(|container| container.service().is_some());
        let Some(newest) = replicas.max_by_key(|container| &container.created_at) else {
            let remedy = "start it with `docker compose up -d`; after `down`, `dunlin deploy` finds its named volumes";
            return Err(Failure::usage(format!("Compose has no containers of a project {stack} on this host"), remedy));
        };
        let folder = Path::new(newest.label("project.working_dir"));
        let config_files = newest.label("project.config_files");
        let or_labelled = |given: &[PathBuf], label: &str| {
            if given.is_empty() { split_paths(label, config_files, folder) } else { given.to_vec() }
        };
        let project = ProjectOptions {
            env_file: or_labelled(&args.project.env_file, newest.label("project.environment_file")),
            project_directory: args
                .project
                .project_directory
                .clone()
                .or_else(|| folder.is_dir().then(|| folder.into())),
        };
        let file = or_labelled(&args.file, config_files);
        if file.iter().any(|file| file == Path::new("-")) {
            return Err(Failure::usage("the project was read from standard input", "name its file with -f FILE"));
        }
        let input = Input::load_quietly(&file, &project)?;

        let stack = Some(stack.to_owned());
        let profile = choose_profiles(&input, stack.as_ref(), containers, &args.profile);
        let (_, parsed) = input.read_project(stack.as_ref(), &profile)?;
        let file = input.files.iter().map(|file| PathBuf::from(&file.name)).collect();
        Ok((Self(StackSource { file, project, stack, profile, ..StackSource::default() }), parsed))
    }

    /// The command that deploys the project again, with only the options that differ from the defaults in its folder.
    pub(super) fn describe_deploy(&self) -> String {
        let StackSource { file, project, stack, profile, .. } = &self.0;
        let first_folder = file.first().and_then(|file| file.parent()).unwrap_or_else(|| Path::new(""));
        let folder = resolve(&project.project_directory.as_deref().unwrap_or(first_folder).join("."));
        let show = |path: &Path| quoted(&path.trim_prefix(&folder).to_string_lossy());
        let files: Vec<PathBuf> = file.iter().map(|file| resolve(file)).collect();
        let mut env_files: Vec<PathBuf> = project.env_file.iter().map(|file| resolve(file)).collect();
        if env_files == [resolve(&folder.join(".env"))] {
            env_files.clear();
        }

        let options = ProjectOptions { env_file: env_files.clone(), project_directory: Some(folder.clone()) };
        let found = Input::load_quietly(&[], &options).ok();
        let found = found.iter().flat_map(|input| &input.files).map(|file| resolve(Path::new(&file.name)));
        let outline = Input::load_quietly(&files, &options).ok().and_then(|input| input.outline(None, &[]));

        let mut words = vec![format!("cd {} && dunlin deploy", quoted(&folder.to_string_lossy()))];
        if !found.eq(files.iter().cloned()) {
            words.extend(files.iter().map(|file| format!("-f {}", show(file))));
        }
        if resolve(&first_folder.join(".")) != folder {
            words.push("--project-directory .".to_owned());
        }
        words.extend(env_files.iter().map(|file| format!("--env-file {}", show(file))));
        if outline.and_then(|outline| outline.stack) != *stack {
            words.extend(stack.iter().map(|stack| format!("--stack {stack}")));
        }
        words.extend(profile.iter().map(|profile| format!("--profile {}", quoted(profile))));
        words.join(" ")
    }
}

/// Splits a label with a list of files.
///
/// Version 1 of Compose writes them relative to the folder of its command, which no label names. The first of
/// `config_files` lies in the project's folder, and so shows the way from there.
fn split_paths(label: &str, config_files: &str, folder: &Path) -> Vec<PathBuf> {
    let first = Path::new(config_files.split(',').next().unwrap_or_default());
    let way = first.parent().filter(|way| way.is_relative());
    let locate = |file: &str| match way.and_then(|way| Path::new(file).strip_prefix(way).ok()) {
        Some(inside) if file != "-" => folder.join(inside),
        _ => PathBuf::from(file),
    };
    label.split(',').filter(|file| !file.is_empty()).map(locate).collect()
}

/// The profiles that make the services of all running containers active. Empty if the project's variables do that.
fn choose_profiles(input: &Input, stack: Option<&String>, containers: &[Container], named: &[String]) -> Vec<String> {
    let Some(outline) = input.outline(stack, &[]) else { return named.to_vec() };
    let running: BTreeSet<&str> = containers.iter().filter(|it| it.may_run()).filter_map(Container::service).collect();
    // The profile that brings in the fewest services which Compose does not run.
    let count_others = |profile: &&String| {
        outline.profiles.iter().filter(|(name, all)| all.contains(profile) && !running.contains(name.as_str())).count()
    };
    let mut chosen = named.to_vec();
    for service in running.iter().filter(|service| !outline.active.contains(**service)) {
        let profiles = outline.profiles.get(*service).map_or(&[][..], Vec::as_slice);
        if !profiles.iter().any(|profile| chosen.contains(profile)) {
            chosen.extend(profiles.iter().min_by_key(count_others).cloned());
        }
    }
    if !chosen.is_empty() {
        // An option replaces the variable.
        let of_variable = input.variable("COMPOSE_PROFILES").unwrap_or_default();
        chosen.extend(of_variable.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(label: &str) -> Vec<String> {
        split_paths(label, label, Path::new("/srv/shop")).iter().map(|path| path.display().to_string()).collect()
    }

    #[test]
    fn absolute_files_stay_as_they_are() {
        assert_eq!(split("/etc/a.yml,/srv/shop/b.yml"), ["/etc/a.yml", "/srv/shop/b.yml"]);
    }

    #[test]
    fn relative_files_of_version_1_are_found_from_the_projects_folder() {
        for label in ["a.yml,env/b.yml", "shop/a.yml,shop/env/b.yml", "../a.yml,../env/b.yml"] {
            assert_eq!(split(label), ["/srv/shop/a.yml", "/srv/shop/env/b.yml"], "{label}");
        }
    }

    #[test]
    fn running_service_gets_the_profile_with_the_fewest_other_services() {
        let text =
            "services: {db: {image: i}, web: {image: i, profiles: [all, front]}, job: {image: i, profiles: [all]}}";
        let mut web = Container::default();
        web.labels.extend([("service", "web"), ("oneoff", "False")].map(|(a, b)| (a.to_owned(), b.to_owned())));
        let input = Input::from_text("compose.yaml", text);
        assert!(choose_profiles(&input, None, &[web.clone()], &[]).is_empty());

        web.state.is_running = true;
        assert_eq!(choose_profiles(&input, None, &[web], &[]), ["front"]);
    }
}
