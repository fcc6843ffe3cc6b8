//! Publishes the agent's lasting faults, and finds those that show in the state of its loop.
//!
//! Other subsystems raise their own through [`Drivers::faults`](dunlin_drivers::Drivers::faults).

use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_core::contract::Input;
use dunlin_core::text::{register_text, span};
use dunlin_gossip::limits::MAX_CLOCK_AHEAD;
use dunlin_gossip::model::FaultKind;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::run::Agent;

/// The longest pause between two checks.
const PERIOD: Duration = Duration::from_secs(10);
/// A new agent has heard its peers and probed its resolvers by then. An earlier check would end faults that go on.
const FIRST_CHECK: Duration = Duration::from_secs(30);

/// The task that keeps the faults in the node's header up to date until the agent stops.
pub(crate) fn publish(agent: &Agent) -> impl Future<Output = ()> + use<> {
    let handle = agent.own_handle.clone();
    let faults = agent.drivers.faults().clone();
    let began = Instant::now();
    let writers = watch_writers(agent);
    let publishing = async move {
        loop {
            let is_settled = began.elapsed() >= FIRST_CHECK;
            let turn = handle.run(move |agent| {
                agent.publish_faults(is_settled);
                agent.network.checkup(agent.me)
            });
            let Ok(checkup) = turn.await else { return };
            if let Some(checkup) = checkup
                && let Ok(Ok(hidden)) = spawn_blocking(move || checkup.find_hidden_name_server()).await
            {
                let detail =
                    hidden.map(|server| format!("the service network hides the name server {}", server.address));
                faults.record(FaultKind::DNS_FAILED, "the host", detail);
            }
            let _either = timeout(PERIOD, faults.wait_for_change()).await;
        }
    };
    // An engine that hangs must not delay the other faults.
    async move {
        tokio::join!(publishing, writers);
    }
}

/// Looks for foreign containers that write to this node's data, until the agent stops.
fn watch_writers(agent: &Agent) -> impl Future<Output = ()> + use<> {
    let handle = agent.own_handle.clone();
    let drivers = Arc::downgrade(&agent.drivers);
    async move {
        loop {
            sleep(PERIOD).await;
            let Ok(data) = handle.run(|agent| agent.node.view().list_written_here()).await else { return };
            let Some(drivers) = drivers.upgrade() else { return };
            drivers.check_foreign_writers(&data).await;
        }
    }
}

impl Agent {
    fn publish_faults(&mut self, is_settled: bool) {
        if is_settled {
            self.check_for_faults();
        }
        self.clear_separated_copies();
        let lasting = self.drivers.faults().list_lasting();
        let header = self.node.view().nodes().get(&self.me).and_then(|own| own.stated());
        if header.is_some_and(|header| header.agent_faults != lasting) {
            self.handle(Input::Faults(lasting));
        }
    }

    fn check_for_faults(&self) {
        let faults = self.drivers.faults();
        let view = self.node.view();

        let (_, api_error) = &self.listener;
        let is_access_on = view.http().open_access().is_some();
        faults.record(FaultKind::API_CLOSED, "", if is_access_on { api_error.as_ref() } else { None });
        faults.record(FaultKind::CERTIFICATE_STUCK, "", self.certs.find_lasting_error(&self.node));

        let offset = Duration::from_millis(self.node.gossip().clock_offset().unwrap_or(0).unsigned_abs());
        let skew = (offset > MAX_CLOCK_AHEAD).then(|| format!("its clock is off by {}", span(offset.as_secs())));
        faults.record(FaultKind::CLOCK_WRONG, "", skew);

        let has_loop = self.names.answers().forwarded.looping > 0;
        faults.record(FaultKind::DNS_FAILED, "outside names", has_loop.then_some("a resolver sends its queries back"));
        faults.record(FaultKind::DNS_FAILED, "containers", self.names.pool_error.as_ref());

        let describe = |id, why: &str| (register_text(id), format!("{} {why}", register_text(id)));
        let damaged = view.damaged().map(|id| describe(id, "is damaged on its disk"));
        let poisoned = view.left_out().map(|id| describe(id, "made its agent panic"));
        faults.replace(FaultKind::RECORD_SKIPPED, &damaged.chain(poisoned).collect::<Vec<_>>());
    }
}
