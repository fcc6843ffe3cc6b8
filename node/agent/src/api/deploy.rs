//! Deploy and plan. Both first ask the nodes which data they have, then let the core decide about volumes and paths.

use std::sync::Arc;

use dunlin_core::contract::{Ack, DeployOptions, Problem, Request};
use dunlin_core::storage::{Cluster, Decided, Deploy, FoundHome, Survey};
use dunlin_gossip::model::Requester;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::StatusCode;

use super::Context;
use super::call::Question;
use super::routes::{Answer, answer_question, deployable_stack, json, submit, write_timeout};
use super::types::DeployBody;
use crate::storage::{disk, survey};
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
    let decided = decide(context, Deploy { stack: stack.clone(), services, paths }, &options).await?;
    answer_question(context, Question::Plan { stack, decided, policies, options, warnings }).await
}

/// `POST /v1/deploy`.
pub(super) async fn deploy(context: &Arc<Context>, by: &Requester, body: DeployBody) -> Result<Answer, Problem> {
    let DeployBody { stack, mut services, paths, policies, pulls, reused_builds, waves, options, ack, timeout_ms } =
        body;
    let stack = deployable_stack(&stack)?;
    let mut warnings = images::pin(context, &stack, &mut services, &pulls, &reused_builds).await?;
    warnings.extend(engines::survey(context, &services).await?);
    let decided = decide(context, Deploy { stack: stack.clone(), services, paths }, &options).await?;
    if !decided.homes.is_empty() {
        // A deploy that the core would refuse must leave no homes behind.
        let plan = Question::Plan {
            stack: stack.clone(),
            decided: decided.clone(),
            policies: policies.clone(),
            options: options.clone(),
            warnings: Vec::new(),
        };
        context.handle.question(plan).await?;
    }
    let Decided { services, homes, notes } = decided;
    record_homes(context, by, homes).await?;
    let request =
        Request::Deploy { stack, services, policies, waves, options, ack, timeout: write_timeout(timeout_ms) };
    let mut written = submit(context, by, request).await?;
    written.warnings.splice(..0, notes.iter().map(ToString::to_string));
    written.warnings.extend(warnings);
    json(StatusCode::OK, &written)
}

/// Decides how the deploy's folders and files are mounted. Writes nothing.
async fn decide(context: &Context, mut deploy: Deploy, options: &DeployOptions) -> Result<Decided, Problem> {
    let mut cluster = context.handle.storage(Some(deploy.stack.clone())).await?;
    // The storage rules assume that the client's paths are on this node. Over SSH, they are on no node.
    if deploy.paths.values().filter_map(|local| local.found.as_ref()).any(disk::is_from_other_machine) {
        cluster.me = Cluster::empty().me;
    }
    // Folders and the plan depend on the replica counts. The core reads the counts again when it writes, because a
    // scale request may come in between.
    options.keep_counts(&mut deploy.services, |name| Some(cluster.in_force.get(name)?.mode));
    let survey = match deploy.inquiry(&cluster) {
        Some(inquiry) => {
            let nodes = cluster.nodes.keys().copied().filter(|node| !cluster.down.contains(node)).collect();
            survey::ask(context.me, &context.net, &context.drivers, nodes, &inquiry).await
        }
        None => Survey::new(),
    };
    deploy
        .decide(&cluster, &survey)
        .map_err(|obstacles| Problem::Several(obstacles.iter().map(Problem::from).collect()))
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
