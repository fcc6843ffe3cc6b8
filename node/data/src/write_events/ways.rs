//! Writes to a file in each way that Linux offers, for tests. Every function returns when the write is complete.

use std::fs::File;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::{io, ptr};

use super::ring::Mapping;

/// The alignment that the offset and the length of a direct write need.
pub(crate) const ALIGNMENT: usize = 4096;

/// Writes some bytes at an offset. The file is open for reading and writing.
pub(crate) type Way = fn(&File, u64, &[u8]);

pub(crate) const BUFFERED: [(&str, Way); 9] = [
    ("write", by_write),
    ("pwrite", by_pwrite),
    ("pwritev", by_pwritev),
    ("libaio", by_libaio),
    ("io_uring", by_io_uring),
    ("io_uring with a fixed buffer", by_fixed_buffer),
    ("splice", by_splice),
    ("sendfile", by_sendfile),
    ("copy_file_range", by_copy_file_range),
];

/// The ways of direct writing. Each opens the file again with `O_DIRECT`, for one write.
pub(crate) const DIRECT: [(&str, Way); 3] = [
    ("direct pwrite", |file, offset, data| by_pwrite(&open_direct(file), offset, data)),
    ("direct libaio", |file, offset, data| by_libaio(&open_direct(file), offset, data)),
    ("direct io_uring", |file, offset, data| by_io_uring(&open_direct(file), offset, data)),
];

/// Opens a file again, with `O_DIRECT`. [`by_pwrite`], [`by_libaio`] and [`by_io_uring`] accept the result.
pub(crate) fn open_direct(file: &File) -> File {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(path).unwrap()
}

