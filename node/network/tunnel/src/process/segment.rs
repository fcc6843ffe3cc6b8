//! Does the work that the kernel left to the device: splits large TCP packets and finishes checksums.

use super::packet::{
    FIN, Layout, PSH, TCP_CHECKSUM, TCP_FLAGS, TCP_SEQUENCE, finish_checksum, is_ipv4, read_u16, read_u32, write_u16,
};
use super::tun::{Offload, SEGMENT_NONE, SEGMENT_TCP_V4, SEGMENT_TCP_V6};

/// The maximum combined length of the headers of a packet that is split. Geneve's options alone may have 252 bytes.
const MAX_HEADERS: usize = 512;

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
            let layout = Layout::find(packet, offload.wrapping, start);
            if let Some(layout) = layout.filter(|layout| layout.payload <= MAX_HEADERS) {
                split_tcp(packet, layout, usize::from(offload.segment_size), emit);
            }
        }
        _ => {}
    }
}

fn split_tcp(packet: &mut [u8], layout: Layout, size: usize, mut emit: impl FnMut(&[u8])) {
    let Layout { tcp, payload, .. } = layout;
    let mut headers = [0; MAX_HEADERS];
    let headers = &mut headers[..payload];
    headers.copy_from_slice(&packet[..payload]);
    let total = packet.len();
    for (number, offset) in (0..total - payload).step_by(size).enumerate() {
        // The headers overwrite the end of the previous segment, which is sent already. No payload is moved.
        let end = total.min(offset + payload + size);
        let segment = &mut packet[offset..end];
        segment[..payload].copy_from_slice(headers);
        // Number the outer and the inner IP header. Without wrapping they are the same.
        for ip in [0, layout.ip()] {
            if is_ipv4(&headers[ip..]) {
                write_u16(segment, ip + 4, read_u16(headers, ip + 4).wrapping_add(number as u16));
            }
        }
        let sequence = read_u32(headers, tcp + TCP_SEQUENCE).wrapping_add(offset as u32);
        segment[tcp + TCP_SEQUENCE..][..4].copy_from_slice(&sequence.to_be_bytes());
        if end < total {
            segment[tcp + TCP_FLAGS] &= !(FIN | PSH);
        }
        layout.set_length(segment);
        finish_checksum(segment, tcp, tcp + TCP_CHECKSUM);
        emit(segment);
    }
}
