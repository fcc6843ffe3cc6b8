//! Deploy and plan. Both first ask the nodes which data they have, then let the core decide about volumes and paths.

use std::collections::BTreeMap;

use dunlin_api::{DeployBody, DeployStack, PlanDeploy, Planned, UnnamedVolumesRow, WrittenBody};
use dunlin_core::contract::{Ack, DeployOptions, Rejection, Request, SecretRejection};
use dunlin_core::engines::{Inquiry, Report, find_gaps};
use dunlin_core::query::ask;
use dunlin_core::requests::cluster_ports;
use dunlin_core::requests::copies::check_found_homes;
use dunlin_core::storage::{Cluster, Decided, Deploy, FoundHome, LocalPath, Survey};
use dunlin_core::{Node, images};
use dunlin_drivers::paths;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Requester, RolloutPolicy, Service, ServiceName, StackName};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::sleep;

use super::context::{Context, write_timeout};
use super::lookup::deployable_stack;
use super::router::{ApiCall, Router};
use super::{definitions, digests, secrets, unnamed};
use crate::engines::{ENGINE, SURVEY_TIMEOUT};
use crate::storage::survey;

/// How long a deploy waits for all nodes to store a volume's home. A slower node may get the services first.
const SPREAD_MS: u64 = 3_000;
/// How many homes are written concurrently.
const CONCURRENCY: usize = 64;
/// Engines that are asked at a time.
const AT_A_TIME: usize = 32;

pub(super) fn add_routes(router: &mut Router) {
    router.add(plan);
    router.add(deploy);
}

async fn plan(mut call: ApiCall<PlanDeploy>) -> Result<Planned, Rejection> {
    let DeployBody { stack, mut services, paths, policies, pulls, reused_builds, externals, mut options, .. } =
        call.read_body().await?;
    let context = &call.context;
    let stack = deployable_stack(&stack)?;
    let matched = secrets::insert_values(context, externals, &mut services).await?;
    let mut warnings = digests::pin(context, &stack, &mut services, &pulls, &reused_builds).await?;
    warnings.extend(survey_engines(context, &services).await?);
    let (decided, unnamed) = decide(context, &stack, services, paths, &options).await?;
    let protection_notes = decide_protection(context, &stack, &decided, &mut options).await?;
    let changed = definitions::find_changed(context, &stack, &decided.services, &policies).await?;
    let mut plan = context.handle.read(move |node| forecast(node, &stack, &decided, &policies, &options)).await??;
    plan.changed = changed;
    plan.warnings.extend(warnings);
    plan.warnings.extend(matched.differing.iter().map(secrets::warn_of_difference));
    plan.notes.extend(protection_notes);
    plan.notes.extend(unnamed.into_iter().flat_map(|row| row.notes));
    Ok(plan)
}

/// Predicts what a deploy would do. Fails if the core would refuse it.
fn forecast(
    node: &Node,
    stack: &StackName,
    decided: &Decided,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
    options: &DeployOptions,
) -> Result<Planned, Rejection> {
    check_found_homes(node.view(), &decided.homes)?;
    let removals = node.check_replacement(stack, &decided.services, options)?;
    let view = node.view().with_homes(decided).with_origin(stack, options);
    let mut plan = ask::plan(&view, &node.voters().voters, stack, &decided.services, policies)?;
    plan.warnings.splice(..0, decided.warnings());
    plan.warnings.extend(removals);
    plan.notes.splice(..0, decided.remarks());
    Ok(plan)
}

