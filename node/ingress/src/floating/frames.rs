//! Writes and reads Ethernet frames of ARP (RFC 826, RFC 5227) and of IPv6 neighbour discovery (RFC 4861).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use dunlin_netlink::bytes_at;
use dunlin_network::floating::{Frame, FrameKind, Mac};

pub(super) const ARP: u16 = 0x0806;
pub(super) const IPV6: u16 = 0x86dd;
pub(super) const ICMPV6: u8 = 58;
pub(super) const SOLICITATION: u8 = 135;
pub(super) const ADVERTISEMENT: u8 = 136;
/// The offsets in a frame of IPv6's next header, and of the ICMPv6 message.
pub(super) const NEXT_HEADER_AT: u8 = 20;
pub(super) const MESSAGE_AT: u8 = 54;

const BROADCAST: Mac = [0xff; 6];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The start of an ARP packet for IPv4 over Ethernet.
const ARP_FORMAT: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
/// Neighbour discovery has this hop limit, which proves that no router has forwarded it.
const HOP_LIMIT: u8 = 255;
/// The flag of an advertisement that replaces a cached MAC address.
const OVERRIDE: u8 = 0x20;
/// The kind and length of the options of neighbour discovery: the sender's MAC address, the target's, and a nonce.
const SOURCE_OPTION: [u8; 2] = [1, 1];
const TARGET_OPTION: [u8; 2] = [2, 1];
const NONCE_OPTION: [u8; 2] = [14, 1];
/// Marks an announcement as an offer, in a field that other machines ignore: the target's MAC address of an ARP
/// request, or a nonce.
const OFFER: [u8; 6] = *b"dunlin";

/// Asks who has `target`, in the election of `floating`. `own` is the address of the interface with this `mac`.
pub(super) fn question(mac: Mac, own: IpAddr, floating: IpAddr, target: IpAddr, to: Option<Mac>) -> Vec<u8> {
    match (own, target) {
        (IpAddr::V4(own), IpAddr::V4(target)) => {
            // An owner answers a probe without a sender whatever its routes and its `arp_ignore` say.
            let sender = if floating == target { Ipv4Addr::UNSPECIFIED } else { own };
            arp_request(mac, to.unwrap_or(BROADCAST), sender, [0; 6], target)
        }
        (IpAddr::V6(own), IpAddr::V6(target)) => {
            let group = Ipv6Addr::from_bits(0xff02_0000_0000_0000_0000_0001_ff00_0000 | target.to_bits() & 0xff_ffff);
            let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &target.octets(), &SOURCE_OPTION, &mac].concat();
            icmpv6(mac, to, own, group, message)
        }
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => Vec::new(),
    }
}

/// Tells all machines that the interface with this `mac` has `address`.
pub(super) fn announcement(mac: Mac, address: IpAddr, is_offer: bool) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_request(mac, BROADCAST, address, if is_offer { OFFER } else { [0; 6] }, address),
        IpAddr::V6(address) => {
            let head = [ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
            let mut message = [&head[..], &address.octets(), &TARGET_OPTION, &mac].concat();
            if is_offer {
                message.extend(NONCE_OPTION.into_iter().chain(OFFER));
            }
            icmpv6(mac, None, address, ALL_NODES, message)
        }
    }
}

fn arp_request(mac: Mac, to: Mac, sender: Ipv4Addr, target_mac: Mac, target: Ipv4Addr) -> Vec<u8> {
    let head = [&to[..], &mac, &ARP.to_be_bytes(), &ARP_FORMAT, &ARP_REQUEST].concat();
    [&head[..], &mac, &sender.octets(), &target_mac, &target.octets()].concat()
}

/// Wraps a message for a multicast `group`, and fills in its checksum. With `to`, only that machine gets it (RFC 6085).
fn icmpv6(mac: Mac, to: Option<Mac>, source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let [.., a, b, c, d] = group.octets();
    let length = (message.len() as u16).to_be_bytes();
    let addresses = [source.octets(), group.octets()].concat();
    let sum = checksum(&[&addresses[..], &length, &[0, ICMPV6], &message].concat());
    message.splice(2..4, sum.to_be_bytes());
    let ethernet = [&to.unwrap_or([0x33, 0x33, a, b, c, d])[..], &mac, &IPV6.to_be_bytes()].concat();
    [&ethernet[..], &[0x60, 0, 0, 0], &length, &[ICMPV6, HOP_LIMIT], &addresses, &message].concat()
}

/// The internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
    !words.fold(0_u16, |sum, word| {
        let (sum, has_carry) = sum.overflowing_add(word);
        sum + u16::from(has_carry)
    })
}

/// Reads a frame. Returns `None` if it is malformed, or of another protocol.
pub(super) fn parse(frame: &[u8]) -> Option<Frame> {
    let (from, address, is_announcement, is_marked) = match u16::from_be_bytes(bytes_at(frame, 12)?) {
        ARP if bytes_at(frame, 14)? == ARP_FORMAT => {
            let sender: [u8; 4] = bytes_at(frame, 28)?;
            (bytes_at(frame, 22)?, IpAddr::from(sender), sender == bytes_at(frame, 38)?, bytes_at(frame, 32)? == OFFER)
        }
        IPV6 if bytes_at(frame, NEXT_HEADER_AT.into())? == [ICMPV6, HOP_LIMIT] => {
            let message = frame.get(MESSAGE_AT.into()..)?;
            let from = bytes_at(frame, 6)?;
            match *message.first()? {
                SOLICITATION => (from, IpAddr::from(bytes_at::<16>(frame, 22)?), false, false),
                ADVERTISEMENT => {
                    let is_marked = bytes_at(message, 32) == Some(NONCE_OPTION) && bytes_at(message, 34) == Some(OFFER);
                    let is_to_all = bytes_at(frame, 38)? == ALL_NODES.octets();
                    (from, IpAddr::from(bytes_at::<16>(message, 8)?), is_to_all, is_marked)
                }
                _ => return None,
            }
        }
        _ => return None,
    };
    let kind = match (is_announcement, is_marked) {
        (false, _) => FrameKind::Plain,
        (true, false) => FrameKind::Announcement,
        (true, true) => FrameKind::Offer,
    };
    Some(Frame { from, address: Some(address).filter(|address| !address.is_unspecified()), kind })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Mac = [2, 0, 0, 0, 0, 1];

    #[test]
    fn announcements_and_offers_are_read_as_written() {
        for address in ["10.0.0.50", "fd00::50"].map(|text| text.parse().unwrap()) {
            for (is_offer, kind) in [(false, FrameKind::Announcement), (true, FrameKind::Offer)] {
                let frame = announcement(MAC, address, is_offer);
                assert_eq!(parse(&frame), Some(Frame { from: MAC, address: Some(address), kind }));
            }
        }
    }

    #[test]
    fn question_does_not_claim_the_floating_address() {
        for [own, floating] in [["10.0.0.1", "10.0.0.50"], ["fd00::1", "fd00::50"]] {
            let floating = floating.parse().unwrap();
            let frame = parse(&question(MAC, own.parse().unwrap(), floating, floating, None)).unwrap();
            assert_ne!(frame.address, Some(floating));
            assert_eq!(frame.kind, FrameKind::Plain);
        }
    }

    #[test]
    fn truncated_frame_is_never_an_offer() {
        for address in ["10.0.0.50", "fd00::50"] {
            let frame = announcement(MAC, address.parse().unwrap(), true);
            for length in 0..frame.len() {
                assert!(parse(&frame[..length]).is_none_or(|frame| frame.kind != FrameKind::Offer));
            }
        }
    }
}
