//! The TUN device. With segmentation offload it passes up to 64 KiB of a TCP stream in one system call.
//!
//! From Linux 6.17 it does so for TCP in a UDP tunnel too. Older kernels pass each segment of such a stream on its own.

use std::fs::File;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use nix::errno::Errno;

use super::packet::{IPV4_HEADER, Wrapping, set_ip_length};

/// Size of `virtio_net_hdr`, which precedes each packet.
const SHORT_HEADER: usize = 10;
/// Size of `virtio_net_hdr_v1_hash_tunnel`, which also describes a packet's wrapping.
const LONG_HEADER: usize = 24;
/// `TUN_F_UDP_TUNNEL_GSO`. The kernel still splits wrapped packets that need a UDP checksum.
const OFFLOAD_WRAPPED: libc::c_uint = 0x80;
/// The kernel refuses a large wrapped packet whose outer headers are too short to include an Ethernet header, which a
/// TUN device does not have. This many bytes of empty IP options make up for it.
pub(super) const PADDING: usize = 16;
/// Flags in the segmentation type, for the IP version of the wrapping.
const WRAPPED_IN_V4: u8 = 0x20;
const WRAPPED_IN_V6: u8 = 0x40;
const NEEDS_CHECKSUM: u8 = 1;
pub(super) const SEGMENT_NONE: u8 = 0;
pub(super) const SEGMENT_TCP_V4: u8 = 1;
pub(super) const SEGMENT_TCP_V6: u8 = 4;

/// The checksum and segmentation work that a packet's sender left to the device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Offload {
    /// True if the checksum field holds only the sum of the pseudo header.
    pub(super) needs_checksum: bool,
    /// One of the `SEGMENT_` constants.
    pub(super) segmentation: u8,
    pub(super) header_length: u16,
    /// Payload bytes in each segment.
    pub(super) segment_size: u16,
    /// Where the transport header starts.
    pub(super) checksum_start: u16,
    /// Where the checksum lies in the transport header.
    pub(super) checksum_offset: u16,
    /// The UDP tunnel around a large packet. The other fields describe the inner packet, with offsets from the outer.
    pub(super) wrapping: Option<Wrapping>,
}

#[derive(Debug)]
pub(crate) struct Tun {
    file: File,
    /// The size of the header that precedes each packet.
    header: usize,
    /// True if the kernel passes and accepts large wrapped packets.
    pub(super) has_wrapped_offload: bool,
}

impl Tun {
    /// Creates the device if it is missing. The device persists when no process is attached.
    pub(crate) fn create(name: &str) -> io::Result<()> {
        let tun = Self::attach(name)?;
        // SAFETY: this request takes a number and no pointer.
        Errno::result(unsafe { libc::ioctl(tun.file.as_raw_fd(), libc::TUNSETPERSIST, 1 as libc::c_ulong) })?;
        Ok(())
    }

