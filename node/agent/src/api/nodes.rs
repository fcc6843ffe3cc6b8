//! Lists nodes, predicts the effect of changes to them, and passes on orders: cordon, drain, label or taint.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{
    AppointVoters, DataChange, ExportCluster, ListNodes, ListRisks, OrderNode, OrderNodeBody, OrderWord, OrderedNode,
    Risk, RiskRow, Supposed, WhatIf, WhatIfBody, WrittenBody,
};
use dunlin_core::contract::{NodeRejection, OrderEdit, Rejection, Request};
use dunlin_core::query::RouteRisks;
use dunlin_core::query::ask::DataAction;
use dunlin_core::query::{self, ask};
use dunlin_core::{NeededPaths, Node};
use dunlin_gossip::model::{Taint, TaintEffect};
use dunlin_host::clock;
use dunlin_peer::PeerError;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::context::{Context, write_timeout};
use super::copies::list_with_missing_tails;
use super::router::{ApiCall, Router};
use crate::data::copies::host_paths::{find_bare_mount_point, list_missing};
use crate::data::copies::peers::{BARE_MOUNT_POINT, INSPECT_IMAGES, MISSING_PATHS};
use crate::data::survey::DATABASES;

/// How long a forecast waits for a host to look at its paths. A guess.
const PATHS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a forecast waits for an engine to look at its images. A guess: one that unpacks a layer is slow.
const IMAGES_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListNodes>(query::nodes);
    router.add_listing::<ExportCluster>(query::cluster);
    router.add_large(what_if);
    router.add(list_risks);
    router.add(appoint_voters);
    router.add(order);
}

async fn what_if(mut call: ApiCall<WhatIf>) -> Result<Supposed, Rejection> {
    let WhatIfBody { changes } = call.read_body().await?;
    let has_loss = changes.iter().any(|change| matches!(change, ask::Change::Lose(_)));
    let mut supposed = call.context.forecaster.run(move |view, voters| ask::suppose(view, voters, &changes)).await??;
    if has_loss {
        call.context.handle.read(|node| RouteRisks::new(node, clock::wall())).await?.add_to(&mut supposed);
    }
    let mut supposed = check_hosts(&call.context, supposed).await?;
    let is_promotion =
        |change: &DataChange| matches!(change.action(), Some(DataAction::Promote | DataAction::TakeOver));
    if supposed.data.iter().any(is_promotion) {
        let (rows, missing_tails) = list_with_missing_tails(&call.context).await?;
        for change in supposed.data.iter_mut().filter(|change| is_promotion(change)) {
            change.copy =
                rows.iter().filter(|row| change.volumes.contains(&row.volume)).find_map(|row| row.copy.clone());
            if change.action() == Some(DataAction::TakeOver)
                && let Some(why) = change.volumes.iter().find_map(|volume| missing_tails.get(volume))
            {
                change.why.clone_from(why);
            }
        }
    }
    Ok(supposed)
}

/// Supposes the loss of each node and of each uplink in a forecast of its own. A stack has one row for each remedy.
async fn list_risks(call: ApiCall<ListRisks>) -> Result<Vec<RiskRow>, Rejection> {
    let Context { handle, forecaster, .. } = &*call.context;
    let nodes = forecaster.run(ask::list_critical_nodes).await?;
    let sites = forecaster.run(ask::list_critical_uplinks).await?;
    let mut losses: Vec<(String, Option<String>)> = nodes.iter().map(|id| (format!("node={id}"), None)).collect();
    losses.extend(sites.iter().map(|site| (format!("uplink={site}"), Some(site.to_string()))));

    let route_risks = handle.read(|node| RouteRisks::new(node, clock::wall())).await?;
    let mut rows = BTreeMap::new();
    for (selector, uplink) in losses {
        let lose = [ask::Change::Lose(selector)];
        // The node may have left meanwhile, or the site may have a new address.
        let Ok(supposed) = forecaster.run(move |view, voters| ask::suppose(view, voters, &lose)).await? else {
            continue;
        };
        let mut supposed = check_hosts(&call.context, supposed).await?;
        route_risks.add_to(&mut supposed);
        for application in supposed.applications {
            for Risk { why, remedy } in application.risks {
                let row = RiskRow { stack: application.stack.clone(), why, remedy, ..RiskRow::default() };
                let key = (row.stack.clone(), row.remedy.clone());
                let row = rows.entry(key).or_insert(row);
                match &uplink {
                    Some(site) => row.uplinks.push(site.clone()),
                    None => row.nodes.extend(supposed.gone.iter().cloned()),
                }
                row.uplinks.dedup();
                row.nodes.dedup();
            }
        }
    }
    Ok(rows.into_values().collect())
}

