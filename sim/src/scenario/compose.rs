//! The `compose` key of a scenario: a Compose file, by path or inline. The parser is the one that `dunlin deploy` uses.

use std::collections::BTreeMap;

use dunlin_compose::{ParseOptions, Project, Source};
use dunlin_core::data::deploy::{Cluster, Deploy, LocalPath, Survey};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::Waves;

use super::model::line;
use super::notation::TEXT;
use super::service::behaviour_keys;
use super::syntax::{Mapping, Maybe, Syntax as _};
use super::waves::MAX_FIRST_WAVE;
use super::yaml::Value;
use super::{ServiceLine, WaveLine};
use crate::world::queue::{MS, Nanos};

/// Parses `compose` into its services and, if the file configures them, its waves.
pub(super) fn read(value: &Value<'_>, hosts: u32) -> Result<(Vec<ServiceLine>, Option<WaveLine>), String> {
    let place = value.error("cannot be run");
    let reader = value.reader;
    let mut map = value.map()?.check_keys(&["file", "text", "directory", "variables", "processes"])?;
    let variables = map.take("variables").map_or(Ok(BTreeMap::new()), |all| all.table(Value::text))?;
    let folder = Maybe(&TEXT).take(&mut map, "directory")?;
    let mut over = Vec::new();
    let (name, text, error) = match (map.take("file"), map.take("text")) {
        (Some(file), None) => {
            let files = if file.is_list() { file.items()? } else { vec![file.clone()] };
            let (first, rest) = files.split_first().ok_or_else(|| file.error("names no file"))?;
            for later in rest {
                over.push(later.file()?.0);
            }
            let (name, text) = first.file()?;
            (name, text, file.error("cannot be run"))
        }
        (None, Some(text)) => ("compose".to_owned(), text.text()?, text.error("cannot be run")),
        _ => {
            return Err(format!("{place}; give either `file: compose.yaml` or `text: |` followed by the file's text"));
        }
    };
    let named = |path: &str| Ok::<_, String>(reader(path).ok().map(|(_, text)| text));
    let source = Source { file: &name, text: &text };
    let beside = ParseOptions { overrides: &over, folder: folder.as_deref(), ..ParseOptions::default() };
    let project =
        dunlin_compose::parse_with(source, beside, &|key| variables.get(key).cloned(), &named).map_err(|problems| {
            let all: Vec<String> = problems.iter().map(ToString::to_string).collect();
            format!("{error}:\n{}", all.join("\n"))
        })?;
    let project = with_folder_homes(project, &|path| reader(path).is_ok());
    let mut lines = services(&project);
    if let Some(processes) = map.take("processes") {
        for (name, value) in processes.map()?.all() {
            let found = lines.iter_mut().find(|line| line.name == name);
            let found = found.ok_or_else(|| value.error("is not a service of the Compose file"))?;
            found.behaviour = Mapping { defaults: found.behaviour, keys: behaviour_keys }.read(&value)?;
        }
    }
    Ok((lines, project.waves.map(|asked| waves(asked, hosts))))
}

/// Pins each service to the local folders that it writes to, as a first deploy does. A path that the reader can load is
/// a file. Files are shipped with the deploy and pin nothing.
fn with_folder_homes(mut project: Project, is_file: &dyn Fn(&str) -> bool) -> Project {
    // `PWD` is not set, so a relative path was resolved against the root instead of the current folder.
    let is_folder = |path: &str| !is_file(path) && !is_file(path.trim_start_matches('/'));
    let folders = project.paths.iter().filter(|(path, usage)| usage.is_beside && is_folder(path));
    let paths = folders.map(|(path, usage)| (path.clone(), LocalPath { usage: *usage, ..LocalPath::default() }));
    let cluster = Cluster::empty();
    let deploy = Deploy::new(
        crate::operators::stack(),
        project.services.clone(),
        paths.collect_map(),
        &Default::default(),
        &cluster,
    );
    if let Ok(decided) = deploy.decide(&cluster, &Survey::new()) {
        project.services = decided.services;
    }
    project
}

fn services(project: &Project) -> Vec<ServiceLine> {
    let mut lines = Vec::new();
    for (name, service) in &project.services {
        let mut service = service.clone();
        // The simulator has a single stack. An affinity that names the project's own stack refers to that stack.
        for affinity in &mut service.spec.placing.affinities {
            if affinity.stack == project.name {
                affinity.stack = None;
            }
        }
        lines.push(line(name.as_str(), service, project.policies.get(name).copied().unwrap_or_default()));
    }
    lines
}

fn waves(asked: Waves, hosts: u32) -> WaveLine {
    let first = u32::try_from(asked.first.of(usize::try_from(hosts).unwrap_or(usize::MAX))).unwrap_or(u32::MAX);
    let wait = u64::try_from(asked.wait.as_nanos()).unwrap_or(Nanos::MAX) / MS * MS;
    WaveLine { first: first.clamp(1, MAX_FIRST_WAVE), wait }
}
