//! The routes under `/v1/notify`: the receivers of notifications.

use std::time::Duration;

use dunlin_api::{
    AddNotifyTarget, AddedTarget, ListNotifyTargets, NotifyTestRow, RemoveNotifyTarget, TestNotifyTargets, WrittenBody,
};
use dunlin_core::contract::{NotifyRejection, Rejection, Request, SealedEdit};
use dunlin_core::notify::plan_test;
use dunlin_core::query;
use dunlin_gossip::model::NotifyTarget;
use dunlin_host::clock;
use futures_util::future::join_all;

use super::router::{ApiCall, Router};
use crate::notify::url::SecretUrl;
use crate::run::{Agent, read};

/// Longer than the restart of an agent and the failover of a replica, which need no operator.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListNotifyTargets>(query::notify_targets);
    router.add(add);
    router.add(test);
    router.add(remove);
}

async fn add(mut call: ApiCall<AddNotifyTarget>) -> Result<AddedTarget, Rejection> {
    let body = call.read_body().await?;
    let url = SecretUrl::parse(body.url.0)?;
    let format = body.format.unwrap_or_else(|| url.guess_format());
    let name = body.name.unwrap_or_else(|| format.as_str().to_owned());
    let shown_url = url.to_string();
    let bound_to = name.clone();
    let sealed = call.context.agent.run(move |agent| crate::notify::seal(&agent.keyring, &bound_to, &url)).await?;
    let target = NotifyTarget {
        format,
        interval: body.interval_ms.map_or(DEFAULT_INTERVAL, Duration::from_millis),
        is_errors_only: body.errors_only,
        since: clock::wall(),
        shown_url,
        url: sealed.ok_or(NotifyRejection::LongUrl)?,
    };
    let written = call.submit(Request::Sealed(SealedEdit::AddNotifyTarget { name: name.clone(), target })).await?;
    Ok(AddedTarget { name, format: format.as_str().to_owned(), written })
}

async fn test(call: ApiCall<TestNotifyTargets>) -> Result<Vec<NotifyTestRow>, Rejection> {
    let name = call.params.name;
    let prepare = move |agent: &mut Agent| {
        let deliveries = plan_test(agent.node.gossip(), &read::name(&agent.node, agent.me), name.as_deref())?;
        let tests = deliveries.into_iter().map(|delivery| {
            let sending = agent.deliver(&delivery);
            async move {
                let error = sending.await.err().map(|error| error.text);
                NotifyTestRow { name: delivery.name, node: delivery.sender, error }
            }
        });
        Ok::<Vec<_>, NotifyRejection>(tests.collect())
    };
    Ok(join_all(call.context.agent.run(prepare).await??).await)
}

async fn remove(call: ApiCall<RemoveNotifyTarget>) -> Result<WrittenBody, Rejection> {
    call.submit(Request::Sealed(SealedEdit::RemoveNotifyTarget(call.params.id.clone()))).await
}
