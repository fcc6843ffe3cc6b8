//! The TUN device. With segmentation offload it passes up to 64 KiB of a TCP stream in one system call.

use std::fs::File;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use nix::errno::Errno;

/// Size of `virtio_net_hdr`, which precedes each packet.
const HEADER: usize = 10;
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
}

#[derive(Debug)]
pub(crate) struct Tun(File);

impl Tun {
    /// Creates the device if it is missing. The device persists when no process is attached.
    pub(crate) fn create(name: &str) -> io::Result<()> {
        let tun = Self::attach(name)?;
        // SAFETY: this request takes a number and no pointer.
        Errno::result(unsafe { libc::ioctl(tun.0.as_raw_fd(), libc::TUNSETPERSIST, 1 as libc::c_ulong) })?;
        Ok(())
    }

    pub(super) fn attach(name: &str) -> io::Result<Self> {
        let file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
        // SAFETY: `ifreq` is plain data, for which zeroes are valid.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        for (slot, byte) in request.ifr_name.iter_mut().take(libc::IFNAMSIZ - 1).zip(name.bytes()) {
            *slot = byte as libc::c_char;
        }
        request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as libc::c_short;
        // SAFETY: this request reads and writes one `ifreq`.
        Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
        let offloads = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6;
        // SAFETY: this request takes a number and no pointer.
        Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETOFFLOAD, libc::c_ulong::from(offloads)) })?;
        Ok(Self(file))
    }

    /// Reads one packet, or returns `None` if no packet is waiting. Fails if the device was deleted.
    pub(super) fn read<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<(Offload, &'a mut [u8])>> {
        let length = match (&self.0).read(buffer) {
            Ok(length) => length.min(buffer.len()),
            Err(error) if error.raw_os_error() == Some(libc::EBADFD) => {
                return Err(io::Error::other("its device was deleted"));
            }
            Err(_) => return Ok(None),
        };
        let Some((header, packet)) = buffer[..length].split_first_chunk_mut::<HEADER>() else { return Ok(None) };
        let number = |at: usize| u16::from_ne_bytes([header[at], header[at + 1]]);
        let offload = Offload {
            needs_checksum: header[0] & NEEDS_CHECKSUM != 0,
            segmentation: header[1],
            header_length: number(2),
            segment_size: number(4),
            checksum_start: number(6),
            checksum_offset: number(8),
        };
        Ok(Some((offload, packet)))
    }

    /// Passes a packet to the kernel. If the kernel refuses the packet, it is lost, as on any network.
    pub(super) fn write(&self, offload: Offload, packet: &[u8]) {
        let header = [
            [if offload.needs_checksum { NEEDS_CHECKSUM } else { 0 }, offload.segmentation],
            offload.header_length.to_ne_bytes(),
            offload.segment_size.to_ne_bytes(),
            offload.checksum_start.to_ne_bytes(),
            offload.checksum_offset.to_ne_bytes(),
        ];
        let _ = (&self.0).write_vectored(&[IoSlice::new(header.as_flattened()), IoSlice::new(packet)]);
    }
}

impl AsFd for Tun {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
