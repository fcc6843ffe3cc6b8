//! Fields and checksums of IP and TCP headers. Callers have checked that the headers lie within the packet.

pub(super) const IPV4_HEADER: usize = 20;
pub(super) const IPV6_HEADER: usize = 40;
pub(super) const TCP: u8 = 6;
pub(super) const TCP_HEADER: usize = 20;

/// Offsets in a TCP header.
pub(super) const TCP_SEQUENCE: usize = 4;
pub(super) const TCP_FLAGS: usize = 13;
pub(super) const TCP_CHECKSUM: usize = 16;

pub(super) const FIN: u8 = 0x01;
pub(super) const PSH: u8 = 0x08;
pub(super) const ACK: u8 = 0x10;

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

/// Returns the offset of the TCP payload. Returns `None` unless a complete IP header precedes offset `tcp`, and a
/// complete TCP header starts there.
pub(super) fn find_payload(packet: &[u8], tcp: usize) -> Option<usize> {
    let payload = tcp + usize::from(packet.get(tcp + 12)? >> 4) * 4;
    let ip_header = if is_ipv4(packet) { IPV4_HEADER } else { IPV6_HEADER };
    (tcp >= ip_header && payload >= tcp + TCP_HEADER && payload <= packet.len()).then_some(payload)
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

/// Writes the packet's length into its IP header, and the sum of the pseudo header into its TCP header.
pub(super) fn set_length(packet: &mut [u8], tcp: usize) {
    let length = packet.len();
    let addresses = if is_ipv4(packet) {
        write_u16(packet, 2, length as u16);
        write_u16(packet, 10, 0);
        write_u16(packet, 10, !sum(&packet[..tcp], 0));
        12..IPV4_HEADER
    } else {
        write_u16(packet, 4, (length - IPV6_HEADER) as u16);
        8..IPV6_HEADER
    };
    write_u16(packet, tcp + TCP_CHECKSUM, sum(&packet[addresses], u64::from(TCP) + (length - tcp) as u64));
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
