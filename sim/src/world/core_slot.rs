//! Holds a host's core, which another thread may have for one call.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use dunlin_core::Node;
use dunlin_core::contract::{Input, Outputs};
use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::id::Generation;
use dunlin_gossip::time::{Instant, Wall};

/// Unwinds a run in which an early call was wrong, or was seen before its time. The run has to start again on one
/// thread, because a core cannot be rolled back.
#[derive(Debug)]
pub(crate) struct Conflict;

/// All that one call tells a core.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) now: Instant,
    pub(crate) wall: Wall,
    pub(crate) has_backlog: bool,
    pub(crate) input: Input,
}

impl Call {
    fn make(self, node: &mut Node, outputs: &mut Outputs) -> thread::Result<()> {
        // A node that panics is dropped and never read again, as in the real agent.
        catch_unwind(AssertUnwindSafe(|| {
            node.note_backlog(self.now, self.has_backlog);
            node.handle(self.now, self.wall, self.input, outputs);
        }))
    }

    /// True if this early call equals `other`. Inputs that are never predicted match nothing.
    fn matches(&self, other: &Self) -> bool {
        use GossipInput::{Frame, Packet, Persisted};
        let has_same_input = match (&self.input, &other.input) {
            (Input::Deadline, Input::Deadline) => true,
            (Input::Driver(one), Input::Driver(other)) => one == other,
            (Input::Gossip(one), Input::Gossip(other)) => match (one, other) {
                (Packet { from: a, bytes: x }, Packet { from: b, bytes: y }) => a == b && x == y,
                (Frame { link: a, frame: x }, Frame { link: b, frame: y }) => a == b && x.bytes() == y.bytes(),
                (Persisted(one), Persisted(other)) => one == other,
                _ => false,
            },
            _ => false,
        };
        has_same_input && (self.now, self.wall, self.has_backlog) == (other.now, other.wall, other.has_backlog)
    }
}

/// A call that the pool makes before the world has reached its event.
#[derive(Debug)]
pub(crate) struct EarlyCall {
    call: Call,
    /// The core's generation before the call.
    generation: Generation,
    result: Receiver<(Box<Node>, Outputs, thread::Result<()>)>,
}

/// The place of a host's core.
///
/// **Invariant.** Nothing sees a core between an early call and that call's event. So threads never change a run.
#[derive(Debug, Default)]
pub(crate) enum CoreSlot {
    /// No agent runs.
    #[default]
    Empty,
    Present(Box<Node>),
    Ahead(Box<EarlyCall>),
}

impl CoreSlot {
    /// True if no agent runs.
    pub(crate) const fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    /// The core, if an agent runs.
    pub(crate) fn get(&self) -> Option<&Node> {
        match self {
            Self::Empty => None,
            Self::Present(node) => Some(node),
            Self::Ahead(_) => resume_unwind(Box::new(Conflict)),
        }
    }

    /// Removes the core.
    pub(crate) fn take(&mut self) -> Option<Box<Node>> {
        match std::mem::take(self) {
            Self::Empty => None,
            Self::Present(node) => Some(node),
            Self::Ahead(_) => resume_unwind(Box::new(Conflict)),
        }
    }

    /// The generation of the running agent. Unlike the core, it may be read at any time.
    pub(crate) fn generation(&self) -> Option<Generation> {
        match self {
            Self::Empty => None,
            Self::Present(node) => Some(node.gossip().generation()),
            Self::Ahead(early) => Some(early.generation),
        }
    }

    /// Hands the core to the current thread's pool, for the call that it will get next.
    pub(crate) fn call_early(&mut self, call: Call) {
        let Some(mut node) = self.take() else { return };
        let (sender, result) = sync_channel(1);
        *self = Self::Ahead(Box::new(EarlyCall { call: call.clone(), generation: node.gossip().generation(), result }));
        rayon_core::spawn_fifo(move || {
            let mut outputs = Outputs::default();
            let returned = call.make(&mut node, &mut outputs);
            // After a conflict, nobody waits for the result.
            let _ = sender.send((node, outputs, returned));
        });
    }

    /// Makes a call, or takes its result if it was made early. An error is the core's panic.
    pub(crate) fn call(&mut self, call: Call, outputs: &mut Outputs) -> thread::Result<()> {
        let early = match self {
            Self::Empty => return Ok(()),
            Self::Present(node) => return call.make(node, outputs),
            Self::Ahead(early) if early.call.matches(&call) => early,
            Self::Ahead(_) => resume_unwind(Box::new(Conflict)),
        };
        let (node, early_outputs, returned) = work_until_received(&early.result);
        *self = Self::Present(node);
        *outputs = early_outputs;
        returned
    }
}

/// Makes early calls on this thread until a result is there. It sleeps only if other threads have taken all calls.
fn work_until_received<T>(receiver: &Receiver<T>) -> T {
    loop {
        if let Ok(result) = receiver.try_recv() {
            return result;
        }
        if rayon_core::yield_now() != Some(rayon_core::Yield::Executed) {
            return receiver.recv().expect("the pool makes each call");
        }
    }
}