/// Adds the risks that no record shows.
async fn check_hosts(context: &Context, supposed: Supposed) -> Result<Supposed, Rejection> {
    let supposed = check_journals(context, supposed).await?;
    let supposed = check_host_paths(context, supposed).await?;
    check_images(context, supposed).await
}

/// Adds a risk for each stack whose next host lacks an image.
async fn check_images(context: &Context, supposed: Supposed) -> Result<Supposed, Rejection> {
    let (needs, mut supposed) =
        context.handle.read(move |node| (supposed.list_needed_images(node.view()), supposed)).await?;
    let mut questions = Vec::new();
    for need in &needs {
        questions.push(timeout(IMAGES_TIMEOUT, async move {
            let images = need.references().cloned().collect();
            if need.node == context.me {
                return Ok(context.drivers.inspect_images(&images).await);
            }
            INSPECT_IMAGES.ask(&context.net, need.node, &images).await
        }));
    }

    let answers = join_all(questions).await;
    let record = move |node: &Node| {
        for (need, answer) in needs.iter().zip(answers) {
            let present = answer.ok().and_then(Result::ok).flatten();
            supposed.record_images(node.view(), need, present.as_ref());
        }
        supposed
    };
    context.handle.read(record).await
}

/// Adds a risk for each service whose next host lacks a path that it mounts.
async fn check_host_paths(context: &Context, supposed: Supposed) -> Result<Supposed, Rejection> {
    let (needs, mut supposed) =
        context.handle.read(move |node| (supposed.list_needed_paths(node.view()), supposed)).await?;
    let mut questions = Vec::new();
    for need in &needs {
        questions.push(timeout(PATHS_TIMEOUT, find_missing_path(context, need)));
    }

    let answers = join_all(questions).await;
    for (need, answer) in needs.iter().zip(answers) {
        match answer {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(path))) => supposed.record_missing_path(need, Some(&path)),
            Ok(Err(_)) | Err(_) => supposed.record_missing_path(need, None),
        }
    }
    Ok(supposed)
}

/// Adds a risk for each SQLite database whose journal lies in a container, and that would be replaced by its copy.
async fn check_journals(context: &Context, supposed: Supposed) -> Result<Supposed, Rejection> {
    let (homes, mut supposed) =
        context.handle.read(move |node| (supposed.list_lone_mounts(node.view()), supposed)).await?;
    let copier = &context.agent.run(|agent| agent.copier()).await?;
    let mut questions = Vec::new();
    for (home, mounts) in &homes {
        let paths = mounts.iter().map(|mount| mount.path.clone()).collect();
        questions.push(timeout(PATHS_TIMEOUT, async move {
            if *home == context.me {
                return Ok(copier.clone().select_stranded(paths).await);
            }
            DATABASES.ask(&context.net, *home, &paths).await
        }));
    }

    let answers = join_all(questions).await;
    for ((home, mounts), answer) in homes.into_iter().zip(answers) {
        // Nearly all such paths are folders, so a home that is down is no cause for an alarm.
        let Ok(Ok(databases)) = answer else {
            tracing::info!(%home, ?answer, "a forecast cannot tell which paths of a host are databases");
            continue;
        };
        for mount in mounts.into_iter().filter(|mount| databases.contains(&mount.path)) {
            supposed.record_missing_journal(mount);
        }
    }
    Ok(supposed)
}

/// Asks a host for a path that it lacks, or a mount point that is bare there.
async fn find_missing_path(context: &Context, need: &NeededPaths) -> Result<Option<String>, PeerError> {
    if need.node == context.me {
        let missing = list_missing(need.paths.clone()).await.pop_first();
        return Ok(missing.or(find_bare_mount_point(need.mount_points.clone()).await));
    }

    let missing = MISSING_PATHS.ask(&context.net, need.node, &need.paths).await?.pop_first();
    if missing.is_some() || need.mount_points.is_empty() {
        return Ok(missing);
    }
    BARE_MOUNT_POINT.ask(&context.net, need.node, &need.mount_points).await
}

async fn appoint_voters(call: ApiCall<AppointVoters>) -> Result<WrittenBody, Rejection> {
    call.submit(Request::NewVoters { lost_are_off: call.params.lost_are_off }).await
}

async fn order(mut call: ApiCall<OrderNode>) -> Result<OrderedNode, Rejection> {
    let body = call.read_body().await?;
    let edit = edit(&body)?;
    let OrderNodeBody { node, ack, timeout_ms, .. } = body;
    let target = call.context.find_node(node).await?;
    let written =
        call.submit(Request::Order { node: target.node, edit, ack, timeout: write_timeout(timeout_ms) }).await?;
    Ok(OrderedNode { id: target.node.to_string(), name: target.name, written })
}

