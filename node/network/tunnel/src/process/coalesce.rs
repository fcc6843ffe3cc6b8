//! Joins consecutive segments of a TCP stream, so that the kernel handles them as one packet.
//!
//! This module does not verify TCP checksums, because WireGuard has already authenticated each packet. The kernel's
//! WireGuard skips them too.

use super::packet::{
    ACK, IPV4_HEADER, IPV6_HEADER, Layout, PSH, TCP, TCP_CHECKSUM, TCP_FLAGS, TCP_SEQUENCE, UDP, UDP_CHECKSUM,
    UDP_DESTINATION, UDP_HEADER, UDP_LENGTH, Wrapping, is_ipv4, read_u16, read_u32,
};
use super::tun::{Offload, PADDING, SEGMENT_TCP_V4, SEGMENT_TCP_V6};

/// The maximum size of a joined packet, limited by IPv4's length field.
const MAX_JOINED: usize = 65_535 - PADDING;
/// The headers of VXLAN-GPE over IPv4. The VXLAN header has 8 bytes, and no Ethernet header follows it.
const VXLAN: Wrapping = Wrapping { udp: IPV4_HEADER, inner_ip: IPV4_HEADER + UDP_HEADER + 8 };
/// The start of a VXLAN-GPE header that has a network number and carries IPv4.
const GPE_WITH_IPV4: [u8; 4] = [0x0c, 0, 0, 1];

#[derive(Debug, Default)]
pub(super) struct Coalescer {
    /// Segments in VXLAN-GPE are joined if they go to this UDP port.
    vxlan_port: Option<u16>,
    /// The first segment, followed by the payloads of the later segments. Empty if no segment is buffered.
    joined: Vec<u8>,
    layout: Layout,
    /// The first segment's payload size. Only the last segment may have less.
    segment_size: usize,
}

impl Coalescer {
    pub(super) fn new(vxlan_port: Option<u16>) -> Self {
        Self { vxlan_port, ..Self::default() }
    }

    /// Adds a packet. Packets are passed to `write` in order, at the latest on [`flush`](Self::flush).
    pub(super) fn push(&mut self, packet: &[u8], write: &mut impl FnMut(Offload, &[u8])) {
        let Some(layout) = find_joinable_layout(packet, self.vxlan_port) else {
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
            self.layout.set_length(&mut self.joined);
            let offload = Offload {
                needs_checksum: true,
                segmentation: if is_ipv4(&self.joined[self.layout.ip()..]) { SEGMENT_TCP_V4 } else { SEGMENT_TCP_V6 },
                header_length: self.layout.payload as u16,
                segment_size: self.segment_size as u16,
                checksum_start: self.layout.tcp as u16,
                checksum_offset: TCP_CHECKSUM as u16,
                wrapping: self.layout.wrapping,
            };
            write(offload, &self.joined);
        } else if !self.joined.is_empty() {
            write(Offload::default(), &self.joined);
        }
        self.joined.clear();
    }

    fn is_continued_by(&self, packet: &[u8], layout: Layout) -> bool {
        let Layout { wrapping, tcp, payload } = layout;
        let size = packet.len() - payload;
        if self.joined.is_empty() || layout != self.layout || size > self.segment_size {
            return false;
        }
        let is_same = |from: usize, to: usize| packet[from..to] == self.joined[from..to];
        // Compare the IP headers, except for length, identification and checksum.
        let is_same_ip = |ip: usize, end: usize| match is_ipv4(&packet[ip..]) {
            true => is_same(ip, ip + 2) && is_same(ip + 6, ip + 10) && is_same(ip + 12, end),
            false => is_same(ip, ip + 4) && is_same(ip + 6, end),
        };
        // Compare the outer headers, except for the UDP length.
        let is_same_wrapping = wrapping.is_none_or(|Wrapping { udp, inner_ip }| {
            is_same_ip(0, udp) && is_same(udp, udp + UDP_LENGTH) && is_same(udp + UDP_CHECKSUM, inner_ip)
        });
        // Compare the TCP ports, acknowledgement number, header length, window and options.
        let is_same_tcp = is_same(tcp, tcp + 4)
            && is_same(tcp + 8, tcp + 13)
            && is_same(tcp + 14, tcp + 16)
            && is_same(tcp + 18, payload);
        let next = read_u32(&self.joined, tcp + TCP_SEQUENCE).wrapping_add((self.joined.len() - payload) as u32);
        is_same_wrapping
            && is_same_ip(layout.ip(), tcp)
            && is_same_tcp
            && read_u32(packet, tcp + TCP_SEQUENCE) == next
            && self.joined.len() + size <= MAX_JOINED
    }
}

