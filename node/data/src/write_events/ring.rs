//! Opens the perf events of one processor, and reads the ring buffer into which they all write.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _};
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use perf_event_open_sys::bindings::{self as perf, perf_event_attr, perf_event_mmap_page};
use perf_event_open_sys::ioctls;
use rustix::mm::{MapFlags, ProtFlags};

use super::changes::Change;
use super::tracepoints::{Field, FileId, Layout, file_id};

/// More than the largest record, which is a mapping with its path.
const RECORD_LIMIT: u64 = 8192;
/// Without a stable time stamp counter, the events' clock stands still while a timer tick is late.
const CLOCK_STALL_LIMIT: Duration = Duration::from_millis(100);

pub(super) fn page_size() -> usize {
    // SAFETY: `sysconf` has no preconditions.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// A shared writable mapping.
#[derive(Debug)]
pub(super) struct Mapping {
    pub(super) start: *mut u8,
    length: usize,
}

// SAFETY: the mapping belongs to the process, not to a thread.
unsafe impl Send for Mapping {}

impl Mapping {
    pub(super) fn new(file: &File, length: usize) -> io::Result<Self> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel picks the address, so no existing memory is replaced.
        let start = unsafe { rustix::mm::mmap(ptr::null_mut(), length, access, MapFlags::SHARED, file, 0) }?;
        Ok(Self { start: start.cast(), length })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, and no reference into it outlives `self`.
        let _ = unsafe { rustix::mm::munmap(self.start.cast(), self.length) };
    }
}

#[derive(Debug)]
struct Event {
    file: File,
    /// By how much `time_running` was below `time_enabled` at the start.
    lag: u64,
}

impl Event {
    fn open(mut attributes: perf_event_attr, cpu: usize) -> io::Result<Self> {
        attributes.size = size_of::<perf_event_attr>() as u32;
        attributes.read_format = (perf::PERF_FORMAT_TOTAL_TIME_ENABLED | perf::PERF_FORMAT_TOTAL_TIME_RUNNING).into();
        attributes.set_disabled(1);
        let flags = perf::PERF_FLAG_FD_CLOEXEC.into();
        // SAFETY: `size` is the size of the attributes, which outlive the call.
        let fd = check(unsafe { perf_event_open_sys::perf_event_open(&mut attributes, -1, cpu as i32, -1, flags) })?;
        // SAFETY: the descriptor is new, so nothing else owns it.
        Ok(Self { file: unsafe { File::from_raw_fd(fd) }, lag: 0 })
    }

    fn read_times(&self) -> io::Result<(u64, u64)> {
        let mut values = [[0; 8]; 3];
        (&self.file).read_exact(values.as_flattened_mut())?;
        Ok((u64::from_ne_bytes(values[1]), u64::from_ne_bytes(values[2])))
    }

    /// True if the event has run for all the time since it was opened. An event can be enabled and yet not run.
    fn has_kept_pace(&self) -> bool {
        self.read_times().is_ok_and(|(enabled, running)| enabled.wrapping_sub(running) == self.lag)
    }

    /// True if the event's times advance. They stop permanently when its processor goes offline, even if it returns.
    fn is_advancing(&self) -> bool {
        let Ok(first) = self.read_times() else { return false };
        let start = Instant::now();
        loop {
            let is_last_attempt = start.elapsed() > CLOCK_STALL_LIMIT;
            if self.read_times().is_ok_and(|times| times != first) {
                return true;
            }
            if is_last_attempt {
                return false;
            }
        }
    }
}

