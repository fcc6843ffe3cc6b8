//! Deploy and plan. Both first ask the nodes which data they have, then let the core decide about volumes and paths.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use dunlin_api::{
    DeployBody, DeployServices, DeployServicesBody, DeployStack, PlanDeploy, Planned, Role, RunService, RunServiceBody,
    UnnamedVolumesRow, WrittenBody,
};
use dunlin_core::access::folders;
use dunlin_core::contract::{
    AccessRejection, Ack, AgentRejection, DeployOptions, MoveIn, Rejection, Request, SecretRejection, ServiceRejection,
};
use dunlin_core::data::deploy::{Cluster, Decided, Deploy, FoundHome, LocalPath, Survey};
use dunlin_core::data::originals::OriginalsPlan;
use dunlin_core::engines::{Inquiry, Report, find_gaps};
use dunlin_core::images::stored::StoredImage;
use dunlin_core::jobs::one_off;
use dunlin_core::network::cluster_ports;
use dunlin_core::query::ask;
use dunlin_core::requests::access::{check_deploy, check_found, check_kept_uploads};
use dunlin_core::requests::copies::check_found_homes;
use dunlin_core::requests::move_in;
use dunlin_core::validate::cluster_size;
use dunlin_core::view::View;
use dunlin_core::{Node, images};
use dunlin_drivers::paths;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RolloutPolicy, Service, ServiceKey, ServiceName, StackName, VolumeName};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::sleep;

use super::caller::Caller;
use super::context::{Context, write_timeout};
use super::forecast::Forecaster;
use super::lookup::deployable_stack;
use super::router::{ApiCall, Router};
use super::{definitions, digests, originals, secrets, unnamed};
use crate::data::survey;
use crate::engines::{ENGINE, SURVEY_TIMEOUT};
use crate::secrets::Matched;

/// How long a deploy waits for all nodes to store a volume's home. A slower node may get the services first.
const SPREAD_MS: u64 = 3_000;
/// How many homes are written concurrently.
const CONCURRENCY: usize = 64;
/// Engines that are asked at a time.
const AT_A_TIME: usize = 32;

pub(super) fn add_routes(router: &mut Router) {
    router.add_large(plan);
    router.add(deploy);
    router.add(deploy_services);
    router.add(run_service);
}

async fn plan(mut call: ApiCall<PlanDeploy>) -> Result<Planned, Rejection> {
    let body = call.read_body().await?;
    plan_project(&call.context, &call.by, body, None).await
}

/// Predicts what a deploy would do. With `moving_in`, the deploy follows that request and the stop of Docker Compose.
pub(super) async fn plan_project(
    context: &Context,
    by: &Caller,
    mut body: DeployBody,
    moving_in: Option<MoveIn>,
) -> Result<Planned, Rejection> {
    confine(context, by, &mut body).await?;
    let DeployBody {
        stack,
        mut services,
        paths,
        policies,
        pulls,
        required_pulls,
        reused_builds,
        externals,
        mut options,
        ..
    } = body;
    let stack = deployable_stack(&stack)?;
    let matched = secrets::insert_values(context, by, &stack, externals, &mut services).await?;
    let digests::Pinned { mut warnings, kept, followers } =
        digests::pin(context, by, &stack, &mut services, &pulls, &required_pulls, &reused_builds).await?;
    warnings.extend(survey_engines(context, &services).await?);
    let (mut decided, files, unnamed) =
        decide(context, by, &stack, services, paths, &options, moving_in.is_some()).await?;
    digests::keep_found_images(context, &stack, &mut decided, followers).await?;
    let image_notes = approve_uploads(context, &stack, &decided, &files, kept).await?;
    let protection_notes = decide_protection(context, &stack, &decided, &mut options).await?;
    let changed = definitions::find_changed(context, &stack, &decided.services, &policies).await?;
    let proposal = Arc::new(Proposal { stack, decided, policies, options, moving_in });
    let mut plan = proposal.forecast(context, &context.forecaster).await?;
    plan.changed = changed;
    plan.warnings.extend(warnings);
    plan.warnings.extend(matched.differing.iter().map(secrets::warn_of_difference));
    plan.notes.extend(files.notes);
    plan.notes.extend(protection_notes);
    plan.notes.extend(image_notes);
    plan.notes.extend(unnamed.into_iter().flat_map(|row| row.notes));
    Ok(plan)
}

