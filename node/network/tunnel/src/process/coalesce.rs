//! Joins consecutive segments of a TCP stream, so that the kernel handles them as one packet.
//!
//! This module does not verify TCP checksums, because WireGuard has already authenticated each packet. The kernel's
//! WireGuard skips them too.

use super::packet::{
    ACK, IPV4_HEADER, IPV6_HEADER, PSH, TCP, TCP_CHECKSUM, TCP_FLAGS, TCP_SEQUENCE, find_payload, is_ipv4, read_u16,
    read_u32, set_length,
};
use super::tun::{Offload, SEGMENT_TCP_V4, SEGMENT_TCP_V6};

/// The maximum size of a joined packet, limited by IPv4's length field.
const MAX_JOINED: usize = 65_535;

/// Where the TCP header and the payload of a segment start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Layout {
    tcp: usize,
    payload: usize,
}

#[derive(Debug, Default)]
pub(super) struct Coalescer {
    /// The first segment, followed by the payloads of the later segments. Empty if no segment is buffered.
    joined: Vec<u8>,
    layout: Layout,
    /// The first segment's payload size. Only the last segment may have less.
    segment_size: usize,
}

impl Coalescer {
    /// Adds a packet. Packets are passed to `write` in order, at the latest on [`flush`](Self::flush).
    pub(super) fn push(&mut self, packet: &[u8], write: &mut impl FnMut(Offload, &[u8])) {
        let Some(layout) = find_joinable_layout(packet) else {
            self.flush(write);
            return write(Offload::default(), packet);
        };
        let payload = &packet[layout.payload..];
        let flags = packet[layout.tcp + TCP_FLAGS];
        if self.is_continued_by(packet, layout) {
            self.joined.extend_from_slice(payload);
            self.joined[layout.tcp + TCP_FLAGS] = flags;
        } else {
            self.flush(write);
            self.joined.extend_from_slice(packet);
            self.layout = layout;
            self.segment_size = payload.len();
        }
        if flags & PSH != 0 || payload.len() < self.segment_size {
            self.flush(write);
        }
    }

    pub(super) fn flush(&mut self, write: &mut impl FnMut(Offload, &[u8])) {
        if self.joined.len() > self.layout.payload + self.segment_size {
            set_length(&mut self.joined, self.layout.tcp);
            let offload = Offload {
                needs_checksum: true,
                segmentation: if is_ipv4(&self.joined) { SEGMENT_TCP_V4 } else { SEGMENT_TCP_V6 },
                header_length: self.layout.payload as u16,
                segment_size: self.segment_size as u16,
                checksum_start: self.layout.tcp as u16,
                checksum_offset: TCP_CHECKSUM as u16,
            };
            write(offload, &self.joined);
        } else if !self.joined.is_empty() {
            write(Offload::default(), &self.joined);
        }
        self.joined.clear();
    }

    fn is_continued_by(&self, packet: &[u8], layout: Layout) -> bool {
        let Layout { tcp, payload } = layout;
        let size = packet.len() - payload;
        if self.joined.is_empty() || layout != self.layout || size > self.segment_size {
            return false;
        }
        let is_same = |from: usize, to: usize| packet[from..to] == self.joined[from..to];
        // Compare the IP headers, except for length, identification and checksum.
        let is_same_ip = match is_ipv4(packet) {
            true => is_same(0, 2) && is_same(6, 10) && is_same(12, tcp),
            false => is_same(0, 4) && is_same(6, tcp),
        };
        // Compare the TCP ports, acknowledgement number, header length, window and options.
        let is_same_tcp = is_same(tcp, tcp + 4)
            && is_same(tcp + 8, tcp + 13)
            && is_same(tcp + 14, tcp + 16)
            && is_same(tcp + 18, payload);
        let next = read_u32(&self.joined, tcp + TCP_SEQUENCE).wrapping_add((self.joined.len() - payload) as u32);
        is_same_ip
            && is_same_tcp
            && read_u32(packet, tcp + TCP_SEQUENCE) == next
            && self.joined.len() + size <= MAX_JOINED
    }
}

