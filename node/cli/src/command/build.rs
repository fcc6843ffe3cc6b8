//! The builds of a deploy: decides which images to build, builds them in order, and puts them into the cluster's store.

mod docker;

use std::collections::BTreeSet;

use dunlin_api::{GetIdentity, ImageRow, ListImages, LookUpDigest, Role, Transport as _};
use dunlin_compose::{Build, Project};
use dunlin_core::images::stored::{StoredImage, name_to_look_up, store_name};
use dunlin_core::images::uploads::{is_upload_of, strip_user};
use dunlin_core::images::{PullPolicy, Reference};
use dunlin_gossip::model::{Image, ServiceName, Workload};

use self::docker::Builder;
use super::image::{self, LocalImage, Usage};
use crate::args::BuildFlags;
use crate::client::Client;
use crate::failure::{Failure, Kind};

/// Where the nodes get the image of a service that has `build`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Source {
    /// A new build, through the store.
    NewBuild,
    /// The image that the local engine has, through the store.
    LocalImage,
    /// An image that the cluster's store has. The agent chooses which: the build that the stack runs, if it has one.
    Store,
    /// Wherever they would get it without `build`.
    Elsewhere,
}

/// The facts that decide the [`Source`] of one image.
struct Facts<'a> {
    build: &'a Build,
    flags: BuildFlags,
    policy: Option<PullPolicy>,
    may_pull: bool,
    local: Option<LocalImage>,
    is_stored: bool,
    /// True if the stack runs a stored image of this name.
    is_running: bool,
}

impl Facts<'_> {
    /// Decides as `docker compose up` does. The registry is queried only if its answer matters.
    fn source(&self, is_in_registry: impl FnOnce() -> bool) -> Source {
        let Self { build, flags, policy, may_pull, local, is_stored, is_running } = *self;
        if flags.build || (build.is_always_built && !flags.no_build) {
            return Source::NewBuild;
        }
        // Another project may have built under the same name.
        let local = local.filter(|local| *local != LocalImage::BuiltByDeploy || is_running || flags.no_build);
        let prefers_registry = matches!(policy, Some(PullPolicy::Always | PullPolicy::EverySeconds(_)));
        let checks_registry = match local {
            None => true,
            Some(LocalImage::BuiltByDeploy) => prefers_registry,
            Some(LocalImage::BuiltByHand) => prefers_registry || Reference::parse(&build.image).names_registry(),
            Some(LocalImage::FromRegistry) => false,
        };
        match local {
            _ if checks_registry && build.has_image_key && may_pull && is_in_registry() => Source::Elsewhere,
            Some(LocalImage::FromRegistry) if build.has_image_key => Source::Elsewhere,
            Some(LocalImage::BuiltByDeploy) if is_running => Source::Store,
            Some(_) => Source::LocalImage,
            None if flags.no_build && (is_stored || is_running) => Source::Store,
            None if flags.no_build => Source::Elsewhere,
            None => Source::NewBuild,
        }
    }
}

