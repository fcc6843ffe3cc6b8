//! Beacons: datagrams to all hosts of a LAN, by which members find each other after all of them have new addresses.
//!
//! A beacon says only that a node of some cluster listens at a port. It proves nothing: the receiver dials the sender,
//! and TLS decides whether that is a member.
//!
//! Layout in bytes: the marker of sealed packets (1), zeros (22), port (2), digest of the cluster's id (16). That is a
//! sealed packet of an unknown sender, which nodes of other clusters drop without a report.

use dunlin_gossip::id::ClusterId;
use sha2::{Digest as _, Sha256};

use crate::seal::SEALED;

const PORT_OFFSET: usize = 23;
const DIGEST_LENGTH: usize = 16;

/// Writes and recognises the beacons of one cluster.
#[derive(Debug)]
pub(crate) struct Beacons {
    digest: Vec<u8>,
}

impl Beacons {
    pub(crate) fn new(cluster: ClusterId) -> Self {
        let digest = Sha256::new().chain_update(b"dunlin beacon 1").chain_update(cluster.0).finalize();
        Self { digest: digest.into_iter().take(DIGEST_LENGTH).collect() }
    }

    /// The beacon of a node that listens at this port.
    pub(crate) fn encode(&self, port: u16) -> Vec<u8> {
        [&[SEALED][..], &[0; PORT_OFFSET - 1], &port.to_be_bytes(), &self.digest].concat()
    }

    /// The sender's port, if the datagram is a beacon of this cluster.
    pub(crate) fn decode(&self, datagram: &[u8]) -> Option<u16> {
        let (port, digest) = datagram.get(PORT_OFFSET..)?.split_first_chunk()?;
        (digest == self.digest).then_some(u16::from_be_bytes(*port))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::Generation;

    use super::*;
    use crate::{NodeKeys, SealError, Sealer};

    #[test]
    fn beacon_is_recognised_by_its_own_cluster_only() {
        let [own, other] = [1, 2].map(|byte| Beacons::new(ClusterId([byte; _])));
        assert_eq!(own.decode(&own.encode(7400)), Some(7400));
        assert_eq!(other.decode(&own.encode(7400)), None);
        assert_eq!(own.decode(&[SEALED]), None);
    }

    #[test]
    fn beacon_that_is_not_recognised_counts_as_a_packet_of_an_unknown_peer() {
        let keys = NodeKeys::generate().unwrap();
        let cluster = ClusterId([1; _]);
        let mut sealer = Sealer::new(keys.id(), keys.seal_secret(), cluster, Generation(1));
        assert_eq!(sealer.open(&Beacons::new(cluster).encode(7400)), Err(SealError::UnknownPeer));
    }
}