fn edit(body: &OrderNodeBody) -> Result<OrderEdit, NodeRejection> {
    let has_lists = !(body.set.is_empty() && body.remove.is_empty());
    let takes_lists = matches!(body.order, OrderWord::Label | OrderWord::Taint);
    if has_lists != takes_lists {
        return Err(if takes_lists { NodeRejection::OrderNamesNothing } else { NodeRejection::OrderTakesNoLists });
    }
    if body.deadline_ms.is_some() && body.order != OrderWord::Drain {
        return Err(NodeRejection::DeadlineWithoutDrain);
    }
    Ok(match body.order {
        OrderWord::Cordon => OrderEdit::Cordon,
        OrderWord::Uncordon => OrderEdit::Uncordon,
        OrderWord::Drain => OrderEdit::Drain { deadline: body.deadline_ms.map(Duration::from_millis) },
        OrderWord::Undrain => OrderEdit::Undrain,
        OrderWord::Label => {
            let pair = |text: &String| {
                let pair = text.split_once('=').map(|(label, value)| (label.to_owned(), value.to_owned()));
                pair.ok_or_else(|| NodeRejection::LabelWithoutValue { text: text.clone() })
            };
            let set: BTreeMap<String, String> = body.set.iter().map(pair).collect::<Result<_, _>>()?;
            OrderEdit::Label { set, remove: body.remove.clone() }
        }
        OrderWord::Taint => {
            let set = body.set.iter().map(|text| taint(text)).collect::<Result<_, _>>()?;
            let remove = body.remove.iter().map(|text| parse_taint_removal(text)).collect::<Result<_, _>>()?;
            OrderEdit::Taint { set, remove }
        }
    })
}

fn taint(text: &str) -> Result<Taint, NodeRejection> {
    Taint::parse(text).ok_or_else(|| NodeRejection::UnreadableTaint { text: text.into() })
}

/// Parses a taint to remove: `KEY` for any effect, or `KEY:EFFECT`.
fn parse_taint_removal(text: &str) -> Result<(String, Option<TaintEffect>), NodeRejection> {
    let Some((key, effect)) = text.split_once(':') else { return Ok((text.to_owned(), None)) };
    let effect = TaintEffect::parse(effect).ok_or_else(|| NodeRejection::UnknownTaintEffect { text: text.into() })?;
    Ok((key.to_owned(), Some(effect)))
}

#[cfg(test)]
mod tests {
    use dunlin_core::contract::Ack;

    use super::*;

    fn read(
        order: OrderWord,
        deadline_ms: Option<u64>,
        set: &[&str],
        remove: &[&str],
    ) -> Result<OrderEdit, NodeRejection> {
        let list = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect();
        let set = list(set);
        let remove = list(remove);
        edit(&OrderNodeBody { node: String::new(), order, deadline_ms, set, remove, ack: Ack::Default, timeout_ms: 1 })
    }

    #[test]
    fn valid_bodies_parse_into_order_edits() {
        let drain = OrderEdit::Drain { deadline: Some(Duration::from_secs(1)) };
        assert_eq!(read(OrderWord::Drain, Some(1_000), &[], &[]), Ok(drain));
        let taint = |value: &str, effect| Taint { key: "gpu".into(), value: value.into(), effect };
        assert_eq!(
            read(OrderWord::Taint, None, &["gpu=old:NoExecute", "gpu"], &["disk:no-schedule", "net"]),
            Ok(OrderEdit::Taint {
                set: vec![taint("old", TaintEffect::NoExecute), taint("", TaintEffect::NoSchedule)],
                remove: vec![("disk".into(), Some(TaintEffect::NoSchedule)), ("net".into(), None)],
            })
        );
        assert!(read(OrderWord::Label, None, &["a=b=c"], &[]).is_ok());
    }

    #[test]
    fn invalid_or_contradictory_orders_are_refused() {
        for (order, deadline, set, remove) in [
            (OrderWord::Label, None, &["a"][..], &[][..]),
            (OrderWord::Label, None, &[], &[]),
            (OrderWord::Taint, None, &["a:never"], &[]),
            (OrderWord::Taint, None, &[], &["a:never"]),
            (OrderWord::Cordon, None, &["a=b"], &[]),
            (OrderWord::Cordon, Some(1), &[], &[]),
        ] {
            assert!(read(order, deadline, set, remove).is_err(), "{order:?} {set:?} {remove:?}");
        }
    }
}
