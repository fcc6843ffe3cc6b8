//! Tells which services have visitors on the internet.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{PublishScope, ServiceKey, StackName};
use dunlin_routes::Source;

use super::View;
use super::headers::header_of;

impl View {
    /// True if a service has a port with `publish: public`, or an HTTP route that entries serve to the internet. A
    /// route under a private name such as `wiki.lan` does not count, nor do labels that the proxy does not read.
    #[must_use]
    pub fn is_public_service(&self, key: &ServiceKey) -> bool {
        let Some(current) = self.services.get(key) else { return false };
        if current.service.spec.cluster_ports.iter().any(|port| port.scope == PublishScope::Public) {
            return true;
        }

        let mut routes = self.http.declared.get(key).into_iter().flat_map(|declared| &declared.routes);
        routes.any(|it| (it.source == Source::Dunlin || self.http.settings.reads_labels) && it.route.faces_internet())
    }

    /// True if a stack has visitors at an entry: it has a public service, or plain ports that this entry has opened, as
    /// with a proxy of its own. The visitors depend on the stack's other services too.
    pub(crate) fn is_public_at(&self, stack: &StackName, entry: NodeId) -> bool {
        let mut openings = header_of(self, entry).into_iter().flat_map(|header| &header.port_openings);
        openings.any(|opening| opening.service.stack == *stack)
            || self.services_of(stack).any(|(key, _)| self.is_public_service(key))
    }
}
