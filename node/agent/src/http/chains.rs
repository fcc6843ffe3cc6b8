//! Tells the core whether clients accept the certificates that operators have added.
//!
//! No record has the verdicts. They change with time and with the host's roots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_certs::chain::Roots;
use dunlin_core::contract::{Input, Rejection};
use dunlin_gossip::model::{Issuer, SiteCertificate};
use dunlin_host::clock;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::run::AgentHandle;

/// How often unchanged chains are judged again, and the least pause between two looks for changes. Both are guesses.
const PERIOD: Duration = Duration::from_mins(5);
const SHORTEST_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn run(agent: AgentHandle, mut version: watch::Receiver<u64>) -> Result<(), Rejection> {
    let mut judged = Vec::new();
    let mut judged_at = Instant::now();
    loop {
        let own = list_own(&agent).await?;
        if own != judged || !own.is_empty() && judged_at.elapsed() >= PERIOD {
            judged = judge_own(&agent).await?;
            judged_at = Instant::now();
        }
        sleep(SHORTEST_PAUSE).await;
        tokio::select! {
            _ = version.changed() => {}
            () = sleep(PERIOD), if !judged.is_empty() => {}
        }
    }
}

/// An expired certificate gets no verdict, so that its whole chain gives it no precedence.
async fn list_own(agent: &AgentHandle) -> Result<Vec<Arc<SiteCertificate>>, Rejection> {
    let own = agent.run(|agent| {
        let all = agent.node.view().http().certificates.values();
        all.filter(|it| it.issuer == Issuer::Operator && clock::wall() < it.not_after).cloned().collect::<Vec<_>>()
    });
    own.await
}

/// Gives the core new verdicts, and returns the certificates that they are about.
pub(crate) async fn judge_own(agent: &AgentHandle) -> Result<Vec<Arc<SiteCertificate>>, Rejection> {
    let own = list_own(agent).await?;
    let chains: Vec<String> = own.iter().map(|it| it.chain.clone()).collect();
    let judging = tokio::task::spawn_blocking(move || {
        let roots = Roots::load();
        let verdicts = chains.into_iter().filter_map(|chain| roots.judge(&chain, clock::wall()).map(|it| (chain, it)));
        Input::Chains(verdicts.collect())
    });
    match judging.await {
        Ok(input) => agent.run(move |agent| agent.handle(input)).await?,
        Err(error) => tracing::warn!(%error, "cannot check the chains of certificates"),
    }
    Ok(own)
}