/// Builds the images that the project needs, uploads them, and points its services at the stored images. Returns
/// the services that got an earlier upload.
pub(super) fn build_images(
    client: &Client,
    stack: &str,
    project: &mut Project,
    flags: BuildFlags,
) -> Result<BTreeSet<ServiceName>, Failure> {
    let mut reused = BTreeSet::new();
    if project.builds.is_empty() {
        return Ok(reused);
    }
    let mut stored: Vec<ImageRow> = match client.get(ListImages) {
        Ok(stored) => stored,
        // An agent of the first version has no store.
        Err(failure) if !flags.build && project.builds.values().all(|build| build.has_image_key) => {
            eprintln!("warning: nothing is built, and nodes use each service's 'image': {}", failure.message());
            return Ok(reused);
        }
        Err(failure) => return Err(failure),
    };
    if client.transport().token().is_some() && client.get(GetIdentity)?.user.role == Role::Deploy {
        // For this role, the agent takes the plain name to mean the upload that the stack runs.
        for row in stored.iter_mut().filter(|row| row.services.iter().any(|it| it.split('/').next() == Some(stack))) {
            row.name = strip_user(&row.name).unwrap_or(&row.name).to_owned();
        }
    }
    let mut sources = match Builder::find() {
        Ok(builder) => Run { builder, project, flags, built: BTreeSet::new() }.build_all(client, stack, &stored)?,
        Err(why) => {
            check_without_builder(project, flags, &why)?;
            let source =
                |build: &Build| if flags.no_build || build.is_always_built { Source::Store } else { Source::Elsewhere };
            project.builds.iter().map(|(name, build)| (name.clone(), source(build))).collect()
        }
    };
    // Nothing is uploaded before every build has succeeded. New images come first, since services may share a name.
    sources.sort_by_key(|(_, source)| *source);
    for (name, source) in &sources {
        let Some(image) = project.builds.get(name).map(|build| build.image.clone()) else { continue };
        let is_running = find_stacks_running(&stored, &image).any(|running| running == stack);
        let reference = match (source, find_stored(&stored, &image)) {
            _ if containers_of(project, &image).next().is_none() => continue,
            (Source::NewBuild, _) => image::push(client, &image)?,
            (Source::LocalImage, _) => {
                // An image does not say from which project it was built by hand.
                if let Some(other) = find_stacks_running(&stored, &image).find(|other| *other != stack) {
                    eprintln!("warning: this host's {image} may be a build of stack {other}; --build makes a new one");
                }
                let pushed = image::push(client, &image)?;
                if is_running && Usage::fetch(client, stack, &image)?.has_left(&pushed) {
                    image::note_left_image(&image);
                    reused.extend(containers_of(project, &image).map(|(service, _)| service.clone()));
                } else if is_running && is_replaced_upload(&stored, stack, &pushed) {
                    eprintln!("warning: this host's {image} is an earlier upload, and replaces the build that runs");
                    eprintln!("  if that is wrong: `dunlin rollback {stack}/{name}`, and `docker rmi {image}`");
                }
                pushed
            }
            (Source::Store, Some(found)) => {
                reused.extend(containers_of(project, &image).map(|(service, _)| service.clone()));
                found.to_string()
            }
            // The agent finds the running upload by its plain name, unless a `pull_policy` keeps it from looking.
            (Source::Store, None) if is_running => {
                let policy = project.pulls.get(name);
                if project.services.get(name).is_some_and(|service| name_to_look_up(service, policy).is_none()) {
                    reused.insert(name.clone());
                }
                continue;
            }
            // The agent would prefer a stored build of this name, however old, unless the registry's runs already.
            (Source::Elsewhere, found)
                if is_running || (found.is_some() && !Usage::fetch(client, stack, &image)?.is_deployed()) =>
            {
                project.pulls.insert(name.clone(), PullPolicy::Always);
                continue;
            }
            (Source::Store | Source::Elsewhere, _) => continue,
        };
        for (_, container) in containers_of(project, &image) {
            container.image.clone_from(&reference);
        }
    }
    Ok(reused)
}

/// Builds the images of a project's services in the local engine. A later deploy takes each for one built by hand, and
/// so prefers it to the build that the stack runs.
pub(super) fn build_locally(project: &Project, is_quiet: bool) -> Result<(), Failure> {
    let builder = Builder::find().map_err(|why| Failure::failed(format!("cannot build: {why}")))?.by_hand(is_quiet);
    let mut run = Run { builder, project, flags: BuildFlags { build: true, no_build: false }, built: BTreeSet::new() };
    for name in start_order(project) {
        run.build(name)?;
        let image = project.builds.get(name).map(|build| &build.image);
        if let Some(image) = image.filter(|image| Reference::parse(image).names_registry()) {
            eprintln!("note: `up` takes {image} from its registry if it is there; push it, or give `up` --build");
        }
    }
    Ok(())
}

/// The stacks that run anybody's upload of this name, once for each of their services.
fn find_stacks_running<'a>(stored: &'a [ImageRow], image: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let name = store_name(image).ok();
    let rows =
        stored.iter().filter(move |row| !row.cached && name.as_ref().is_some_and(|name| is_upload_of(&row.name, name)));
    rows.flat_map(|row| &row.services).filter_map(|service| Some(service.split_once('/')?.0))
}

