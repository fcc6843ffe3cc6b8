//! The quick path: answers the most common queries directly on packets, without allocating. These are A and AAAA
//! queries for a service, without EDNS or with an empty OPT record.
//!
//! Any unusual query goes to the full path. A differential test over random packets checks that the two paths agree
//! (`dns/server/src/tests/paths.rs`).

use dunlin_gossip::rng::Rng;

use crate::packed::{A_LEN, AAAA_LEN};
use crate::zone::Zone;

/// The largest UDP payload that is advertised or sent. RFC 9715 recommends at most 1,400 to avoid fragmentation.
pub const MAX_PAYLOAD: u16 = 1_232;
/// The UDP payload limit of a client without EDNS (RFC 1035 section 4.2.1).
pub const MIN_PAYLOAD: u16 = 512;
/// The SOA's refresh, retry and expire times in seconds. The zone is never transferred, but tools display them.
pub const SOA_TIMERS: [u32; 3] = [60, 10, 600];
/// How many seconds a negative answer may be cached (RFC 2308 section 5).
pub const SOA_MINIMUM: u32 = 1;

const HEADER: usize = 12;
const OPT_LEN: usize = 11;
/// Maximum bytes of a name, without the root's zero byte.
const MAX_NAME: usize = 254;
/// The TC flag in the header's third byte.
const TC: u8 = 0x02;

/// A summary of the answer that the quick path wrote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuickAnswer {
    /// The answer's length in bytes.
    pub len: usize,
    /// True for an AAAA query, false for A.
    pub is_v6: bool,
}

/// A parsed query that the quick path can handle.
struct Query {
    /// The lowercase name in wire format, without the root's zero byte.
    name: [u8; MAX_NAME],
    name_len: usize,
    /// The offset of the end of the question section.
    end: usize,
    is_v6: bool,
    /// From the OPT record: the client's payload size and the DO flag.
    edns: Option<(u16, bool)>,
}

impl Zone {
    /// Writes the answer to `out`, or returns `None` if the query needs the full path. `out` needs at least
    /// [`MAX_PAYLOAD`] bytes, or 65,535 for TCP. `offers_recursion` sets the RA flag.
    pub fn quick(
        &self,
        query: &[u8],
        is_tcp: bool,
        offers_recursion: bool,
        rng: &mut Rng,
        out: &mut [u8],
    ) -> Option<QuickAnswer> {
        let parsed = parse(query)?;
        let name = parsed.name.get(..parsed.name_len)?;
        let key = name.strip_suffix(&*self.origin_wire)?;
        let packed = &self.services.get(key)?.packed;
        let datagram = parsed.edns.map_or(MIN_PAYLOAD, |(payload, _)| payload.clamp(MIN_PAYLOAD, MAX_PAYLOAD));
        let limit = if is_tcp { u16::MAX } else { datagram };
        let mut message = Message { out: out.get_mut(..usize::from(limit))?, len: 0 };
        // Set QR and AA, copy the client's RD, and set RA if recursion is offered.
        let flags = [0x84 | (query[2] & 1), u8::from(offers_recursion) << 7];
        message.put(query.get(..2)?)?;
        message.put(&flags)?;
        message.put(&[0, 1, 0, 0, 0, 0, 0, 0])?;
        message.put(query.get(HEADER..parsed.end)?)?;
        let opt = parsed.edns.map_or(0, |_| OPT_LEN);
        let answers = if parsed.is_v6 {
            message.put_addresses(packed.aaaa().as_chunks::<AAAA_LEN>().0, opt, rng)?
        } else {
            message.put_addresses(packed.a().as_chunks::<A_LEN>().0, opt, rng)?
        };
        if answers == 0 {
            self.put_soa(HEADER + key.len(), &mut message)?;
        }
        message.out[6..8].copy_from_slice(&u16::to_be_bytes(answers));
        message.out[9] = u8::from(answers == 0);
        if let Some((_, dnssec_ok)) = parsed.edns {
            let [high, low] = MAX_PAYLOAD.to_be_bytes();
            message.put(&[0, 0, 41, high, low, 0, 0, u8::from(dnssec_ok) << 7, 0, 0, 0])?;
            message.out[11] = 1;
        }
        Some(QuickAnswer { len: message.len, is_v6: parsed.is_v6 })
    }

