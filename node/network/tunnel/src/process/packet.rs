//! Fields and checksums of IP, TCP and UDP headers. Callers have checked that the headers lie within the packet.

pub(super) const IPV4_HEADER: usize = 20;
pub(super) const IPV6_HEADER: usize = 40;
pub(super) const TCP: u8 = 6;
pub(super) const TCP_HEADER: usize = 20;
pub(super) const UDP: u8 = 17;
pub(super) const UDP_HEADER: usize = 8;

/// Offsets in a UDP header.
pub(super) const UDP_DESTINATION: usize = 2;
pub(super) const UDP_LENGTH: usize = 4;
pub(super) const UDP_CHECKSUM: usize = 6;

/// Offsets in a TCP header.
pub(super) const TCP_SEQUENCE: usize = 4;
pub(super) const TCP_FLAGS: usize = 13;
pub(super) const TCP_CHECKSUM: usize = 16;

pub(super) const FIN: u8 = 0x01;
pub(super) const PSH: u8 = 0x08;
pub(super) const ACK: u8 = 0x10;

/// The offsets of the headers in a TCP packet that travels in a UDP tunnel such as VXLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wrapping {
    pub(super) udp: usize,
    pub(super) inner_ip: usize,
}

/// The offsets of the headers and the payload in a TCP packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) wrapping: Option<Wrapping>,
    pub(super) tcp: usize,
    pub(super) payload: usize,
}

impl Layout {
    /// Returns `None` unless all headers are complete, and follow each other without overlap.
    pub(super) fn find(packet: &[u8], wrapping: Option<Wrapping>, tcp: usize) -> Option<Self> {
        let payload = tcp + usize::from(packet.get(tcp + 12)? >> 4) * 4;
        let layout = Self { wrapping, tcp, payload };
        let has_ip_header = |start: usize, end: usize| {
            start < end && end - start >= if is_ipv4(&packet[start..]) { IPV4_HEADER } else { IPV6_HEADER }
        };
        let is_complete = payload >= tcp + TCP_HEADER
            && payload <= packet.len()
            && has_ip_header(layout.ip(), tcp)
            && wrapping.is_none_or(|Wrapping { udp, inner_ip }| udp + UDP_HEADER <= inner_ip && has_ip_header(0, udp));
        is_complete.then_some(layout)
    }

    /// The offset of the IP header that precedes the TCP header.
    pub(super) fn ip(self) -> usize {
        self.wrapping.map_or(0, |wrapping| wrapping.inner_ip)
    }

    /// Writes the packet's length into its IP and UDP headers, and the sum of the pseudo header into its TCP header.
    pub(super) fn set_length(self, packet: &mut [u8]) {
        let length = packet.len();
        if let Some(Wrapping { udp, .. }) = self.wrapping {
            set_ip_length(&mut packet[..udp], length);
            write_u16(packet, udp + UDP_LENGTH, (length - udp) as u16);
        }
        let header = &mut packet[self.ip()..self.tcp];
        set_ip_length(header, length - self.ip());
        let addresses = if is_ipv4(header) { &header[12..IPV4_HEADER] } else { &header[8..IPV6_HEADER] };
        let pseudo_header = sum(addresses, u64::from(TCP) + (length - self.tcp) as u64);
        write_u16(packet, self.tcp + TCP_CHECKSUM, pseudo_header);
    }
}

pub(super) fn is_ipv4(packet: &[u8]) -> bool {
    packet[0] >> 4 == 4
}

pub(super) fn read_u16(packet: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([packet[at], packet[at + 1]])
}

pub(super) fn read_u32(packet: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([packet[at], packet[at + 1], packet[at + 2], packet[at + 3]])
}

pub(super) fn write_u16(packet: &mut [u8], at: usize, value: u16) {
    packet[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

/// The one's complement sum of `bytes` and `initial` (RFC 1071).
pub(super) fn sum(bytes: &[u8], initial: u64) -> u16 {
    // The sum does not depend on the byte order, so add the words in native order, which the compiler can vectorise.
    let (words, rest) = bytes.as_chunks::<4>();
    let mut last = [0; 4];
    last[..rest.len()].copy_from_slice(rest);
    let word = |word: &[u8; 4]| u64::from(u32::from_ne_bytes(*word));
    let native = words.iter().fold(word(&last), |total, next| total.wrapping_add(word(next)));
    fold(u64::from(u16::from_be(fold(native))) + initial)
}

fn fold(mut total: u64) -> u16 {
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    total as u16
}

/// Writes the length of a packet into its IP `header`.
pub(super) fn set_ip_length(header: &mut [u8], length: usize) {
    if is_ipv4(header) {
        write_u16(header, 2, length as u16);
        write_u16(header, 10, 0);
        write_u16(header, 10, !sum(header, 0));
    } else {
        write_u16(header, 4, (length - IPV6_HEADER) as u16);
    }
}

/// Completes the checksum at offset `field`. The field must hold the sum of the pseudo header. The checksum covers all
/// bytes from `start`.
pub(super) fn finish_checksum(packet: &mut [u8], start: usize, field: usize) {
    let checksum = !sum(&packet[start..], 0);
    // In UDP, a zero means "no checksum", so write the equivalent 0xffff.
    write_u16(packet, field, if checksum == 0 { 0xffff } else { checksum });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_matches_the_example_of_rfc_1071() {
        assert_eq!(sum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7], 0), 0xddf2);
    }

    #[test]
    fn odd_byte_counts_as_the_high_half_of_a_word() {
        assert_eq!(sum(&[0x00, 0x01, 0x02], 1), 0x0202);
    }
}