/// True if the store had this very image before, and the stack runs it no longer.
fn is_replaced_upload(stored: &[ImageRow], stack: &str, reference: &str) -> bool {
    let same = || stored.iter().filter(|row| reference.ends_with(&row.digest));
    same().next().is_some() && same().flat_map(|row| &row.services).all(|it| it.split('/').next() != Some(stack))
}

/// The image that was pushed last under this name.
fn find_stored(stored: &[ImageRow], image: &str) -> Option<StoredImage> {
    let name = store_name(image).ok()?;
    let row = stored.iter().find(|row| row.current && row.name == name)?;
    Some(StoredImage { name, digest: row.digest.clone() })
}

/// The project's containers that name this image.
fn containers_of<'a>(
    project: &'a mut Project,
    image: &'a str,
) -> impl Iterator<Item = (&'a ServiceName, &'a mut Image)> {
    project.services.iter_mut().filter_map(move |(name, service)| match &mut service.spec.workload {
        Workload::Docker(container) => (container.image == image).then_some((name, container)),
        Workload::Exec(_) => None,
    })
}

/// Without a builder, a deploy continues only if the nodes can get every image elsewhere.
fn check_without_builder(project: &Project, flags: BuildFlags, why: &str) -> Result<(), Failure> {
    if flags.no_build {
        return Ok(());
    }
    let mut builds = project.builds.iter().filter(|(name, _)| project.services.contains_key(*name));
    if let Some((name, _)) = builds.find(|(_, build)| flags.build || !build.has_image_key) {
        let remedy = "deploy from a host with Docker, or give --no-build to run what `dunlin image ls` has";
        return Err(Failure::new(Kind::Failed, format!("cannot build {name}: {why}"), remedy));
    }
    eprintln!("warning: nothing is built, and nodes use each service's 'image': {why}");
    Ok(())
}

/// True if a registry has the image; false if none answers. The agent sends the query, since it has the cluster's
/// logins.
fn is_in_registry(client: &Client, image: &str) -> bool {
    let is_there = client.get(LookUpDigest { image: image.to_owned() }).is_ok_and(|found| found.digest.is_some());
    if !is_there {
        eprintln!("no registry offers {image}");
    }
    is_there
}

/// Sorts the services so that dependencies come first, because a Dockerfile may start from a dependency's image.
fn start_order(project: &Project) -> Vec<&ServiceName> {
    let mut order: Vec<&ServiceName> = Vec::new();
    let mut left: Vec<_> = project.services.iter().collect();
    while !left.is_empty() {
        let is_left = |name: &ServiceName| left.iter().any(|(other, _)| *other == name);
        let ready = left.iter().position(|(_, it)| !it.spec.depends_on.iter().any(|first| is_left(&first.service)));
        order.push(left.remove(ready.unwrap_or(0)).0);
    }
    order
}

/// The builds of one deploy.
struct Run<'a> {
    builder: Builder,
    project: &'a Project,
    flags: BuildFlags,
    built: BTreeSet<&'a ServiceName>,
}

impl<'a> Run<'a> {
    /// Decides the source of each service's image, and builds those that need it.
    fn build_all(
        mut self,
        client: &Client,
        stack: &str,
        stored: &[ImageRow],
    ) -> Result<Vec<(ServiceName, Source)>, Failure> {
        let project = self.project;
        let flags = self.flags;
        let mut sources = Vec::new();
        for name in start_order(project) {
            let Some((build, service)) = project.builds.get(name).zip(project.services.get(name)) else { continue };
            let may_pull = matches!(&service.spec.workload, Workload::Docker(container) if container.may_pull());
            let policy = project.pulls.get(name).copied();
            let local = image::classify(client, &build.image);
            let is_stored = find_stored(stored, &build.image).is_some();
            let is_running = find_stacks_running(stored, &build.image).any(|running| running == stack);
            let facts = Facts { build, flags, policy, may_pull, local, is_stored, is_running };
            let source = facts.source(|| is_in_registry(client, &build.image));
            match source {
                Source::NewBuild => self.build(name)?,
                Source::LocalImage | Source::Store if !self.built.contains(name) => {
                    let which = if source == Source::Store { "stored" } else { "local" };
                    eprintln!("{name}: using the {which} image {}; --build builds it again", build.image);
                }
                Source::LocalImage | Source::Store | Source::Elsewhere => {}
            }
            sources.push((name.clone(), source));
        }
        // A service may have been built as another one's base.
        sources.iter_mut().filter(|(name, _)| self.built.contains(name)).for_each(|(_, it)| *it = Source::NewBuild);
        Ok(sources)
    }

