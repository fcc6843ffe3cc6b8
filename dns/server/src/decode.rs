//! Decodes client messages into hickory's types.

use hickory_proto::op::Message;

const HEADER: usize = 12;
/// Bytes between a record's name and its data: type, class, TTL and length.
const FIXED: usize = 10;
/// The record type OPT.
const OPT: [u8; 2] = [0, 41];
/// The EDNS option code for the client subnet (RFC 7871).
const SUBNET: [u8; 2] = [0, 8];

/// Decodes a message, or returns `None` if it is malformed. Unsupported options must be ignored (RFC 6891 section
/// 6.1.2), but hickory fails on a client subnet of an unknown family. A failure is therefore retried without subnets.
pub(crate) fn decode(message: &[u8]) -> Option<Message> {
    Message::from_vec(message).ok().or_else(|| Message::from_vec(&without_subnets(message)?).ok())
}

/// A copy of the message with each subnet option's code set to the reserved code 0. `None` if it has no OPT record.
fn without_subnets(message: &[u8]) -> Option<Vec<u8>> {
    let kind = opt_at(message)?;
    let mut out = message.to_vec();
    let mut option = kind + FIXED;
    let end = option + number(message, kind + 8)?;
    while option < end {
        let code = out.get_mut(option..option + 2)?;
        if code == SUBNET {
            code.fill(0);
        }
        option += 4 + number(message, option + 2)?;
    }
    Some(out)
}

/// The offset of the type field of the message's OPT record, if it has one.
pub(crate) fn opt_at(message: &[u8]) -> Option<usize> {
    let mut at = HEADER;
    for _ in 0..number(message, 4)? {
        at = end_of_name(message, at)? + 4;
    }
    loop {
        let kind = end_of_name(message, at)?;
        at = kind + FIXED + number(message, kind + 8)?;
        if message.get(kind..kind + 2)? == OPT {
            return Some(kind);
        }
    }
}

fn number(message: &[u8], at: usize) -> Option<usize> {
    message.get(at..at + 2).map(|bytes| usize::from(u16::from_be_bytes([bytes[0], bytes[1]])))
}

fn end_of_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            label @ 1..64 => at += 1 + usize::from(label),
            64..192 => return None,
            // A compression pointer ends the name.
            192.. => return Some(at + 2),
        }
    }
}