/// Checks the uploads of users that an admin's deploy keeps, and returns a note on each.
async fn approve_uploads(
    context: &Context,
    stack: &StackName,
    decided: &Decided,
    files: &OriginalsPlan,
    kept: BTreeMap<ServiceName, StoredImage>,
) -> Result<Vec<String>, Rejection> {
    if kept.is_empty() {
        return Ok(Vec::new());
    }
    let notes = kept.iter().map(|(name, image)| format!("{stack}/{name} keeps the image {}", image.name)).collect();
    let stack = stack.clone();
    let services = decided.services.clone();
    let originals = files.originals.clone();
    context.handle.read(move |node| check_kept_uploads(node.view(), &stack, &services, &kept, &originals)).await??;
    Ok(notes)
}

/// A deploy whose data is decided, as the input of a forecast.
struct Proposal {
    stack: StackName,
    decided: Decided,
    policies: BTreeMap<ServiceName, RolloutPolicy>,
    options: DeployOptions,
    moving_in: Option<MoveIn>,
}

impl Proposal {
    /// Predicts what the deploy would do. Fails if the core would refuse it.
    async fn forecast(self: &Arc<Self>, context: &Context, forecaster: &Forecaster) -> Result<Planned, Rejection> {
        let removals = self.check(context).await?;
        let proposal = Arc::clone(self);
        let mut plan = forecaster.run(move |view, voters| proposal.predict(view, voters)).await??;
        plan.warnings.extend(removals);
        Ok(plan)
    }

    /// Returns the plan of a deploy that may go on. The cluster can change during the forecast, so the checks run
    /// again after it.
    async fn approve(self: &Arc<Self>, context: &Context) -> Result<Planned, Rejection> {
        let before = self.read_homes(context).await?;
        let plan = self.forecast(context, &context.deploy_forecaster).await?;
        self.check(context).await?;

        // A concurrent deploy may have recorded the same homes.
        let after = self.read_homes(context).await?;
        for (volume, home) in after {
            let is_as_found = self.decided.homes.iter().any(|it| it.volume == volume && Some(it.node) == home);
            if before.get(&volume) != Some(&home) && !is_as_found {
                return Err(AgentRejection::Interrupted { error: format!("the host of {volume} has changed") }.into());
            }
        }
        Ok(plan)
    }

    /// The present homes of the data whose homes the deploy would write.
    async fn read_homes(&self, context: &Context) -> Result<BTreeMap<VolumeName, Option<NodeId>>, Rejection> {
        let found = self.decided.homes.iter().map(|home| &home.volume);
        let volumes: Vec<VolumeName> = found.chain(&self.decided.detached).cloned().collect();
        let read = move |node: &Node| {
            let homes = node.view().volumes();
            volumes.iter().map(|volume| (volume.clone(), homes.get(volume).map(|home| home.node))).collect()
        };
        context.handle.read(read).await
    }

    /// Makes the checks that need more than the view. Returns the warnings about removed services.
    async fn check(self: &Arc<Self>, context: &Context) -> Result<Vec<String>, Rejection> {
        let proposal = Arc::clone(self);
        let check = move |node: &Node| {
            check_found_homes(node.view(), &proposal.decided.homes)?;
            node.check_replacement(&proposal.stack, &proposal.decided.services, &proposal.options)
        };
        context.handle.read(check).await?
    }

