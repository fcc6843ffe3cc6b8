//! A service's address records in wire format, so that the quick path only has to copy them.
//!
//! Each record starts with a compression pointer to the query name, which has the same offset in every message.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use crate::change::{Instance, answerable};

/// Bytes of an A record whose name is a pointer.
pub(crate) const A_LEN: usize = 16;
/// Bytes of an AAAA record whose name is a pointer.
pub(crate) const AAAA_LEN: usize = 28;
/// A compression pointer to the query name at offset 12.
const QUESTION: [u8; 2] = [0xc0, 12];

/// A service's key and its sorted, deduplicated address records. They share one allocation, because another cache miss
/// after finding the key would cost more than building the answer.
///
/// Layout: the offsets of the A and the AAAA records, the key, the records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Packed(Arc<[u8]>);

/// Bytes of the two offsets.
const OFFSETS: usize = 8;

impl Packed {
    /// Packs the addresses of the answerable instances that have a reachable port.
    pub(crate) fn of(key: &[u8], instances: &[Instance], ttl: u32) -> Self {
        let reachable = answerable(instances).filter(|instance| !instance.ports.is_empty());
        let mut addresses: Vec<IpAddr> = reachable.flat_map(Instance::addresses).collect();
        // IPv4 addresses sort first.
        addresses.sort_unstable();
        addresses.dedup();
        let mut bytes = [&[0; OFFSETS][..], key].concat();
        let a = bytes.len();
        let mut aaaa = a;
        for address in addresses {
            match address {
                IpAddr::V4(v4) => {
                    put(&mut bytes, 1, ttl, &v4.octets());
                    aaaa = bytes.len();
                }
                IpAddr::V6(v6) => put(&mut bytes, 28, ttl, &v6.octets()),
            }
        }
        for (slot, place) in bytes.as_chunks_mut().0.iter_mut().zip([a, aaaa]) {
            *slot = u32::try_from(place).unwrap_or(u32::MAX).to_ne_bytes();
        }
        Self(bytes.into())
    }

    /// The offsets of the A and the AAAA records.
    fn offsets(&self) -> (usize, usize) {
        let Some([a0, a1, a2, a3, b0, b1, b2, b3]) = self.0.first_chunk::<OFFSETS>() else { return (0, 0) };
        let place = |bytes| u32::from_ne_bytes(bytes) as usize;
        (place([*a0, *a1, *a2, *a3]), place([*b0, *b1, *b2, *b3]))
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.0.get(OFFSETS..self.offsets().0).unwrap_or_default()
    }

    pub(crate) fn a(&self) -> &[u8] {
        let (a, aaaa) = self.offsets();
        self.0.get(a..aaaa).unwrap_or_default()
    }

    pub(crate) fn aaaa(&self) -> &[u8] {
        self.0.get(self.offsets().1..).unwrap_or_default()
    }

    /// The key's two labels: service and stack.
    pub(crate) fn labels(&self) -> (&str, &str) {
        let text = |bytes| core::str::from_utf8(bytes).unwrap_or_default();
        let first = self.key().first().map_or(0, |length| usize::from(*length)) + 1;
        let label = |range: core::ops::Range<usize>| text(self.key().get(range).unwrap_or_default());
        (label(1..first), label(first + 1..self.key().len()))
    }
}

fn put(out: &mut Vec<u8>, kind: u8, ttl: u32, address: &[u8]) {
    out.extend_from_slice(&QUESTION);
    out.extend_from_slice(&[0, kind, 0, 1]);
    out.extend_from_slice(&ttl.to_be_bytes());
    out.extend_from_slice(&[0, u8::try_from(address.len()).unwrap_or(0)]);
    out.extend_from_slice(address);
}