/// The layout of a plain TCP segment that carries data: no fragment, no IP options, no flags but ACK and PSH.
fn find_joinable_layout(packet: &[u8]) -> Option<Layout> {
    let tcp = match packet.first_chunk::<IPV4_HEADER>()? {
        header if header[0] == 0x45 && header[9] == TCP && read_u16(header, 6) & 0x3fff == 0 => IPV4_HEADER,
        header if header[0] >> 4 == 6 && header[6] == TCP => IPV6_HEADER,
        _ => return None,
    };
    let payload = find_payload(packet, tcp)?;
    (payload < packet.len() && packet[tcp + TCP_FLAGS] & !PSH == ACK).then_some(Layout { tcp, payload })
}

#[cfg(test)]
mod tests {
    use super::super::segment::split;
    use super::*;

    /// A large packet of one stream as the kernel would hand it over, with segments of 1,000 bytes.
    fn large_packet(tcp: usize, length: usize) -> (Offload, Vec<u8>) {
        let mut packet = vec![0; tcp + 20];
        let (version, protocol_at, segmentation) =
            if tcp == IPV4_HEADER { (0x45, 9, SEGMENT_TCP_V4) } else { (0x60, 6, SEGMENT_TCP_V6) };
        packet[0] = version;
        packet[protocol_at] = TCP;
        packet[tcp + 12] = 0x50;
        packet[tcp + TCP_FLAGS] = ACK | PSH;
        // The sequence number wraps within the packet.
        packet[tcp + TCP_SEQUENCE..][..4].copy_from_slice(&(u32::MAX - 1_500).to_be_bytes());
        packet.extend((0..length).map(|position| (position % 251) as u8));
        set_length(&mut packet, tcp);
        let header_length = tcp as u16 + 20;
        let checksum_start = tcp as u16;
        let offload = Offload {
            needs_checksum: true,
            segmentation,
            header_length,
            segment_size: 1_000,
            checksum_start,
            checksum_offset: 16,
        };
        (offload, packet)
    }

    fn split_all(offload: Offload, mut packet: Vec<u8>) -> Vec<Vec<u8>> {
        let mut segments = Vec::new();
        split(offload, &mut packet, |segment| segments.push(segment.to_vec()));
        segments
    }

    fn join_all(segments: &[Vec<u8>]) -> Vec<(Offload, Vec<u8>)> {
        let mut coalescer = Coalescer::default();
        let mut written = Vec::new();
        let mut write = |offload, packet: &[u8]| written.push((offload, packet.to_vec()));
        segments.iter().for_each(|segment| coalescer.push(segment, &mut write));
        coalescer.flush(&mut write);
        written
    }

    #[test]
    fn joining_undoes_splitting() {
        for tcp in [IPV4_HEADER, IPV6_HEADER] {
            let (offload, packet) = large_packet(tcp, 4_321);
            let segments = split_all(offload, packet);
            assert_eq!(segments.len(), 5);
            assert_eq!(join_all(&segments), [large_packet(tcp, 4_321)]);
        }
    }

    #[test]
    fn segments_with_a_gap_or_from_different_streams_are_not_joined() {
        let (offload, packet) = large_packet(IPV4_HEADER, 3_000);
        let segments = split_all(offload, packet);
        assert_eq!(join_all(&[segments[0].clone(), segments[2].clone()]).len(), 2);
        for address_or_port in [12, 16, 20, 22] {
            let mut other = segments[1].clone();
            other[address_or_port] ^= 1;
            assert_eq!(join_all(&[segments[0].clone(), other]).len(), 2);
        }
    }

    #[test]
    fn damaged_packets_lose_no_byte_and_cause_no_panic() {
        for tcp in [IPV4_HEADER, IPV6_HEADER] {
            let (offload, packet) = large_packet(tcp, 3_000);
            let segments = split_all(offload, packet);
            for (position, value, length) in (0..64 * 256).map(|case| (case / 256, case as u8, case % 83)) {
                let mut damaged = segments[1].clone();
                damaged[position] = value;
                damaged.truncate(if length % 2 == 0 { length } else { usize::MAX });
                split_all(offload, damaged.clone());
                let written = join_all(&[segments[0].clone(), damaged.clone()]);
                let total: usize = written.iter().map(|(_, packet)| packet.len()).sum();
                let saved = if written.len() == 1 { tcp + 20 } else { 0 };
                assert_eq!(total + saved, segments[0].len() + damaged.len());
            }
        }
    }
}
