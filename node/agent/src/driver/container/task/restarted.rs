//! What an allocation's task does about a container that somebody restarts by hand.

use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{ContainerOption, PortHolder};

use super::{Container, Live, Orders};
use crate::driver::ports;

impl Live {
    /// True if the container can go on as the same run after a restart. A guard and a DNS registration do not outlive one.
    pub(super) fn may_restart(&self) -> bool {
        let has_own_dns = self.options.iter().any(|option| matches!(option, ContainerOption::DnsServers(_)));
        self.stop.is_none() && self.lease.is_none() && !has_own_dns
    }
}

impl Container {
    /// Launches, and once more if the previous container came back meanwhile and took a port: a launch removes it.
    pub(super) async fn launch_past_previous(
        &mut self,
        spec: &StartSpec,
        orders: &mut Orders,
    ) -> Result<Option<Live>, StartFailure> {
        let mut is_first = true;
        loop {
            let failure = match self.launch(spec, orders).await {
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