    fn predict(&self, view: &View, voters: &[NodeId]) -> Result<Planned, Rejection> {
        let Self { stack, decided, policies, options, moving_in } = self;
        let mut view = view.with_homes(decided).with_origin(stack, options);
        if let Some(project) = moving_in {
            move_in::check_deploy(&view, project, &decided.services)?;
            view = view.with_move_in(project);
        }

        let mut plan = ask::plan(&view, voters, stack, &decided.services, policies)?;
        plan.warnings.splice(..0, decided.warnings());
        plan.notes.splice(..0, decided.remarks());
        Ok(plan)
    }
}

async fn deploy(mut call: ApiCall<DeployStack>) -> Result<WrittenBody, Rejection> {
    let body = call.read_body().await?;
    deploy_project(&call.context, &call.by, body).await
}

/// Deploys a whole project.
pub(super) async fn deploy_project(context: &Context, by: &Caller, body: DeployBody) -> Result<WrittenBody, Rejection> {
    let prepared = prepare(context, by, body, None).await?;
    submit_deploy(context, by, prepared).await
}

async fn deploy_services(mut call: ApiCall<DeployServices>) -> Result<WrittenBody, Rejection> {
    let DeployServicesBody { only, project } = call.read_body().await?;
    let prepared = prepare(&call.context, &call.by, project, Some(&only)).await?;
    submit_deploy(&call.context, &call.by, prepared).await
}

/// Prepares a service as a deploy would, so that the job gets the same image, files and data.
async fn run_service(mut call: ApiCall<RunService>) -> Result<WrittenBody, Rejection> {
    let RunServiceBody { service, name, project } = call.read_body().await?;
    let ApiCall { context, by, .. } = &call;
    let Prepared { mut body, findings, .. } = prepare(context, by, project, Some(&[service.clone()].into())).await?;
    let stack = deployable_stack(&body.stack)?;
    let missing = ServiceRejection::NoSuchService { name: service.to_string() };
    let decided = body.services.remove(&service).ok_or(missing)?;
    let key = ServiceKey { stack: stack.clone(), service };
    let (job, notes) = context.handle.read(move |node| one_off::make_job(node.view(), &key, decided)).await?;
    let request = Request::Add {
        service: ServiceKey { stack, service: name },
        specification: Box::new(job),
        ack: body.ack,
        timeout: write_timeout(body.timeout_ms),
    };
    let written = context.submit(by, request).await?;
    Ok(WrittenBody { notes, ..findings.add_to(context, by, written).await })
}

async fn submit_deploy(context: &Context, by: &Caller, prepared: Prepared) -> Result<WrittenBody, Rejection> {
    let Prepared { body, findings, forecast_warnings, restarts } = prepared;
    let DeployBody { stack, services, policies, waves, options, ack, timeout_ms, .. } = body;
    let stack = deployable_stack(&stack)?;
    let changed = definitions::find_changed(context, &stack, &services, &policies).await?;
    let request =
        Request::Deploy { stack, services, policies, waves, options, ack, timeout: write_timeout(timeout_ms) };
    let mut written = context.submit(by, request).await?;
    originals::restart(context, by, restarts, timeout_ms, &mut written).await;

    let mut written = findings.add_to(context, by, written).await;
    let known: BTreeSet<String> = written.warnings.iter().cloned().collect();
    written.warnings.extend(forecast_warnings.into_iter().filter(|warning| !known.contains(warning)));
    Ok(WrittenBody { changed, ..written })
}

/// A deploy that is ready to be written.
struct Prepared {
    body: DeployBody,
    findings: Findings,
    /// The warnings of the plan, if the deploy may be too large for the core to place.
    forecast_warnings: Vec<String>,
    /// The services that have to restart afterwards, because they mount another original.
    restarts: BTreeSet<ServiceKey>,
}

/// The results of [`prepare`] that matter once the deploy is written.
struct Findings {
    data_warnings: Vec<String>,
    warnings: Vec<String>,
    notes: Vec<String>,
    unnamed: Vec<UnnamedVolumesRow>,
    secrets: Matched,
}