    /// Builds a service's image once, after the images that it needs. The parser has refused cycles.
    fn build(&mut self, name: &'a ServiceName) -> Result<(), Failure> {
        let builds = &self.project.builds;
        let Some(build) = builds.get(name).filter(|_| self.built.insert(name)) else { return Ok(()) };
        for base in build.base_services() {
            let is_due = |it: &Build| self.flags.build || it.is_always_built || !image::is_in_engine(&it.image);
            if builds.get(base).is_some_and(is_due) {
                self.build(base)?;
            }
        }
        self.builder.build(name, build, builds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_follows_flags_policy_local_image_and_registry() {
        use LocalImage::{BuiltByDeploy, BuiltByHand, FromRegistry};
        for (words, local, expected) in [
            ("", None, Source::NewBuild),
            ("in-registry", None, Source::NewBuild),
            ("", Some(BuiltByDeploy), Source::NewBuild),
            ("--build", Some(BuiltByDeploy), Source::NewBuild),
            ("build", Some(BuiltByDeploy), Source::NewBuild),
            ("build --no-build", Some(BuiltByDeploy), Source::LocalImage),
            ("--no-build", None, Source::Elsewhere),
            ("stored", Some(BuiltByDeploy), Source::NewBuild),
            ("stored running", Some(BuiltByDeploy), Source::Store),
            ("stored --no-build", Some(BuiltByDeploy), Source::LocalImage),
            ("stored", Some(BuiltByHand), Source::LocalImage),
            ("stored", None, Source::NewBuild),
            ("stored build --no-build", None, Source::Store),
            ("image", None, Source::NewBuild),
            ("image in-registry", None, Source::Elsewhere),
            ("image in-registry --build", None, Source::NewBuild),
            ("image in-registry never", None, Source::NewBuild),
            ("image in-registry running", Some(BuiltByDeploy), Source::Store),
            ("image in-registry always running", Some(BuiltByDeploy), Source::Elsewhere),
            ("image always running", Some(BuiltByDeploy), Source::Store),
            ("image in-registry", Some(BuiltByHand), Source::Elsewhere),
            ("image", Some(BuiltByHand), Source::LocalImage),
            ("image", Some(FromRegistry), Source::Elsewhere),
        ] {
            let has = |word: &str| words.split(' ').any(|other| other == word);
            let image = "example.com/web".to_owned();
            let has_image_key = has("image");
            let is_always_built = has("build");
            let facts = Facts {
                build: &Build { image, has_image_key, is_always_built, ..Build::default() },
                flags: BuildFlags { build: has("--build"), no_build: has("--no-build") },
                policy: has("always").then_some(PullPolicy::Always),
                may_pull: !has("never"),
                local,
                is_stored: has("stored"),
                is_running: has("running"),
            };
            assert_eq!(facts.source(|| has("in-registry")), expected, "{words} {local:?}");
        }
    }

    #[test]
    fn service_is_built_after_its_dependencies() {
        let text = "services: {a: {build: ., depends_on: [c]}, b: {build: .}, c: {build: ., depends_on: [b]}}";
        let project = crate::command::project::parse("c.yaml", text, &|_| None).expect("a project");
        assert_eq!(start_order(&project).iter().map(|name| name.as_str()).collect::<Vec<_>>(), ["b", "c", "a"]);
    }
}