/// The layout of a TCP segment that carries data: no fragment, no IP options, no flags but ACK and PSH.
fn find_joinable_layout(packet: &[u8], vxlan_port: Option<u16>) -> Option<Layout> {
    let layout = match packet.first_chunk::<IPV4_HEADER>()? {
        _ if is_whole_ipv4(packet, TCP) => Layout::find(packet, None, IPV4_HEADER),
        header if header[0] >> 4 == 6 && header[6] == TCP => Layout::find(packet, None, IPV6_HEADER),
        _ if is_tcp_in_vxlan(packet, vxlan_port?) => Layout::find(packet, Some(VXLAN), VXLAN.inner_ip + IPV4_HEADER),
        _ => None,
    }?;
    (layout.payload < packet.len() && packet[layout.tcp + TCP_FLAGS] & !PSH == ACK).then_some(layout)
}

/// True for an IPv4 packet of `protocol` that has the length it states, has no options and is no fragment.
fn is_whole_ipv4(packet: &[u8], protocol: u8) -> bool {
    packet.len() >= IPV4_HEADER
        && packet[0] == 0x45
        && usize::from(read_u16(packet, 2)) == packet.len()
        && read_u16(packet, 6) & 0x3fff == 0
        && packet[9] == protocol
}

/// True for TCP over IPv4 in VXLAN-GPE to `port`, without a UDP checksum.
fn is_tcp_in_vxlan(packet: &[u8], port: u16) -> bool {
    is_whole_ipv4(packet, UDP)
        && packet.get(VXLAN.inner_ip..).is_some_and(|inner| is_whole_ipv4(inner, TCP))
        && read_u16(packet, VXLAN.udp + UDP_DESTINATION) == port
        && usize::from(read_u16(packet, VXLAN.udp + UDP_LENGTH)) == packet.len() - VXLAN.udp
        && read_u16(packet, VXLAN.udp + UDP_CHECKSUM) == 0
        && packet[VXLAN.udp + UDP_HEADER..].starts_with(&GPE_WITH_IPV4)
}

#[cfg(test)]
mod tests {
    use super::super::packet::{sum, write_u16};
    use super::super::segment::split;
    use super::*;

    const PORT: u16 = 7403;
    const PLAIN_V4: Layout = Layout { wrapping: None, tcp: 20, payload: 40 };
    const PLAIN_V6: Layout = Layout { wrapping: None, tcp: 40, payload: 60 };
    const WRAPPED: Layout = Layout { wrapping: Some(VXLAN), tcp: 56, payload: 76 };

    /// A large packet of one stream as the kernel would hand it over, with segments of 1,000 bytes.
    fn large_packet(layout: Layout, length: usize) -> (Offload, Vec<u8>) {
        let Layout { wrapping, tcp, payload } = layout;
        let mut packet = vec![0; payload];
        if let Some(Wrapping { udp, .. }) = wrapping {
            packet[0] = 0x45;
            packet[9] = UDP;
            write_u16(&mut packet, udp + UDP_DESTINATION, PORT);
            packet[udp + UDP_HEADER..][..4].copy_from_slice(&GPE_WITH_IPV4);
        }
        let (version, protocol_at, segmentation) =
            if tcp - layout.ip() == IPV4_HEADER { (0x45, 9, SEGMENT_TCP_V4) } else { (0x60, 6, SEGMENT_TCP_V6) };
        packet[layout.ip()] = version;
        packet[layout.ip() + protocol_at] = TCP;
        packet[tcp + 12] = 0x50;
        packet[tcp + TCP_FLAGS] = ACK | PSH;
        // The sequence number wraps within the packet.
        packet[tcp + TCP_SEQUENCE..][..4].copy_from_slice(&(u32::MAX - 1_500).to_be_bytes());
        packet.extend((0..length).map(|position| (position % 251) as u8));
        layout.set_length(&mut packet);
        let offload = Offload {
            needs_checksum: true,
            segmentation,
            header_length: payload as u16,
            segment_size: 1_000,
            checksum_start: tcp as u16,
            checksum_offset: 16,
            wrapping,
        };
        (offload, packet)
    }

    fn split_all(offload: Offload, mut packet: Vec<u8>) -> Vec<Vec<u8>> {
        let mut segments = Vec::new();
        split(offload, &mut packet, |segment| segments.push(segment.to_vec()));
        segments
    }

    fn make_segments(layout: Layout, length: usize) -> Vec<Vec<u8>> {
        let (offload, packet) = large_packet(layout, length);
        split_all(offload, packet)
    }

    fn join_all(segments: &[Vec<u8>]) -> Vec<(Offload, Vec<u8>)> {
        join_with(Coalescer::new(Some(PORT)), segments)
    }