impl Findings {
    /// Adds the findings to the result of the write, and stores the secrets that are new to the cluster.
    async fn add_to(self, context: &Context, by: &Caller, mut written: WrittenBody) -> WrittenBody {
        written.warnings.splice(..0, self.data_warnings);
        written.warnings.extend(self.warnings);
        written.notes = self.notes;
        for row in self.unnamed {
            written.notes.extend(row.notes);
            written.unknown_images.extend((!row.is_image_known).then_some(row.service));
        }
        written.warnings.extend(self.secrets.differing.iter().map(secrets::warn_of_difference));
        secrets::keep_new_values(context, by, self.secrets.new, &mut written).await;
        written
    }
}

/// Gives the services of a deploy their secrets, digests and files, and records the homes of their data. With `only`,
/// the result has just these services.
async fn prepare(
    context: &Context,
    by: &Caller,
    mut body: DeployBody,
    only: Option<&BTreeSet<ServiceName>>,
) -> Result<Prepared, Rejection> {
    let stack = deployable_stack(&body.stack)?;
    confine(context, by, &mut body).await?;
    let others = match only {
        Some(only) => take_others(context, &stack, &mut body, only).await?,
        None => BTreeMap::new(),
    };
    let DeployBody { services, paths, policies, pulls, required_pulls, reused_builds, externals, options, .. } =
        &mut body;
    options.externals = Some(externals.clone());
    let mut matched = secrets::insert_values(context, by, &stack, take(externals), services).await?;
    Rejection::check(take(&mut matched.missing).into_iter().map(|key| SecretRejection::NoSuchSecret { key }))?;
    let digests::Pinned { mut warnings, kept, followers } =
        digests::pin(context, by, &stack, services, pulls, required_pulls, reused_builds).await?;
    warnings.extend(survey_engines(context, services).await?);
    services.extend(others);
    let (mut decided, files, mut unnamed) =
        decide(context, by, &stack, take(services), take(paths), options, false).await?;
    digests::keep_found_images(context, &stack, &mut decided, followers).await?;
    let image_notes = approve_uploads(context, &stack, &decided, &files, kept).await?;
    let protection_notes = decide_protection(context, &stack, &decided, options).await?;
    let mut notes: Vec<String> = decided.remarks().collect();
    let mut forecast_warnings = Vec::new();
    let nodes = context.handle.read(|node| node.view().nodes().len()).await?;
    let is_large = ask::needs_own_forecast(nodes, &decided.services);
    let changes_homes = !decided.homes.is_empty() || !decided.detached.is_empty();
    if is_large || changes_homes || ask::may_have_notes(&stack, &decided.services) {
        // A deploy that the core would refuse must change no homes.
        let stack = stack.clone();
        let decided = decided.clone();
        let policies = policies.clone();
        let options = options.clone();
        let plan = Arc::new(Proposal { stack, decided, policies, options, moving_in: None }).approve(context).await?;
        notes = plan.notes;
        if is_large {
            forecast_warnings = plan.warnings;
        }
    }
    notes.extend(files.notes);
    notes.extend(protection_notes);
    notes.extend(image_notes);
    let data_warnings = decided.warnings().collect();
    if let Some(only) = only {
        // The deploy of another service has to find its data itself, or it would not keep the host's image.
        let used: Vec<_> =
            only.iter().filter_map(|it| decided.services.get(it)).flat_map(|it| it.spec.data(&stack)).collect();
        decided.homes.retain(|found| !found.may_have_data || used.contains(&found.volume));
    }
    record_homes(context, &by.elevate(), decided.homes).await?;
    for volume in decided.detached {
        context.submit(by, Request::DetachData { volume }).await?;
    }
    // Older content of an original would override the content of this deploy.
    originals::refresh(context, files.originals.clone()).await?;
    options.originals = Some(files.originals);
    *services = decided.services;
    if let Some(only) = only {
        services.retain(|name, _| only.contains(name));
        unnamed.retain(|row| only.iter().any(|name| row.service == format!("{stack}/{name}")));
    }
    let findings = Findings { data_warnings, warnings, notes, unnamed, secrets: matched };
    Ok(Prepared { body, findings, forecast_warnings, restarts: files.restarts })
}