async fn deploy(mut call: ApiCall<DeployStack>) -> Result<WrittenBody, Rejection> {
    let DeployBody {
        stack,
        mut services,
        paths,
        policies,
        pulls,
        reused_builds,
        externals,
        waves,
        mut options,
        ack,
        timeout_ms,
    } = call.read_body().await?;
    let ApiCall { context, by, .. } = &call;
    let stack = deployable_stack(&stack)?;
    options.externals = Some(externals.clone());
    let matched = secrets::insert_values(context, externals, &mut services).await?;
    Rejection::check(matched.missing.into_iter().map(|key| SecretRejection::NoSuchSecret { key }))?;
    let mut warnings = digests::pin(context, &stack, &mut services, &pulls, &reused_builds).await?;
    warnings.extend(survey_engines(context, &services).await?);
    let (decided, unnamed) = decide(context, &stack, services, paths, &options).await?;
    let protection_notes = decide_protection(context, &stack, &decided, &mut options).await?;
    let mut notes: Vec<String> = decided.remarks().collect();
    if !decided.homes.is_empty() || !decided.detached.is_empty() || ask::may_have_notes(&stack, &decided.services) {
        // A deploy that the core would refuse must change no homes.
        let stack = stack.clone();
        let decided = decided.clone();
        let policies = policies.clone();
        let options = options.clone();
        notes = context.handle.read(move |node| forecast(node, &stack, &decided, &policies, &options)).await??.notes;
    }
    let data_warnings: Vec<String> = decided.warnings().collect();
    let Decided { services, homes, detached, .. } = decided;
    let changed = definitions::find_changed(context, &stack, &services, &policies).await?;
    record_homes(context, by, homes).await?;
    for volume in detached {
        context.submit(by, Request::DetachData { volume }).await?;
    }
    let request =
        Request::Deploy { stack, services, policies, waves, options, ack, timeout: write_timeout(timeout_ms) };
    let mut written = context.submit(by, request).await?;
    written.warnings.splice(..0, data_warnings);
    written.warnings.extend(warnings);
    notes.extend(protection_notes);
    for row in unnamed {
        notes.extend(row.notes);
        written.unknown_images.extend((!row.is_image_known).then_some(row.service));
    }
    written.notes = notes;
    written.changed = changed;
    written.warnings.extend(matched.differing.iter().map(secrets::warn_of_difference));
    secrets::keep_new_values(context, by, matched.new, &mut written).await;
    Ok(written)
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
    stack: &StackName,
    mut services: BTreeMap<ServiceName, Service>,
    paths: BTreeMap<String, LocalPath>,
    options: &DeployOptions,
) -> Result<(Decided, Vec<UnnamedVolumesRow>), Rejection> {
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
    let resolve = move |node: &Node| {
        cluster_ports::resolve(node.view(), &name, &mut services);
        services
    };
    let services = context.handle.read(resolve).await?;
    let changed = unnamed::select_changed(&cluster, &services);
    let deploy = Deploy::new(stack.clone(), services, paths, options, &cluster);
    let survey = async {
        let Some(inquiry) = deploy.inquiry(&cluster) else { return Survey::new() };
        let nodes = cluster.nodes.keys().copied().filter(|node| !cluster.down.contains(node)).collect();
        survey::ask(context.me, &context.net, &context.drivers, nodes, &inquiry).await
    };
    let (survey, unnamed) = tokio::join!(survey, unnamed::describe(context, &cluster, stack, changed));
    match deploy.decide(&cluster, &survey) {
        Ok(decided) => Ok((decided, unnamed)),
        Err(obstacles) => Err(Rejection::Several(obstacles.iter().map(Rejection::from).collect())),
    }
}

/// Gives the file's levels of protection to the data that its services really get, and returns the notes on copies.
async fn decide_protection(
    context: &Context,
    stack: &StackName,
    decided: &Decided,
    options: &mut DeployOptions,
) -> Result<Vec<String>, Rejection> {
    options.protect = decided.redirect_levels(std::mem::take(&mut options.protect));
    let stack = stack.clone();
    let decided = decided.clone();
    let levels = options.protect.clone();
    context.handle.read(move |node| decided.describe_protection(node.view(), &stack, &levels)).await
}

/// Records on all nodes where data was found. A node that saw the services first would start them without the data.
async fn record_homes(context: &Context, by: &Requester, homes: Vec<FoundHome>) -> Result<(), Rejection> {
    let write = |FoundHome { volume, node, stack }| async move {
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
