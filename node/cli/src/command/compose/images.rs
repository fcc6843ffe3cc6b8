//! The verbs about images: `images`, `pull` and `build`.

use std::collections::BTreeSet;

use dunlin_api::LookUpDigest;
use dunlin_api::session::{ContainerImage, Operation};
use serde_json::json;

use super::format::{self, Columns, Json};
use super::stack::{Selection, Stack};
use super::{containers, operation};
use crate::args::compose::{Build, Form, Pull};
use crate::command::{build, deploy, exec, pulls};
use crate::failure::{Failure, Kind};
use crate::render::table::size;

pub(super) fn list(stack: &Stack<'_>, form: &Form) -> Result<(), Failure> {
    const COLUMNS: Columns = &[
        ("CONTAINER", "ContainerName"),
        ("REPOSITORY", "Repository"),
        ("TAG", "Tag"),
        ("PLATFORM", "Platform"),
        ("IMAGE ID", "ShortID"),
        ("SIZE", "ShownSize"),
    ];
    let mut rows = Vec::new();
    let mut ids = BTreeSet::new();
    for container in containers::list(stack)? {
        if !container.is_running() || container.allocation.as_ref().is_none_or(|row| row.image.is_none()) {
            continue;
        }
        let ContainerImage { id, platform, bytes } = operation::ask(stack.client, &container, Operation::Image)?;
        let name = container.image().split('@').next().unwrap_or_default();
        let (repository, tag) = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((name, "latest"));
        let digits = id.rsplit(':').next().unwrap_or_default().to_owned();
        rows.push(json!({
            "ID": id,
            "ShortID": digits.get(..12),
            "ContainerName": container.name(),
            "Repository": repository,
            "Tag": tag,
            "Platform": platform,
            "Size": bytes,
            "ShownSize": size(bytes),
        }));
        ids.insert(digits);
    }
    if form.quiet { format::print_lines(ids) } else { format::print(&rows, &form.format, COLUMNS, Json::Array) }
}

/// Checks that the registries have the images, and marks their services for an update. The nodes that will need an
/// image are not known before the deploy.
pub(super) fn pull(stack: &Stack<'_>, args: &Pull) -> Result<(), Failure> {
    let Selection { project, chosen } = stack.select(args.include_deps)?;
    let mut missing = Vec::new();
    let mut offered = Vec::new();
    for (name, service) in project.services.iter().filter(|(name, _)| chosen.contains(*name)) {
        let build = project.builds.get(name);
        let is_built =
            build.is_some_and(|build| args.ignore_buildable || !build.has_image_key || build.is_always_built);
        let Some(image) = service.spec.workload.image().filter(|image| image.may_pull() && !is_built) else { continue };
        let image = &image.image;
        match stack.client.get(LookUpDigest { image: image.clone() }).map(|found| found.digest) {
            Ok(Some(digest)) => {
                let has_policy = project.pulls.contains_key(name);
                offered.extend((!has_policy).then_some(name));
                if !args.quiet {
                    let outcome = if has_policy { "`up` follows its pull_policy" } else { "`up` runs it" };
                    stack.report(&format!("{name}: {image} is {digest}; {outcome}"));
                }
            }
            failed => {
                let why = failed.err().map_or_else(|| "no registry offers it".to_owned(), |it| it.message().to_owned());
                eprintln!("warning: {name}: {image}: {why}");
                missing.extend(build.is_none().then(|| name.to_string()));
            }
        }
    }
    pulls::mark(stack.client, &stack.name, &offered)?;
    if missing.is_empty() || args.ignore_pull_failures {
        return Ok(());
    }
    let what = format!("cannot find the image of {}", missing.join(", "));
    Err(Failure::new(Kind::Failed, what, "check its name; `dunlin registry login HOST` opens a private registry"))
}

pub(super) fn build(stack: &Stack<'_>, args: &Build) -> Result<(), Failure> {
    let Selection { mut project, chosen } = stack.select(args.with_dependencies)?;
    deploy::print_warnings(&mut project);
    project.services.retain(|name, _| chosen.contains(name) && project.builds.contains_key(name));
    if project.services.is_empty() {
        eprintln!("warning: no services to build");
        return Ok(());
    }
    let arguments = exec::parse_environment(&args.build_arg)?;
    for build in project.builds.values_mut() {
        build.args.extend(arguments.clone());
        build.no_cache |= args.no_cache;
        build.pull |= args.pull;
    }
    build::build_locally(&project, args.quiet)
}
