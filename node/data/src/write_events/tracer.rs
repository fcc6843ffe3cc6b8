//! Listens on all processors, and hands each event to the subscribers of its file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, epoll};

use super::changes::{Change, Changes};
use super::disks::Activity;
use super::ring::Ring;
use super::tracepoints::{FileId, Kind, Layout, Tracepoint, file_id, is_page_owner, page_owner_id};
use super::{Unavailable, cannot, lock};

/// The memory for the rings of all processors together. Each ring still gets between `MIN_RING` and `MAX_RING` bytes.
const RING_BUDGET: usize = 4 << 20;
const MIN_RING: usize = 64 << 10;
pub(super) const MAX_RING: usize = 1 << 20;
/// The least time between two checks that all events run. A check interrupts each processor once for each event.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The epoll key that ends the thread.
const STOP: u64 = 1;

/// A period in which no event was lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Epoch(u64);

/// Owns the thread that drains the rings. That thread also closes the events, because closing them is slow.
#[derive(Debug)]
pub(super) struct Tracer {
    pub(super) state: Arc<Mutex<State>>,
    stop: Arc<OwnedFd>,
}

impl Tracer {
    /// Starts a tracer that does not listen yet. `direct` lists the candidates for reporting direct writes.
    pub(super) fn start(direct: &'static [Tracepoint]) -> Result<Arc<Self>, Unavailable> {
        Self::spawn(direct).map(Arc::new).map_err(cannot("start the thread for write events"))
    }

    fn spawn(direct: &'static [Tracepoint]) -> io::Result<Self> {
        let poller = Arc::new(epoll::create(epoll::CreateFlags::CLOEXEC)?);
        let stop = Arc::new(rustix::event::eventfd(0, EventfdFlags::CLOEXEC)?);
        epoll::add(&poller, &stop, epoll::EventData::new_u64(STOP), epoll::EventFlags::IN)?;
        let state = Arc::new(Mutex::new(State {
            poller: Arc::clone(&poller),
            direct,
            kinds: Vec::new(),
            listener: None,
            epoch: Epoch(0),
            subscribers: BTreeMap::new(),
            activities: Vec::new(),
            next_number: 0,
            device_events: File::open("/sys/kernel/uevent_seqnum")?,
            checked: (Instant::now(), [0; 24]),
        }));
        let tracer = Self { state: Arc::clone(&state), stop: Arc::clone(&stop) };
        std::thread::Builder::new().name("write-events".into()).spawn(move || {
            // epoll forgets a descriptor that is closed, so `stop` has to outlive the tracer.
            let _stop = stop;
            let mut buffer = [MaybeUninit::uninit(); 64];
            loop {
                match epoll::wait(&poller, &mut buffer, None) {
                    Ok((ready, _)) if ready.iter().any(|event| event.data.u64() == STOP) => return,
                    Ok(_) | Err(rustix::io::Errno::INTR) => lock(&state).drain(),
                    Err(_) => return,
                }
            }
        })?;
        Ok(tracer)
    }

    /// Adds the tracepoints of a kind of file system. A new kind starts a new epoch.
    pub(super) fn listen_to(&self, kind: Kind) -> Result<(), Unavailable> {
        let mut state = lock(&self.state);
        if state.kinds.contains(&kind) {
            return Ok(());
        }
        let kinds = [&state.kinds[..], &[kind]].concat();
        state.reopen(kinds)
    }

    pub(super) fn subscribe(self: &Arc<Self>, device: u64, inode: u64) -> Subscription {
        self.subscribe_to(file_id(rustix::fs::major(device), rustix::fs::minor(device), inode))
    }

    /// Collects the pages of a file that become dirty, if the tracer listens to [`Kind::DirtyPages`].
    pub(super) fn subscribe_to_pages(self: &Arc<Self>, device: u64, inode: u64) -> io::Result<Subscription> {
        let folder = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        // The folder of a partition lies in the folder of its disk, which has the link `bdi`.
        let link = fs::read_link(format!("{folder}/bdi")).or_else(|_| fs::read_link(format!("{folder}/../bdi")))?;
        let file = link.file_name().and_then(|disk| page_owner_id(disk.to_str()?, inode));
        Ok(self.subscribe_to(file.ok_or(io::ErrorKind::InvalidData)?))
    }

    pub(super) fn listens_to(&self, kind: Kind) -> bool {
        lock(&self.state).kinds.contains(&kind)
    }

    fn subscribe_to(self: &Arc<Self>, file: FileId) -> Subscription {
        let mut state = lock(&self.state);
        state.drain();
        state.next_number += 1;
        let key = (file, state.next_number);
        state.subscribers.insert(key, Changes::default());
        Subscription { tracer: Arc::clone(self), key }
    }

    /// Collects the files of all events from now on.
    pub(super) fn subscribe_to_all(&self) -> Arc<Mutex<Activity>> {
        let activity = Arc::default();
        lock(&self.state).activities.push(Arc::downgrade(&activity));
        activity
    }

    /// The current epoch and its processors, or `None` while the events cannot be opened.
    pub(super) fn status(&self) -> Option<(Epoch, Vec<usize>)> {
        let mut state = lock(&self.state);
        state.refresh();
        Some((state.epoch, state.listener.as_ref()?.cpus.clone()))
    }