fn with_aligned(data: &[u8], write: impl FnOnce(&[u8])) {
    let mut buffer = vec![0; data.len() + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let aligned = &mut buffer[start..start + data.len()];
    aligned.copy_from_slice(data);
    write(aligned);
}

fn by_write(mut file: &File, offset: u64, data: &[u8]) {
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.write_all(data).unwrap();
}

pub(crate) fn by_pwrite(file: &File, offset: u64, data: &[u8]) {
    with_aligned(data, |data| file.write_all_at(data, offset).unwrap());
}

fn by_pwritev(file: &File, offset: u64, data: &[u8]) {
    let (first, second) = data.split_at(data.len() / 2);
    assert_eq!(rustix::io::pwritev(file, &[first, second].map(io::IoSlice::new), offset), Ok(data.len()));
}

pub(crate) fn by_libaio(file: &File, offset: u64, data: &[u8]) {
    const PWRITE: u64 = 1;
    // Destroying a context takes tens of milliseconds, so each thread keeps one until the process ends.
    thread_local! {
        static CONTEXT: libc::c_ulong = {
            let mut context: libc::c_ulong = 0;
            // SAFETY: the pointer outlives the call.
            assert_eq!(unsafe { libc::syscall(libc::SYS_io_setup, 1, &raw mut context) }, 0);
            context
        };
    }
    with_aligned(data, |data| {
        let context = CONTEXT.with(|context| *context);
        // `struct iocb` and `struct io_event` on a little-endian processor.
        let command = PWRITE | (file.as_raw_fd() as u64) << 32;
        let request = [0, 0, command, data.as_ptr() as u64, data.len() as u64, offset, 0, 0];
        let mut event = [0_i64; 4];
        // SAFETY: the request and its data outlive the write, for which this block waits.
        unsafe {
            assert_eq!(libc::syscall(libc::SYS_io_submit, context, 1_i64, [request.as_ptr()].as_ptr()), 1);
            while libc::syscall(libc::SYS_io_getevents, context, 1_i64, 1_i64, &raw mut event, ptr::null::<u8>()) != 1 {
                assert_eq!(io::Error::last_os_error().kind(), io::ErrorKind::Interrupted);
            }
        }
        assert_eq!(event[2], data.len() as i64);
    });
}

pub(crate) fn by_io_uring(file: &File, offset: u64, data: &[u8]) {
    with_aligned(data, |data| {
        let mut ring = io_uring::IoUring::new(1).unwrap();
        let target = io_uring::types::Fd(file.as_raw_fd());
        let request = io_uring::opcode::Write::new(target, data.as_ptr(), data.len() as u32).offset(offset).build();
        // SAFETY: the data outlives the write, for which this function waits.
        assert_eq!(unsafe { run_request(&mut ring, &request) }, data.len() as i32);
    });
}

fn by_fixed_buffer(file: &File, offset: u64, data: &[u8]) {
    let mut buffer = data.to_vec();
    let start = buffer.as_mut_ptr();
    let mut ring = io_uring::IoUring::new(1).unwrap();
    let target = io_uring::types::Fd(file.as_raw_fd());
    let request = io_uring::opcode::WriteFixed::new(target, start, data.len() as u32, 0).offset(offset).build();
    // SAFETY: the buffer outlives the ring.
    unsafe {
        ring.submitter().register_buffers(&[libc::iovec { iov_base: start.cast(), iov_len: data.len() }]).unwrap();
        assert_eq!(run_request(&mut ring, &request), data.len() as i32);
    }
}

/// Submits a request, waits for its end, and returns its result.
///
/// # Safety
/// The request's memory must outlive the call.
pub(crate) unsafe fn run_request(ring: &mut io_uring::IoUring, request: &io_uring::squeue::Entry) -> i32 {
    // SAFETY: the caller keeps the memory, and this function waits for the request.
    unsafe { ring.submission().push(request) }.unwrap();
    while ring.completion().is_empty() {
        if let Err(error) = ring.submit_and_wait(1) {
            assert_eq!(error.kind(), io::ErrorKind::Interrupted);
        }
    }
    ring.completion().next().unwrap().result()
}

fn by_splice(file: &File, offset: u64, data: &[u8]) {
    let (reader, mut writer) = io::pipe().unwrap();
    let mut offset = offset as i64;
    for chunk in data.chunks(ALIGNMENT) {
        writer.write_all(chunk).unwrap();
        // SAFETY: both descriptors are open, and the offset outlives the call.
        let moved = unsafe {
            libc::splice(reader.as_raw_fd(), ptr::null_mut(), file.as_raw_fd(), &raw mut offset, chunk.len(), 0)
        };
        assert_eq!(moved, chunk.len() as isize);
    }
}

fn by_sendfile(mut file: &File, offset: u64, data: &[u8]) {
    let source = tempfile::tempfile().unwrap();
    source.write_all_at(data, 0).unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    assert_eq!(rustix::fs::sendfile(file, &source, None, data.len()), Ok(data.len()));
}

/// Copies from a source offset that is not aligned to a block, so that the file system cannot make a reflink.
fn by_copy_file_range(file: &File, mut offset: u64, data: &[u8]) {
    let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap();
    let source = tempfile::tempfile_in(path.parent().unwrap()).unwrap();
    source.write_all_at(data, 1).unwrap();
    assert_eq!(rustix::fs::copy_file_range(&source, Some(&mut 1), file, Some(&mut offset), data.len()), Ok(data.len()));
}

/// Writes by cloning the blocks of a new file in `folder`. Needs XFS or Btrfs, and an aligned offset and length.
pub(crate) fn clone_into(file: &File, offset: u64, data: &[u8], folder: &Path) -> io::Result<()> {
    let source = tempfile::tempfile_in(folder)?;
    source.write_all_at(data, 0)?;
    // A `struct file_clone_range`.
    let request = [source.as_raw_fd() as u64, 0, data.len() as u64, offset];
    // SAFETY: both descriptors are open, and the request outlives the call.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::FICLONERANGE, &raw const request) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Maps the file for one write, which must lie within the file.
pub(crate) fn by_mmap(file: &File, offset: u64, data: &[u8]) {
    MappedFile::new(file).write(offset, data);
}

/// A shared writable mapping of a whole file, which must not shrink meanwhile.
#[derive(Debug)]
pub(crate) struct MappedFile {
    mapping: Mapping,
    length: usize,
}

impl MappedFile {
    pub(crate) fn new(file: &File) -> Self {
        let length = file.metadata().unwrap().len() as usize;
        Self { mapping: Mapping::new(file, length).unwrap(), length }
    }

    pub(crate) const fn start(&self) -> *mut u8 {
        self.mapping.start
    }

    pub(crate) fn set_writable(&mut self, is_writable: bool) {
        let access = libc::PROT_READ | if is_writable { libc::PROT_WRITE } else { 0 };
        // SAFETY: this is the whole mapping, to which no reference exists.
        assert_eq!(unsafe { libc::mprotect(self.mapping.start.cast(), self.length, access) }, 0);
    }

    pub(crate) fn read_first_byte(&self) -> u8 {
        // SAFETY: a mapping is never empty.
        unsafe { self.mapping.start.read_volatile() }
    }

    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) {
        assert!(offset as usize + data.len() <= self.length);
        // SAFETY: the target is within the mapping, to which no reference exists.
        unsafe { ptr::copy_nonoverlapping(data.as_ptr(), self.mapping.start.add(offset as usize), data.len()) };
    }
}