    fn join_with(mut coalescer: Coalescer, segments: &[Vec<u8>]) -> Vec<(Offload, Vec<u8>)> {
        let mut written = Vec::new();
        let mut write = |offload, packet: &[u8]| written.push((offload, packet.to_vec()));
        for segment in segments {
            coalescer.push(segment, &mut write);
        }
        coalescer.flush(&mut write);
        written
    }

    #[test]
    fn joining_undoes_splitting() {
        for layout in [PLAIN_V4, PLAIN_V6, WRAPPED] {
            let segments = make_segments(layout, 4_321);
            assert_eq!(segments.len(), 5);
            assert_eq!(join_all(&segments), [large_packet(layout, 4_321)]);
        }
    }

    #[test]
    fn wrapped_segments_have_their_own_lengths_numbers_and_checksums() {
        let last = &make_segments(WRAPPED, 2_321)[2];
        assert_eq!([2, 24, 38].map(|at| read_u16(last, at)), [397, 377, 361]);
        assert_eq!([4, 40].map(|at| read_u16(last, at)), [2, 2]);
        assert_eq!([sum(&last[..20], 0), sum(&last[36..56], 0), sum(&last[48..], 6 + 341)], [0xffff; 3]);
    }

    #[test]
    fn segments_with_a_gap_or_from_different_streams_are_not_joined() {
        // The offsets are those of addresses, ports and the network number.
        for (layout, offsets) in [(PLAIN_V4, &[12, 16, 20, 22][..]), (WRAPPED, &[12, 16, 20, 34, 48, 52, 56, 58])] {
            let segments = make_segments(layout, 3_000);
            assert_eq!(join_all(&[segments[0].clone(), segments[2].clone()]).len(), 2);
            for offset in offsets {
                let mut other = segments[1].clone();
                other[*offset] ^= 1;
                assert_eq!(join_all(&[segments[0].clone(), other]).len(), 2, "{offset}");
            }
        }
    }

    #[test]
    fn other_datagrams_than_tcp_in_our_vxlan_pass_unchanged() {
        let unchanged =
            |segments: Vec<Vec<u8>>| -> Vec<_> { segments.into_iter().map(|it| (Offload::default(), it)).collect() };
        // The offsets are those of the fragment, port, UDP length and checksum, VXLAN flags and protocol, and the inner
        // length, fragment and protocol.
        for offset in [7, 23, 25, 27, 28, 31, 39, 43, 45] {
            let mut segments = make_segments(WRAPPED, 3_000);
            for segment in &mut segments {
                segment[offset] ^= 1;
            }
            assert_eq!(join_all(&segments), unchanged(segments), "{offset}");
        }
        let segments = make_segments(WRAPPED, 3_000);
        assert_eq!(join_with(Coalescer::new(None), &segments), unchanged(segments));
    }

    #[test]
    fn joined_packet_leaves_room_for_padding() {
        let lengths = |length| -> Vec<_> {
            join_all(&make_segments(WRAPPED, length)).iter().map(|(_, packet)| packet.len()).collect()
        };
        assert_eq!(lengths(65_443), [65_535 - PADDING]);
        assert_eq!(lengths(65_444), [65_076, 520]);
    }

    #[test]
    fn wrong_offsets_cause_no_panic() {
        let (offload, packet) = large_packet(WRAPPED, 30);
        for (udp, inner_ip, tcp) in (0..64 * 64 * 64).map(|case| (case % 64 * 2, case / 64 % 64 * 2, case / 4_096 * 2))
        {
            let wrapping = Some(Wrapping { udp, inner_ip });
            split_all(Offload { wrapping, checksum_start: tcp as u16, ..offload }, packet.clone());
        }
    }

    #[test]
    fn damaged_packets_lose_no_byte_and_cause_no_panic() {
        for layout in [PLAIN_V4, PLAIN_V6, WRAPPED] {
            let (offload, packet) = large_packet(layout, 3_000);
            let segments = split_all(offload, packet);
            for (position, value, length) in (0..80 * 256).map(|case| (case / 256, case as u8, case % 83)) {
                let mut damaged = segments[1].clone();
                damaged[position] = value;
                damaged.truncate(if length % 2 == 0 { length } else { usize::MAX });
                split_all(offload, damaged.clone());
                let written = join_all(&[segments[0].clone(), damaged.clone()]);
                let total: usize = written.iter().map(|(_, packet)| packet.len()).sum();
                let saved = if written.len() == 1 { layout.payload } else { 0 };
                assert_eq!(total + saved, segments[0].len() + damaged.len());
            }
        }
    }
}
