//! Reads this node's access log, and merges those of all nodes.

use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::{RequestRow, Requests, RequestsBody};
use dunlin_http_proxy::access_log::{self, Line};
use dunlin_peer::Query;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use crate::run::Agent;

/// The most requests of one answer.
const MAX_TAIL: usize = 10_000;
const TIMEOUT: Duration = Duration::from_secs(8);
/// How many nodes are asked concurrently.
const CONCURRENCY: usize = 32;

pub(crate) const ACCESS_LOG: Query<Selection, Vec<Line>> = Query::new("access-log", 32 << 20, TIMEOUT);

/// The wanted lines of one node's log.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Selection {
    name: Option<String>,
    after_us: u64,
    tail: usize,
}

impl Selection {
    fn matches(&self, line: &Line) -> bool {
        let Some(name) = &self.name else { return true };
        let (wanted, host) = match name.strip_prefix("*.") {
            Some(parent) => (parent, line.host.split_once('.').unwrap_or_default().1),
            None => (name.as_str(), line.host.as_str()),
        };
        host.eq_ignore_ascii_case(wanted) || line.service == *name || line.service.split('/').any(|part| part == name)
    }
}

pub(crate) async fn read_own(folder: PathBuf, selection: Selection) -> Vec<Line> {
    let count = selection.tail.min(MAX_TAIL);
    let read = move || access_log::read(&folder, selection.after_us, count, |line| selection.matches(line));
    tokio::task::spawn_blocking(read).await.unwrap_or_default()
}

pub(crate) fn gather(agent: &Agent, body: RequestsBody) -> impl Future<Output = Requests> + use<> {
    let view = agent.node.view();
    let mut questions = Vec::new();
    for (node, known) in view.nodes() {
        let Some(header) = known.header.as_ref().filter(|header| header.ingress.is_some()) else { continue };
        let node = *node;
        let name = header.name.to_string();
        let after_us = body.after.get(&node.to_string()).copied().unwrap_or(0);
        // Even an empty tail needs the position of the last line.
        let selection = Selection { name: body.name.clone(), after_us, tail: body.tail.max(1) };
        let own_folder = (node == agent.me).then(|| agent.network.http_folder());
        let net = view.is_up(node).then(|| agent.net.clone());
        let answer = async move {
            match own_folder {
                Some(folder) => Some(read_own(folder, selection).await),
                None => ACCESS_LOG.ask(&net?, node, &selection).await.ok(),
            }
        };
        questions.push(async move { (node, name, tokio::time::timeout(TIMEOUT, answer).await.ok().flatten()) });
    }
    async move {
        let mut all = Requests { next: body.after, ..Requests::default() };
        let mut answers = stream::iter(questions).buffer_unordered(CONCURRENCY);
        while let Some((node, name, lines)) = answers.next().await {
            let Some(lines) = lines else {
                all.silent.push(name);
                continue;
            };
            all.next.extend(lines.last().map(|last| (node.to_string(), last.at_us)));
            all.requests.extend(lines.into_iter().map(|line| to_row(&name, line)));
            all.requests.sort_by_key(|request| request.at_us);
            all.requests.drain(..all.requests.len().saturating_sub(body.tail.min(MAX_TAIL)));
        }
        all.silent.sort();
        all
    }
}

fn to_row(node: &str, line: Line) -> RequestRow {
    let Line { at_us, status, duration_us, bytes, client, method, scheme, host, path, service, replica, fault } = line;
    let url = format!("{scheme}://{host}{path}");
    RequestRow {
        at_us,
        node: node.to_owned(),
        client,
        method,
        url,
        status,
        bytes,
        duration_us,
        service,
        replica,
        fault,
    }
}