    /// Writes the SOA of a negative answer. `origin` is the offset of the zone's origin within the query name.
    fn put_soa(&self, origin: usize, message: &mut Message<'_>) -> Option<()> {
        let pointer = (0xc000 | u16::try_from(origin).ok()?).to_be_bytes();
        message.put(&pointer)?;
        message.put(&[0, 6, 0, 1])?;
        message.put(&SOA_MINIMUM.to_be_bytes())?;
        message.put(&[0, 38, 2])?;
        message.put(b"ns")?;
        message.put(&pointer)?;
        message.put(&[10])?;
        message.put(b"hostmaster")?;
        message.put(&pointer)?;
        for number in [self.serial, SOA_TIMERS[0], SOA_TIMERS[1], SOA_TIMERS[2], SOA_MINIMUM] {
            message.put(&number.to_be_bytes())?;
        }
        Some(())
    }
}

/// A message that is being written.
struct Message<'a> {
    out: &'a mut [u8],
    len: usize,
}

impl Message<'_> {
    fn put(&mut self, bytes: &[u8]) -> Option<()> {
        self.out.get_mut(self.len..self.len + bytes.len())?.copy_from_slice(bytes);
        self.len += bytes.len();
        Some(())
    }

    /// Writes as many records as leave `after` bytes free, in random order, and returns their count. If some do not
    /// fit, it sets TC and samples evenly across the list from a random start. Every record is then equally likely, and
    /// neighbouring addresses, which often fail together, are not picked as a block.
    fn put_addresses<const LEN: usize>(&mut self, records: &[[u8; LEN]], after: usize, rng: &mut Rng) -> Option<u16> {
        let all = records.len();
        let start = self.len;
        let count = all.min(self.out.len().saturating_sub(start + after) / LEN);
        if count < all {
            *self.out.get_mut(2)? |= TC;
        }
        let first = usize::try_from(rng.below(all as u64)).ok()?;
        for at in 0..count {
            self.put(records.get((first + at * all / count) % all)?)?;
        }
        rng.shuffle(self.out.get_mut(start..self.len)?.as_chunks_mut::<LEN>().0);
        u16::try_from(count).ok()
    }
}

/// Parses a plain query. Returns `None` if anything about it is unusual.
fn parse(query: &[u8]) -> Option<Query> {
    let header = query.get(..HEADER)?;
    // Require a query with opcode 0 and without TC. Queries that set AA, RA or Z go to the full path.
    if header[2] & 0xfe != 0 || header[3] & 0xcf != 0 || header[4..10] != [0, 1, 0, 0, 0, 0] || header[10] != 0 {
        return None;
    }
    let mut name = [0; MAX_NAME];
    let mut at = HEADER;
    loop {
        let label = usize::from(*query.get(at)?);
        if label == 0 {
            break;
        }
        if label > 63 {
            return None;
        }
        let from = at - HEADER;
        let to = at + 1 + label;
        name.get_mut(from..to - HEADER)?.copy_from_slice(query.get(at..to)?);
        // Lowercasing does not change the length byte, which is below 64.
        name.get_mut(from..to - HEADER)?.make_ascii_lowercase();
        at = to;
    }
    let end = at + 5;
    let is_v6 = match query.get(at + 1..end)? {
        [0, 1, 0, 1] => false,
        [0, 28, 0, 1] => true,
        _ => return None,
    };
    let edns = match (header[11], query.get(end..)?) {
        (0, []) => None,
        // The extended code, the version and all flags except DO are zero, and there are no options.
        (1, [0, 0, 41, high, low, 0, 0, dnssec_ok @ (0 | 0x80), 0, 0, 0]) => {
            debug_assert_eq!(query.len(), end + OPT_LEN);
            Some((u16::from_be_bytes([*high, *low]), *dnssec_ok != 0))
        }
        _ => return None,
    };
    Some(Query { name, name_len: at - HEADER, end, is_v6, edns })
}
