//! A deploy and its plan. Both first ask the nodes what they have, and let the core decide about volumes and paths.

use std::sync::Arc;

use dunlin_core::contract::{Ack, DeployOptions, Problem, Request};
use dunlin_core::storage::{Decided, Deploy, FoundHome, Survey};
use dunlin_gossip::model::Asker;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::StatusCode;

use super::Context;
use super::call::Question;
use super::routes::{Answer, asked, json, keep, new_stack, within};
use super::types::DeployBody;
use crate::images;
use crate::storage::survey;

/// For all nodes to learn of a home. A node that lags longer finds it before or soon after the services.
const SPREAD_MS: u64 = 3_000;
/// Homes that are written at a time.
const AT_A_TIME: usize = 64;

/// `POST /v1/plan`.
pub(super) async fn plan(context: &Arc<Context>, body: DeployBody) -> Result<Answer, Problem> {
    let DeployBody { stack, mut services, paths, policies, pulls, options, .. } = body;
    let stack = new_stack(&stack)?;
    let warnings = images::pin(context, &stack, &mut services, &pulls).await?;
    let decided = decide(context, Deploy { stack: stack.clone(), services, paths }, &options).await?;
    asked(context, Question::Plan { stack, decided, policies, options, warnings }).await
}

/// `POST /v1/deploy`.
pub(super) async fn deploy(context: &Arc<Context>, by: &Asker, body: DeployBody) -> Result<Answer, Problem> {
    let DeployBody { stack, mut services, paths, policies, pulls, waves, options, ack, timeout_ms } = body;
    let stack = new_stack(&stack)?;
    let warnings = images::pin(context, &stack, &mut services, &pulls).await?;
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
        context.door.question(plan).await?;
    }
    let Decided { services, homes, notes } = decided;
    record_homes(context, by, homes).await?;
    let request = Request::Deploy { stack, services, policies, waves, options, ack, timeout: within(timeout_ms) };
    let mut written = keep(context, by, request).await?;
    written.warnings.splice(..0, notes.iter().map(ToString::to_string));
    written.warnings.extend(warnings);
    json(StatusCode::OK, &written)
}

/// The deploy with its folders and files settled. Nothing is written.
async fn decide(context: &Context, mut deploy: Deploy, options: &DeployOptions) -> Result<Decided, Problem> {
    let cluster = context.door.storage(Some(deploy.stack.clone())).await?;
    // Folders and the plan depend on the counts. The core reads them again when it writes, since a scaling may come between.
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

/// Records where data was found, on all nodes. A node that learnt of the services first would start them without it.
async fn record_homes(context: &Context, by: &Asker, homes: Vec<FoundHome>) -> Result<(), Problem> {
    let write = |FoundHome { volume, node, stack }| async move {
        let request =
            Request::HouseVolume { volume, node: Some(node), stack, ack: Ack::All, timeout: within(SPREAD_MS) };
        keep(context, by, request).await.map(drop)
    };
    stream::iter(homes).map(write).buffer_unordered(AT_A_TIME).try_collect().await
}
