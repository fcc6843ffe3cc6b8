//! Handles a container that a user restarts by hand.

use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{ContainerOption, PortHolder};

use super::{ContainerTask, Inbox, Live};
use crate::ports;

impl Live {
    /// True if the container can continue as the same run after a restart. A guard or DNS registration does not survive
    /// one.
    pub(super) fn may_restart(&self) -> bool {
        let has_own_dns = self.options.iter().any(|option| matches!(option, ContainerOption::DnsServers(_)));
        self.stop.is_none() && self.lease.is_none() && !has_own_dns
    }
}

impl ContainerTask {
    /// Launches, and retries once if the previous container was restarted and holds a port. The retry removes it.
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