/// Moves the relative paths of the role `deploy` into their stack's folder, and checks the deploy before any node is
/// asked about its paths. The write itself is checked again.
async fn confine(context: &Context, by: &Caller, body: &mut DeployBody) -> Result<(), Rejection> {
    if by.grant.is_admin() {
        return Ok(());
    }
    let stack = deployable_stack(&body.stack)?;
    folders::relocate(&stack, &by.grant, &mut body.services, &mut body.paths, &mut body.options)?;
    body.services.values().try_for_each(refuse_shipments)?;
    let services = body.services.clone();
    let options = body.options.clone();
    context.check(by, move |view, grant| check_deploy(view, grant, &stack, &services, &options)).await
}

/// Only the agent adds shipped files to a specification. They would make any path of a host look like a copy.
pub(super) fn refuse_shipments(service: &Service) -> Result<(), AccessRejection> {
    if service.spec.workload.shipments().is_empty() {
        Ok(())
    } else {
        Err(AccessRejection::NeedsRole { needed: Role::Admin })
    }
}

/// Reduces a deploy to some services. Returns the others as the stack has them, or else as the project does.
async fn take_others(
    context: &Context,
    stack: &StackName,
    body: &mut DeployBody,
    only: &BTreeSet<ServiceName>,
) -> Result<BTreeMap<ServiceName, Service>, Rejection> {
    if let Some(name) = only.iter().find(|name| !body.services.contains_key(*name)) {
        return Err(ServiceRejection::NoSuchService { name: name.to_string() }.into());
    }
    if only.is_empty() {
        return Err(ServiceRejection::NoneNamed.into());
    }
    let name = stack.clone();
    let project = body.services.clone();
    let options = body.options.clone();
    context.handle.read(move |node| node.check_replacement(&name, &project, &options)).await??;

    let mut others = take(&mut body.services);
    body.services = others.extract_if(.., |name, _| only.contains(name)).collect();
    for (name, deployed) in context.read_storage(Some(stack.clone())).await?.in_force {
        if !only.contains(&name) {
            let mut service = Service::clone(&deployed);
            // A restart of a dependency is no reason to restart its dependents in a deploy.
            service.spec.restarted_ms = 0;
            body.options.keep_replicas.remove(&name);
            others.insert(name, service);
        }
    }
    body.policies.retain(|name, _| only.contains(name));
    body.options.declared_files.retain(|file| only.contains(&file.service));
    for external in &mut body.externals {
        external.mounts.retain(|(name, _)| only.contains(name));
    }
    body.externals.retain(|external| !external.mounts.is_empty());
    body.options.keep_others = true;
    Ok(others)
}

/// Asks all engines about the services of a deploy, and returns the warnings.
async fn survey_engines(
    context: &Context,
    services: &BTreeMap<ServiceName, Service>,
) -> Result<Vec<String>, Rejection> {
    let Some(inquiry) = &Inquiry::new(services) else { return Ok(Vec::new()) };
    let ask = |node: NodeId| async move {
        if node == context.me {
            return Some((node, context.drivers.report_on_engine(inquiry).await));
        }
        Some((node, ENGINE.ask(&context.net, node, inquiry).await.ok()?))
    };
    let engines = context.handle.read(|node| images::engines(node.view())).await?;
    let answers = stream::iter(engines).map(ask).buffer_unordered(AT_A_TIME);
    let answers: Vec<_> = answers.take_until(sleep(SURVEY_TIMEOUT)).collect().await;
    let (nodes, reports): (Vec<NodeId>, Vec<Report>) = answers.into_iter().flatten().unzip();
    let mut reports: Vec<(String, Report)> = context.handle.names(nodes).await?.into_iter().zip(reports).collect();
    reports.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(find_gaps(services, &reports).iter().map(ToString::to_string).collect())
}

