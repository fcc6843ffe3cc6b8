//! Does the work that the kernel left to the device: splits large TCP packets and finishes checksums.

use super::packet::{
    FIN, PSH, TCP_CHECKSUM, TCP_FLAGS, TCP_SEQUENCE, find_payload, finish_checksum, is_ipv4, read_u16, read_u32,
    set_length, write_u16,
};
use super::tun::{Offload, SEGMENT_NONE, SEGMENT_TCP_V4, SEGMENT_TCP_V6};

/// The maximum combined length of the IP and TCP headers of a packet that is split.
const MAX_HEADERS: usize = 256;

/// Splits `packet` in place, and passes each finished segment to `emit`. Emits nothing if `packet` is malformed.
pub(super) fn split(offload: Offload, packet: &mut [u8], mut emit: impl FnMut(&[u8])) {
    let start = usize::from(offload.checksum_start);
    let field = start + usize::from(offload.checksum_offset);
    match offload.segmentation {
        SEGMENT_NONE if !offload.needs_checksum => emit(packet),
        SEGMENT_NONE if field + 2 <= packet.len() => {
            finish_checksum(packet, start, field);
            emit(packet);
        }
        SEGMENT_TCP_V4 | SEGMENT_TCP_V6 if offload.segment_size > 0 => {
            if let Some(payload) = find_payload(packet, start).filter(|payload| *payload <= MAX_HEADERS) {
                split_tcp(packet, start, payload, usize::from(offload.segment_size), emit);
            }
        }
        _ => {}
    }
}

fn split_tcp(packet: &mut [u8], tcp: usize, payload: usize, size: usize, mut emit: impl FnMut(&[u8])) {
    let mut headers = [0; MAX_HEADERS];
    let headers = &mut headers[..payload];
    headers.copy_from_slice(&packet[..payload]);
    let total = packet.len();
    for (number, offset) in (0..total - payload).step_by(size).enumerate() {
        // The headers overwrite the end of the previous segment, which is sent already. No payload is moved.
        let end = total.min(offset + payload + size);
        let segment = &mut packet[offset..end];
        segment[..payload].copy_from_slice(headers);
        if is_ipv4(headers) {
            write_u16(segment, 4, read_u16(headers, 4).wrapping_add(number as u16));
        }
        let sequence = read_u32(headers, tcp + TCP_SEQUENCE).wrapping_add(offset as u32);
        segment[tcp + TCP_SEQUENCE..][..4].copy_from_slice(&sequence.to_be_bytes());
        if end < total {
            segment[tcp + TCP_FLAGS] &= !(FIN | PSH);
        }
        set_length(segment, tcp);
        finish_checksum(segment, tcp, tcp + TCP_CHECKSUM);
        emit(segment);
    }
}