    pub(super) fn attach(name: &str) -> io::Result<Self> {
        let file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
        // A device that release 0.2.0 has left lacks `IFF_MULTI_QUEUE`, and keeps its short header.
        let allows_long_header = match select_device(&file, name, libc::IFF_MULTI_QUEUE) {
            Err(Errno::EINVAL) => select_device(&file, name, 0).map(|()| false)?,
            selected => selected.map(|()| true)?,
        };
        let offloads = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6;
        if allows_long_header {
            let size = LONG_HEADER as libc::c_int;
            // SAFETY: this request reads one `c_int`.
            Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETVNETHDRSZ, &raw const size) })?;
        }
        let has_wrapped_offload = allows_long_header && set_offloads(&file, offloads | OFFLOAD_WRAPPED).is_ok();
        if !has_wrapped_offload {
            set_offloads(&file, offloads)?;
        }
        Ok(Self { file, header: if allows_long_header { LONG_HEADER } else { SHORT_HEADER }, has_wrapped_offload })
    }

    /// Reads one packet, or returns `None` if no packet is waiting. Fails if the device was deleted.
    pub(super) fn read<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<(Offload, &'a mut [u8])>> {
        let length = match (&self.file).read(buffer) {
            Ok(length) => length.min(buffer.len()),
            Err(error) if error.raw_os_error() == Some(libc::EBADFD) => {
                return Err(io::Error::other("its device was deleted"));
            }
            Err(_) => return Ok(None),
        };
        let Some((header, packet)) = buffer[..length].split_at_mut_checked(self.header) else { return Ok(None) };
        let number = |at: usize| u16::from_ne_bytes([header[at], header[at + 1]]);
        let offset = |at: usize| usize::from(u16::from_le_bytes([header[at], header[at + 1]]));
        let is_wrapped = self.has_wrapped_offload && header[1] & (WRAPPED_IN_V4 | WRAPPED_IN_V6) != 0;
        let offload = Offload {
            needs_checksum: header[0] & NEEDS_CHECKSUM != 0,
            segmentation: header[1] & !(WRAPPED_IN_V4 | WRAPPED_IN_V6),
            header_length: number(2),
            segment_size: number(4),
            checksum_start: number(6),
            checksum_offset: number(8),
            wrapping: is_wrapped.then(|| Wrapping { udp: offset(20), inner_ip: offset(22) }),
        };
        Ok(Some((offload, packet)))
    }

    /// Passes a packet to the kernel. If the kernel refuses the packet, it is lost, as on any network.
    ///
    /// The outer header of a packet with [`Offload::wrapping`] must be IPv4 without options.
    pub(super) fn write(&self, offload: Offload, packet: &[u8]) {
        let mut header = [0; LONG_HEADER];
        let mut padded = [0; IPV4_HEADER + PADDING];
        let mut parts = [&[], packet];
        let mut shift = 0;
        header[0] = if offload.needs_checksum { NEEDS_CHECKSUM } else { 0 };
        header[1] = offload.segmentation;
        if let Some(Wrapping { udp, inner_ip }) = offload.wrapping {
            padded[..IPV4_HEADER].copy_from_slice(&packet[..IPV4_HEADER]);
            // The low bits count the header's words.
            padded[0] += PADDING as u8 / 4;
            set_ip_length(&mut padded, packet.len() + PADDING);
            parts = [&padded, &packet[IPV4_HEADER..]];
            shift = PADDING as u16;
            header[1] |= WRAPPED_IN_V4;
            header[20..22].copy_from_slice(&(udp as u16 + shift).to_le_bytes());
            header[22..24].copy_from_slice(&(inner_ip as u16 + shift).to_le_bytes());
        }
        header[2..4].copy_from_slice(&(offload.header_length + shift).to_ne_bytes());
        header[4..6].copy_from_slice(&offload.segment_size.to_ne_bytes());
        header[6..8].copy_from_slice(&(offload.checksum_start + shift).to_ne_bytes());
        header[8..10].copy_from_slice(&offload.checksum_offset.to_ne_bytes());
        let _ = (&self.file).write_vectored(&[&header[..self.header], parts[0], parts[1]].map(IoSlice::new));
    }
}

/// Attaches `file` to the device `name`, and creates the device if it is missing.
fn select_device(file: &File, name: &str, flags: libc::c_int) -> nix::Result<()> {
    // SAFETY: `ifreq` is plain data, for which zeroes are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, byte) in request.ifr_name.iter_mut().take(libc::IFNAMSIZ - 1).zip(name.bytes()) {
        *slot = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR | flags) as libc::c_short;
    // SAFETY: this request reads and writes one `ifreq`.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) }).map(drop)
}

/// Fails if the kernel does not know one of the `offloads`.
fn set_offloads(file: &File, offloads: libc::c_uint) -> nix::Result<()> {
    // SAFETY: this request takes a number and no pointer.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETOFFLOAD, libc::c_ulong::from(offloads)) })
        .map(drop)
}

impl AsFd for Tun {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