/// Decides how the deploy's folders and files are mounted, and describes its unnamed volumes. Writes nothing.
async fn decide(
    context: &Context,
    by: &Caller,
    stack: &StackName,
    mut services: BTreeMap<ServiceName, Service>,
    paths: BTreeMap<String, LocalPath>,
    options: &DeployOptions,
    is_moving_in: bool,
) -> Result<(Decided, OriginalsPlan, Vec<UnnamedVolumesRow>), Rejection> {
    let mut cluster = context.read_storage(Some(stack.clone())).await?;
    // The storage rules assume that the client's paths are on this node. Over SSH, they are on no node.
    if paths.values().filter_map(|local| local.found.as_ref()).any(paths::is_from_other_machine) {
        cluster.me = Cluster::empty().me;
    }
    // Folders and the plan depend on the replica counts. The core reads the counts again when it writes, because a
    // scale request may come in between.
    options.keep_counts(&mut services, |name| Some(cluster.in_force.get(name)?.mode));
    // A port at a floating address ties its service to no host, which matters for the place of its data.
    let name = stack.clone();
    let resolve = move |node: &Node| -> Result<_, Rejection> {
        cluster_size::check_project(node.view(), &name, &services)?;
        cluster_ports::resolve(node.view(), &name, &mut services);
        Ok(services)
    };
    let services = context.handle.read(resolve).await??;
    let changed = unnamed::select_changed(&cluster, &services);
    let own = originals::identify_own(by, &paths, &options.declared_files).await;
    let mut deploy = Deploy::new(stack.clone(), services, paths, options, &cluster);
    let survey = async {
        let Some(inquiry) = deploy.inquiry(&cluster) else { return Survey::new() };
        let nodes = cluster.nodes.keys().copied().filter(|node| !cluster.down.contains(node)).collect();
        survey::ask(context.me, &context.net, &context.drivers, nodes, &inquiry).await
    };
    let (mut survey, unnamed) = tokio::join!(survey, unnamed::describe(context, &cluster, stack, changed));
    if is_moving_in {
        move_in::overlook_compose(&mut survey, context.me);
    }
    // The right to mount a host's path is no right to spread it.
    if by.grant.is_admin() {
        survey::fetch_contents(context.me, &context.net, &mut deploy, &cluster, &survey).await;
    }
    let mut found = deploy.list_originals(&cluster, &survey, &own);
    found.extend(originals::list_declared(context.me, &options.declared_files, &own));
    let refuse = |obstacles: Vec<_>| Rejection::Several(obstacles.iter().map(Rejection::from).collect());
    let decided = deploy.decide(&cluster, &survey).map_err(refuse)?;
    check_found(&by.grant, stack, &decided.homes)?;
    let files = originals::plan(context, stack, &decided.services, options, found).await?;
    Ok((decided, files, unnamed))
}

/// Gives the file's levels of protection to the data that its services really get, and returns the notes on copies.
async fn decide_protection(
    context: &Context,
    stack: &StackName,
    decided: &Decided,
    options: &mut DeployOptions,
) -> Result<Vec<String>, Rejection> {
    options.protect = decided.redirect_levels(take(&mut options.protect));
    decided.add_levels_of_bound_folders(stack, &mut options.protect);
    let stack = stack.clone();
    let decided = decided.clone();
    let levels = options.protect.clone();
    context.handle.read(move |node| decided.describe_protection(node.view(), &stack, &levels)).await
}

/// Records on all nodes where data was found. A node that saw the services first would start them without the data.
async fn record_homes(context: &Context, by: &Caller, homes: Vec<FoundHome>) -> Result<(), Rejection> {
    let write = |FoundHome { volume, node, stack, .. }| async move {
        let request = Request::SetVolumeHome {
            volume,
            node: Some(node),
            stack,
            ack: Ack::All,
            timeout: write_timeout(SPREAD_MS),
        };
        context.submit(by, request).await.map(drop)
    };
    stream::iter(homes).map(write).buffer_unordered(CONCURRENCY).try_collect().await
}
