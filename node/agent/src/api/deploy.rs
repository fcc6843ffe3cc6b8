//! Deploy and plan. Both first ask the nodes which data they have, then let the core decide about volumes and paths.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_api::{DeployBody, UnnamedVolumesRow};
use dunlin_core::contract::{Ack, DeployOptions, Problem, Request};
use dunlin_core::storage::{Cluster, Decided, Deploy, FoundHome, LocalPath, Survey};
use dunlin_drivers::paths;
use dunlin_gossip::model::{Requester, Service, ServiceName, StackName};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::StatusCode;

use super::routes::{Answer, answer_question, deployable_stack, json, submit, write_timeout};
use super::{Context, unnamed};
use crate::run::call::Question;
use crate::storage::survey;
use crate::{engines, images};

/// How long a deploy waits for all nodes to store a volume's home. A slower node may get the services first.
const SPREAD_MS: u64 = 3_000;
/// How many homes are written concurrently.
const CONCURRENCY: usize = 64;

/// `POST /v1/plan`.
pub(super) async fn plan(context: &Arc<Context>, body: DeployBody) -> Result<Answer, Problem> {
    let DeployBody { stack, mut services, paths, policies, pulls, reused_builds, options, .. } = body;
    let stack = deployable_stack(&stack)?;
    let mut warnings = images::pin(context, &stack, &mut services, &pulls, &reused_builds).await?;
    warnings.extend(engines::survey(context, &services).await?);
    let (decided, unnamed) = decide(context, &stack, services, paths, &options).await?;
    let notes = unnamed.into_iter().flat_map(|row| row.notes).collect();
    answer_question(context, Question::Plan { stack, decided: Box::new(decided), policies, options, warnings, notes })
        .await
}

/// `POST /v1/deploy`.
pub(super) async fn deploy(context: &Arc<Context>, by: &Requester, body: DeployBody) -> Result<Answer, Problem> {
    let DeployBody { stack, mut services, paths, policies, pulls, reused_builds, waves, options, ack, timeout_ms } =
        body;
    let stack = deployable_stack(&stack)?;
    let mut warnings = images::pin(context, &stack, &mut services, &pulls, &reused_builds).await?;
    warnings.extend(engines::survey(context, &services).await?);
    let (decided, unnamed) = decide(context, &stack, services, paths, &options).await?;
    if !decided.homes.is_empty() || !decided.detached.is_empty() {
        // A deploy that the core would refuse must change no homes.
        let plan = Question::Plan {
            stack: stack.clone(),
            decided: Box::new(decided.clone()),
            policies: policies.clone(),
            options: options.clone(),
            warnings: Vec::new(),
            notes: Vec::new(),
        };
        context.handle.question(plan).await?;
    }
    let mut notes: Vec<String> = decided.remarks().collect();
    let data_warnings: Vec<String> = decided.warnings().collect();
    let Decided { services, homes, detached, .. } = decided;
    record_homes(context, by, homes).await?;
    for volume in detached {
        submit(context, by, Request::DetachData { volume }).await?;
    }
    let request =
        Request::Deploy { stack, services, policies, waves, options, ack, timeout: write_timeout(timeout_ms) };
    let mut written = submit(context, by, request).await?;
    written.warnings.splice(..0, data_warnings);
    written.warnings.extend(warnings);
    for row in unnamed {
        notes.extend(row.notes);
        written.unknown_images.extend((!row.is_image_known).then_some(row.service));
    }
    written.notes = notes;
    json(StatusCode::OK, &written)
}

/// Decides how the deploy's folders and files are mounted, and describes its unnamed volumes. Writes nothing.
async fn decide(
    context: &Context,
    stack: &StackName,
    mut services: BTreeMap<ServiceName, Service>,
    paths: BTreeMap<String, LocalPath>,
    options: &DeployOptions,
) -> Result<(Decided, Vec<UnnamedVolumesRow>), Problem> {
    let mut cluster = context.handle.storage(Some(stack.clone())).await?;
    // The storage rules assume that the client's paths are on this node. Over SSH, they are on no node.
    if paths.values().filter_map(|local| local.found.as_ref()).any(paths::is_from_other_machine) {
        cluster.me = Cluster::empty().me;
    }
    // Folders and the plan depend on the replica counts. The core reads the counts again when it writes, because a
    // scale request may come in between.
    options.keep_counts(&mut services, |name| Some(cluster.in_force.get(name)?.mode));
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
        Err(obstacles) => Err(Problem::Several(obstacles.iter().map(Problem::from).collect())),
    }
}

/// Records on all nodes where data was found. A node that saw the services first would start them without the data.
async fn record_homes(context: &Context, by: &Requester, homes: Vec<FoundHome>) -> Result<(), Problem> {
    let write = |FoundHome { volume, node, stack }| async move {
        let request = Request::SetVolumeHome {
            volume,
            node: Some(node),
            stack,
            ack: Ack::All,
            timeout: write_timeout(SPREAD_MS),
        };
        submit(context, by, request).await.map(drop)
    };
    stream::iter(homes).map(write).buffer_unordered(CONCURRENCY).try_collect().await
}