fn check(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

#[derive(Debug)]
pub(super) struct Ring {
    /// One page of control data, and then `size` bytes of records.
    mapping: Mapping,
    size: usize,
    /// The first event owns the ring and reports mappings.
    events: Vec<Event>,
    /// True if the previous records have filled the ring. That loss is known, so the kernel's notice of it is ignored.
    was_full: bool,
}

impl Ring {
    /// Opens the events of one processor, with a ring of `size` bytes. `size` must be a power of two.
    pub(super) fn open(cpu: usize, size: usize, layouts: &[Layout]) -> io::Result<Self> {
        let page = page_size();
        let size = size.max(page);
        let config = perf::PERF_COUNT_SW_DUMMY.into();
        let mut attributes = perf_event_attr { type_: perf::PERF_TYPE_SOFTWARE, config, ..Default::default() };
        attributes.set_mmap2(1);
        attributes.set_mmap_data(1);
        attributes.set_watermark(1);
        attributes.__bindgen_anon_2.wakeup_watermark = size as u32 / 8;
        let mut events = vec![Event::open(attributes, cpu)?];
        let mapping = Mapping::new(&events[0].file, page + size)?;
        for layout in layouts {
            let mut attributes = perf_event_attr {
                type_: perf::PERF_TYPE_TRACEPOINT,
                config: layout.id,
                sample_type: perf::PERF_SAMPLE_RAW.into(),
                ..Default::default()
            };
            attributes.__bindgen_anon_1.sample_period = 1;
            let event = Event::open(attributes, cpu)?;
            if let Some(filter) = layout.filter {
                // SAFETY: the kernel only reads the filter, which is terminated.
                check(unsafe { ioctls::SET_FILTER(event.file.as_raw_fd(), filter.as_ptr().cast_mut()) })?;
            }
            // SAFETY: both descriptors are open perf events.
            check(unsafe { ioctls::SET_OUTPUT(event.file.as_raw_fd(), events[0].file.as_raw_fd()) })?;
            events.push(event);
        }
        for event in &mut events {
            // SAFETY: the descriptor is an open perf event.
            check(unsafe { ioctls::ENABLE(event.file.as_raw_fd(), 0) })?;
            let (enabled, running) = event.read_times()?;
            event.lag = enabled.wrapping_sub(running);
        }
        Ok(Self { mapping, size, events, was_full: false })
    }

    /// True if all events have run without a break since they were opened.
    pub(super) fn is_running(&self) -> bool {
        self.events[0].is_advancing() && self.events.iter().all(Event::has_kept_pace)
    }

    /// Reports all waiting records. Returns false if some may be lost.
    pub(super) fn drain(&mut self, layouts: &[Layout], mut report: impl FnMut(FileId, Change)) -> bool {
        let control = self.mapping.start.cast::<perf_event_mmap_page>();
        // SAFETY: both fields are aligned and within the mapping, and the kernel accesses them atomically.
        let [head, tail] = unsafe {
            [&raw mut (*control).data_head, &raw mut (*control).data_tail].map(|field| AtomicU64::from_ptr(field))
        };
        let start = tail.load(Ordering::Relaxed);
        let end = head.load(Ordering::Acquire);
        if start == end {
            return true;
        }
        let records = self.copy(start, end);
        tail.store(end, Ordering::SeqCst);
        // The kernel announces a loss only with the next record that fits, so an almost full ring counts as a loss.
        let had_room = head.load(Ordering::SeqCst) - start + RECORD_LIMIT <= self.size as u64;
        let expects_notice = std::mem::replace(&mut self.was_full, !had_room);
        had_room && decode(&records, layouts, expects_notice, &mut report).is_some()
    }

    fn copy(&self, start: u64, end: u64) -> Vec<u8> {
        let length = ((end - start) as usize).min(self.size);
        let offset = (start % self.size as u64) as usize;
        let first = length.min(self.size - offset);
        // SAFETY: both parts are within the mapping, and the kernel leaves them alone until the tail moves.
        unsafe {
            let data = self.mapping.start.add(self.mapping.length - self.size);
            [std::slice::from_raw_parts(data.add(offset), first), std::slice::from_raw_parts(data, length - first)]
                .concat()
        }
    }
}

impl AsFd for Ring {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.events[0].file.as_fd()
    }
}

/// Returns `None` at a record that is malformed or announces a loss. The offsets are those of perf_event_open(2).
fn decode(
    mut records: &[u8],
    layouts: &[Layout],
    mut expects_notice: bool,
    report: &mut impl FnMut(FileId, Change),
) -> Option<()> {
    while !records.is_empty() {
        let length = Field { offset: 6, size: 2 }.read(records)?;
        let (record, rest) = records.split_at_checked(length as usize)?;
        records = rest;
        let word = |offset| Field { offset, size: 4 }.read(record).map(|value| value as u32);
        match word(0)? {
            perf::PERF_RECORD_SAMPLE => {
                let event = record.get(12..)?;
                layouts.iter().find(|layout| layout.describes(event))?.decode(event, &mut *report)?;
            }
            perf::PERF_RECORD_MMAP2 => {
                if word(64)? & ProtFlags::WRITE.bits() != 0 && word(68)? & MapFlags::SHARED.bits() != 0 {
                    let inode = Field { offset: 48, size: 8 }.read(record)?;
                    report(file_id(word(40)?, word(44)?, inode), Change::Unseen);
                }
            }
            perf::PERF_RECORD_LOST if expects_notice => expects_notice = false,
            // The kernel sends forks and exits to every event that asks for mappings.
            perf::PERF_RECORD_FORK | perf::PERF_RECORD_EXIT => {}
            // Any other record may announce lost records or throttling.
            _ => return None,
        }
    }
    Some(())
}
