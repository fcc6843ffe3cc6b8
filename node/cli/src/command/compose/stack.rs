//! The project that a verb acts on: its stack's name, its files if there are any, and the services that the user named.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{DeployBody, ListServices, ServiceRow, WrittenBody};
use dunlin_compose::{Outline, Project};
use dunlin_core::query::ServiceState;
use dunlin_gossip::model::ServiceName;

use crate::args::compose::{Progress, ProjectChoice};
use crate::args::{BuildFlags, StackSource};
use crate::client::Client;
use crate::command::project::Input;
use crate::command::{deploy, logs, target, write};
use crate::failure::{Failure, Kind};

/// How long a write waits for a second node. It is the default of the other commands.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const WRITE_TIMEOUT_MS: u64 = WRITE_TIMEOUT.as_secs() * 1_000;

pub(super) struct Stack<'a> {
    pub(super) client: &'a Client,
    pub(super) choice: &'a ProjectChoice,
    pub(super) name: String,
    /// True if the command line gives that name.
    is_name_typed: bool,
    /// The services that the user has named, without the stack's name.
    pub(super) named: Vec<String>,
    /// The files, or why there are none.
    files: Result<Files, Failure>,
}

pub(super) struct Files {
    pub(super) input: Input,
    pub(super) outline: Outline,
    /// The active profiles, including those of the named services.
    profiles: Vec<String>,
}

/// A parsed project, and the services of it that a verb acts on.
pub(super) struct Selection {
    pub(super) project: Project,
    pub(super) chosen: BTreeSet<ServiceName>,
}

impl<'a> Stack<'a> {
    /// Finds the project. `-p`, or names of the form `STACK/SERVICE`, make its files optional.
    pub(super) fn open(client: &'a Client, choice: &'a ProjectChoice, names: &[String]) -> Result<Self, Failure> {
        let mut stacks: BTreeSet<&str> = names.iter().filter_map(|name| Some(name.split_once('/')?.0)).collect();
        let is_qualified = !stacks.is_empty();
        stacks.extend(choice.project_name.as_deref());
        if stacks.len() > 1 {
            let all = Vec::from_iter(stacks).join(" and ");
            return Err(Failure::usage(format!("the command names the stacks {all}"), "run it once for each"));
        }
        let named: Vec<String> = names.iter().filter_map(|name| name.rsplit('/').next()).map(str::to_owned).collect();
        let mut files = read_files(choice, &named);
        let of_files = files.as_ref().ok().and_then(|files| files.outline.stack.clone());
        let name = match stacks.first().map(|&name| name.to_owned()).or_else(|| of_files.clone()) {
            Some(name) => name,
            None => match (target::variable("COMPOSE_PROJECT_NAME"), &files) {
                (Some(name), _) => name,
                (None, Err(failure)) => return Err(failure.clone()),
                (None, Ok(_)) => return Err(Failure::usage("the project has no name", "give one with -p NAME")),
            },
        };
        if let Err(failure) = &files
            && !choice.file.is_empty()
        {
            return Err(failure.clone());
        }
        let is_nameless = files.as_ref().is_ok_and(|files| files.input.is_nameless(&files.outline));
        if is_qualified && !is_nameless && of_files.is_some_and(|other| other != name) {
            files = Err(Failure::usage(format!("this folder's project is not {name}"), "run this in its folder"));
        }
        Ok(Self { client, choice, name, is_name_typed: !stacks.is_empty(), named, files })
    }

    pub(super) fn files(&self) -> Result<&Files, Failure> {
        self.files.as_ref().map_err(Failure::clone)
    }

    /// The outline that limits the verbs which act on deployed services. As under Docker Compose, `-p` without `-f`
    /// means the whole stack: the current folder may have another project.
    pub(super) fn scope(&self) -> Option<&Outline> {
        let is_named = self.choice.project_name.is_some() && self.choice.file.is_empty();
        self.files.as_ref().ok().filter(|_| !is_named).map(|files| &files.outline)
    }

    /// The name of a service in the cluster.
    pub(super) fn key(&self, service: impl std::fmt::Display) -> String {
        format!("{}/{service}", self.name)
    }

    /// Reports a step on standard error.
    pub(super) fn report(&self, text: &str) {
        if self.choice.progress != Progress::Quiet {
            logs::note(text);
        }
    }

    /// All deployed services of the stack.
    pub(super) fn fetch_services(&self) -> Result<Vec<ServiceRow>, Failure> {
        let mut rows = self.client.get(ListServices)?;
        rows.retain(|row| row.service.strip_prefix(&self.name).is_some_and(|rest| rest.starts_with('/')));
        Ok(rows)
    }

    /// The deployed services that the user has named, with their one-off jobs. Without names, all of them.
    pub(super) fn fetch_named(&self) -> Result<Vec<ServiceRow>, Failure> {
        let mut rows = self.fetch_services()?;
        let is_in_file = |name: &str| self.files.as_ref().is_ok_and(|files| files.outline.profiles.contains_key(name));
        let is_known = |name: &&String| is_in_file(name) || rows.iter().any(|row| short_name(row) == *name);
        if let Some(unknown) = self.named.iter().find(|name| !is_known(name)) {
            return Err(no_such_service(unknown));
        }
        let is_named =
            |row: &ServiceRow| self.named.iter().any(|name| [short_name(row), origin(row)].contains(&&**name));
        rows.retain(|row| self.named.is_empty() || is_named(row));
        Ok(rows)
    }

