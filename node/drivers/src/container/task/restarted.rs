//! Handles a container that a user restarts by hand.

use std::sync::Arc;

use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{ContainerOption, PortHolder};
use tokio::task::JoinSet;

use super::{ContainerTask, Inbox, Live};
use crate::ports;

impl Live {
    /// True if the container can continue as the same run after a restart. Its guard knows it by its id, and so
    /// survives one. A DNS registration does not.
    pub(super) fn may_restart(&self) -> bool {
        let has_own_dns = self.options.iter().any(|option| matches!(option, ContainerOption::DnsServers(_)));
        self.stop.is_none() && !self.may_be_paused() && !has_own_dns
    }
}

impl ContainerTask {
    /// Records whether the running container has a guard.
    pub(super) async fn record_guard(&mut self) {
        self.needs_guard = self.live.as_ref().is_some_and(|live| live.lease.is_some());
        self.engine.save_guarded(self.alloc, self.needs_guard).await;
        self.watch_ended();
    }

    /// Keeps the containers of ended runs stopped, if they need a guard. They have none, and another host may have
    /// taken over.
    pub(super) fn watch_ended(&mut self) {
        self.ended_watch = JoinSet::new();
        let last = match &self.live {
            Some(live) => live.attempt.saturating_sub(1),
            None => self.last.map_or(0, |(attempt, _)| attempt),
        };
        if self.needs_guard && last > 0 {
            let engine = Arc::clone(&self.engine);
            let alloc = self.alloc;
            self.ended_watch.spawn(async move { engine.keep_stopped(alloc, last).await });
        }
    }

    /// Launches, and retries once if the previous container was restarted and holds a port. The retry stops it.
    pub(super) async fn launch_with_retry(
        &mut self,
        spec: &StartSpec,
        commands: &mut Inbox,
    ) -> Result<Option<Live>, StartFailure> {
        let mut is_first = true;
        loop {
            let failure = match self.launch(spec, commands).await {
                Ok(live) => return Ok(live),
                Err(failure) => ports::name_holder(&self.engine, spec, failure).await,
            };
            let is_previous = matches!(failure, StartFailure::PortTaken(_, Some(PortHolder::PreviousContainer(_))));
            if !(is_previous && std::mem::take(&mut is_first)) {
                return Err(failure);
            }
        }
    }
}