    pub(super) fn sees_direct_writes(&self) -> bool {
        let state = lock(&self.state);
        state.listener.iter().flat_map(|listener| &listener.layouts).any(Layout::reports_direct_ranges)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        let _ = rustix::io::write(&self.stop, &1_u64.to_ne_bytes());
    }
}

#[derive(Debug)]
pub(super) struct Subscription {
    tracer: Arc<Tracer>,
    key: (FileId, u64),
}

impl Subscription {
    /// The changes since the previous call, and the current epoch if the tracer listens.
    pub(super) fn take(&self) -> (Changes, Option<Epoch>) {
        let mut state = lock(&self.tracer.state);
        state.refresh();
        let changes = std::mem::take(state.subscribers.entry(self.key).or_default());
        (changes, state.listener.is_some().then_some(state.epoch))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Ok(mut state) = self.tracer.state.lock() {
            state.subscribers.remove(&self.key);
        }
    }
}

#[derive(Debug)]
struct Listener {
    layouts: Vec<Layout>,
    cpus: Vec<usize>,
    rings: Vec<Ring>,
}

#[derive(Debug)]
pub(super) struct State {
    poller: Arc<OwnedFd>,
    direct: &'static [Tracepoint],
    kinds: Vec<Kind>,
    listener: Option<Listener>,
    epoch: Epoch,
    subscribers: BTreeMap<(FileId, u64), Changes>,
    activities: Vec<Weak<Mutex<Activity>>>,
    next_number: u64,
    /// The kernel's count of device events. It grows when a processor comes online.
    device_events: File,
    /// The time of the last check, and the text that `device_events` had at that time.
    checked: (Instant, [u8; 24]),
}

impl State {
    fn drain(&mut self) {
        let Some(listener) = &mut self.listener else { return };
        let mut is_complete = true;
        let mut activity = Activity::default();
        for ring in &mut listener.rings {
            is_complete &= ring.drain(&listener.layouts, |file, change| {
                if !self.activities.is_empty() && !is_page_owner(file) {
                    activity.add(file, &change);
                }
                for (_, changes) in self.subscribers.range_mut((file, 0)..=(file, u64::MAX)) {
                    changes.add(change.clone());
                }
            });
        }
        self.publish(&activity);
        if !is_complete {
            self.start_epoch();
        }
    }

    fn publish(&mut self, new: &Activity) {
        self.activities.retain(|activity| activity.strong_count() > 0);
        for activity in self.activities.iter().filter_map(Weak::upgrade) {
            lock(&activity).merge(new);
        }
    }

    fn start_epoch(&mut self) {
        self.epoch.0 += 1;
        self.publish(&Activity { is_incomplete: true, ..Activity::default() });
        for changes in self.subscribers.values_mut() {
            changes.add(Change::Unknown);
        }
    }

    /// Drains the rings. If a check is due and finds a processor without running events, opens all events again.
    fn refresh(&mut self) {
        self.drain();
        let mut count = [0; 24];
        let is_unchanged = self.device_events.read_at(&mut count, 0).is_ok() && count == self.checked.1;
        if is_unchanged && self.checked.0.elapsed() < CHECK_INTERVAL {
            return;
        }
        self.checked = (Instant::now(), count);
        let is_healthy = self.listener.as_ref().is_some_and(|listener| {
            read_online_cpus().is_ok_and(|cpus| cpus == listener.cpus) && listener.rings.iter().all(Ring::is_running)
        });
        if !is_healthy && self.reopen(self.kinds.clone()).is_err() {
            self.listener = None;
        }
    }

    /// Replaces all events. A failure changes nothing.
    fn reopen(&mut self, kinds: Vec<Kind>) -> Result<(), Unavailable> {
        let layouts = Layout::read_all(&kinds, self.direct)?;
        let cpus = read_online_cpus().map_err(cannot("list the processors"))?;
        let size = 1 << (RING_BUDGET / cpus.len()).clamp(MIN_RING, MAX_RING).ilog2();
        let mut rings = Vec::new();
        for &cpu in &cpus {
            let ring = Ring::open(cpu, size, &layouts).map_err(cannot("open the tracepoints"))?;
            let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
            epoll::add(&self.poller, &ring, epoll::EventData::new_u64(0), flags).map_err(cannot("poll a ring"))?;
            rings.push(ring);
        }
        self.listener = Some(Listener { layouts, cpus, rings });
        self.kinds = kinds;
        self.start_epoch();
        Ok(())
    }

    /// Disables the first event of one processor, and makes a check due.
    #[cfg(test)]
    pub(super) fn deafen_for_tests(&mut self) {
        use std::os::fd::{AsFd as _, AsRawFd as _};
        let ring = &self.listener.as_ref().unwrap().rings[0];
        // SAFETY: the descriptor is an open perf event.
        unsafe { perf_event_open_sys::ioctls::DISABLE(ring.as_fd().as_raw_fd(), 0) };
        self.checked.1 = [0; 24];
    }
}

/// Parses a list such as `0-3,6`.
fn read_online_cpus() -> io::Result<Vec<usize>> {
    let mut cpus = Vec::new();
    for span in fs::read_to_string("/sys/devices/system/cpu/online")?.trim().split(',') {
        let (first, last) = span.split_once('-').unwrap_or((span, span));
        cpus.extend(first.parse::<usize>().map_err(io::Error::other)?..=last.parse().map_err(io::Error::other)?);
    }
    Ok(cpus)
}