    /// The services of [`Self::fetch_named`]. Without names, it leaves out those that are not active in the file.
    pub(super) fn fetch_active(&self) -> Result<Vec<ServiceRow>, Failure> {
        let mut rows = self.fetch_named()?;
        if let Some(outline) = self.scope().filter(|_| self.named.is_empty()) {
            if !outline.is_complete {
                eprintln!(
                    "warning: the Compose files have errors, so services may be missed; see `dunlin compose config`"
                );
            }
            rows.retain(|row| list_owners(origin(row)).any(|name| outline.active.contains(name)));
        }
        Ok(rows)
    }

    /// The deployed services that the file has in no profile, and the one-off jobs that have ended.
    pub(super) fn fetch_orphans(&self) -> Result<Vec<ServiceRow>, Failure> {
        let Ok(files) = &self.files else { return Ok(Vec::new()) };
        let mut rows = self.fetch_services()?;
        let is_in_file =
            |row: &ServiceRow| list_owners(origin(row)).any(|name| files.outline.profiles.contains_key(name));
        rows.retain(|row| !is_in_file(row) || (row.run_of.is_some() && is_over(row)));
        Ok(rows)
    }

    /// Parses the project, and chooses the named services or else all.
    pub(super) fn select(&self, with_dependencies: bool) -> Result<Selection, Failure> {
        self.select_in(&self.files()?.input, with_dependencies)
    }

    /// Works as [`Self::select`] does, on files that the caller has extended.
    pub(super) fn select_in(&self, input: &Input, with_dependencies: bool) -> Result<Selection, Failure> {
        // A piped project must get the same folder as under `dunlin deploy`, which depends on where its name is from.
        let name = (self.is_name_typed || !input.is_piped()).then_some(&self.name);
        let (_, project) = input.read_project(name, &self.files()?.profiles)?;
        let find =
            |name: &String| project.services.keys().find(|it| it.as_str() == name).ok_or_else(|| no_such_service(name));
        let mut open: Vec<&ServiceName> = self.named.iter().map(find).collect::<Result<_, _>>()?;
        if open.is_empty() {
            open.extend(project.services.keys());
        }
        let mut chosen = BTreeSet::new();
        while let Some(name) = open.pop() {
            let Some(service) = project.services.get(name) else { continue };
            let is_new = chosen.insert(name.clone());
            if is_new && with_dependencies {
                open.extend(service.spec.depends_on.iter().map(|first| &first.service));
                open.extend(service.spec.workload.peers().map(|(peer, _)| peer));
            }
        }
        Ok(Selection { project, chosen })
    }

    /// Builds and pushes what the chosen services need, and returns the whole project as a request.
    pub(super) fn prepare(
        &self,
        selection: Selection,
        flags: BuildFlags,
        source: &StackSource,
    ) -> Result<DeployBody, Failure> {
        let Selection { mut project, chosen } = selection;
        let others: Vec<_> = project.services.extract_if(.., |name, _| !chosen.contains(name)).collect();
        for (unused, _) in
            project.externals.extract_if(.., |_, it| !it.mounts.iter().any(|(name, _)| chosen.contains(name)))
        {
            project.warnings.retain(|warning| warning.key != unused);
        }
        let reused_builds = deploy::provide_inputs(self.client, &self.name, &mut project, flags)?;
        project.services.extend(others);
        let body = deploy::build_body(self.name.clone(), project, source, self.client, Some(self.client))?;
        Ok(DeployBody { reused_builds, timeout_ms: WRITE_TIMEOUT_MS, ..body })
    }
}

fn read_files(choice: &ProjectChoice, named: &[String]) -> Result<Files, Failure> {
    let input = Input::load_quietly(&choice.file, &choice.options)?;
    let stack = choice.project_name.as_ref();
    let merge = |profiles: &[String]| match input.outline(stack, profiles) {
        Some(outline) => Ok(outline),
        None => input.read_project(stack, profiles).and_then(|_| Err(Failure::failed("the Compose file is empty"))),
    };
    let mut profiles = choice.profile.clone();
    let mut outline = merge(&profiles)?;
    // Naming a service enables its profiles.
    let inactive = named.iter().filter(|name| !outline.active.contains(*name));
    let implied: Vec<String> = inactive.filter_map(|name| outline.profiles.get(name)).flatten().cloned().collect();
    if !implied.is_empty() {
        profiles.extend(input.variable("COMPOSE_PROFILES").filter(|_| choice.profile.is_empty()));
        profiles.extend(implied);
        outline = merge(&profiles)?;
    }
    Ok(Files { input, outline, profiles })
}

pub(super) fn no_such_service(name: &str) -> Failure {
    Failure::usage(format!("no such service: {name}"), "`dunlin compose config --services` lists them")
}

/// A service's name without that of its stack.
pub(super) fn short_name(row: &ServiceRow) -> &str {
    row.service.rsplit('/').next().unwrap_or_default()
}

/// The name in the Compose file from which a service or a one-off job comes.
pub(super) fn origin(row: &ServiceRow) -> &str {
    row.run_of.as_deref().unwrap_or_else(|| short_name(row))
}

/// The names under which a file may have a service: its own, and for a step of `pre_start` that of the step's service.
pub(super) fn list_owners(name: &str) -> impl Iterator<Item = &str> {
    [name].into_iter().chain(dunlin_compose::find_step_owner(name))
}

/// True for a job that has finished.
pub(super) fn is_over(row: &ServiceRow) -> bool {
    row.is_job() && matches!(row.state(), Some(ServiceState::Complete | ServiceState::Failed))
}

/// Prints the remarks of a write, and fails if it is on too few nodes.
pub(super) fn confirm(written: WrittenBody) -> Result<WrittenBody, Failure> {
    write::print_remarks(&written);
    if written.missing() > 0 {
        return Err(Failure::new(Kind::TimedOut, write::describe_durability(&written), "dunlin nodes shows why"));
    }
    Ok(written)
}
