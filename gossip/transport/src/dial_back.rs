//! Dial-backs: datagrams from a fresh port, which show a node that other sites can open a connection to it.
//!
//! The node sends a random nonce to a member over TLS, and the member sends it back in a datagram. Nobody else knows
//! the nonce, so its arrival is authentic. A dial-back names no sender, so the peer book never learns the fresh port.
//!
//! Layout in bytes: the marker of sealed packets (1), zeros (24), nonce (16). That is a sealed packet of an unknown
//! sender, which any other node drops without a report.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use parking_lot::Mutex;
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

use crate::endpoint::Net;
use crate::seal::SEALED;

const NONCE_OFFSET: usize = 25;
/// The datagrams of one dial-back, so that a lost one does not count. A guess.
const COPIES: usize = 3;
/// The pause after each datagram, so that one full queue does not drop them all. A guess.
const PAUSE: Duration = Duration::from_millis(100);

/// The secret of one dial-back.
pub type DialBackNonce = [u8; 16];

/// The dial-back that this node waits for.
#[derive(Debug, Default)]
pub(crate) struct AwaitedDialBack(Mutex<Option<(DialBackNonce, mpsc::Sender<()>)>>);

impl AwaitedDialBack {
    /// Returns true if the datagram is a copy of the awaited dial-back, and reports its arrival.
    pub(crate) fn receive(&self, datagram: &[u8]) -> bool {
        let awaited = self.0.lock();
        let Some((nonce, arrival)) = awaited.as_ref() else { return false };
        if datagram.get(NONCE_OFFSET..) != Some(nonce.as_slice()) {
            return false;
        }
        let _reported_before = arrival.try_send(());
        true
    }
}

impl Net {
    /// Returns a new nonce, and the channel that reports its dial-back. An earlier nonce counts no longer.
    ///
    /// # Errors
    /// If the system gives no random bytes.
    pub fn expect_dial_back(&self) -> io::Result<(DialBackNonce, mpsc::Receiver<()>)> {
        let mut nonce = DialBackNonce::default();
        SystemRandom::new().fill(&mut nonce).map_err(|_| io::Error::other("the system gives no random bytes"))?;
        let (sender, arrival) = mpsc::channel(1);
        *self.inner.packets.dial_back.0.lock() = Some((nonce, sender));
        Ok((nonce, arrival))
    }

    /// The source of a member's newest packet, if one has arrived in this boot.
    #[must_use]
    pub fn packet_source(&self, peer: NodeId) -> Option<SocketAddr> {
        self.inner.book.last_packet(peer).map(|(_, source)| source)
    }
}

/// Sends a dial-back from a fresh port. A NAT has no mapping for that port, so it treats the sender as a stranger.
///
/// # Errors
/// If no socket can be opened, or this host has no route to `to`.
pub async fn send_dial_back(to: SocketAddr, nonce: DialBackNonce) -> io::Result<()> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    let datagram = [&[SEALED][..], &[0; NONCE_OFFSET - 1], &nonce].concat();
    for _ in 0..COPIES {
        socket.send_to(&datagram, to).await?;
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}
