//! Rejections with the service network.

use dunlin_network::PoolError;
use ipnet::Ipv4Net;

use super::table::rejections;

rejections! {
    /// A request about the service network fails.
    pub enum NetworkRejection {
        /// The range cannot hold the pools of the service network.
        "invalid-pool" (BadRequest) {
            InvalidPool { error: PoolError } => error("{}", error.cause()) remedy("{}", error.remedy()),
        }
        /// The range overlaps a route of the node's host.
        "pool-overlaps-route" (BadRequest) {
            PoolOverlapsRoute { range: Ipv4Net, route: Ipv4Net } =>
                error("{range} overlaps this host's route to {route}") remedy("choose another range"),
        }
    }
}
