//! Whether, why and how this node is stopping the run of an allocation. Only [`StopState::next`] defines the
//! transitions.
//!
//! A pause is no such state: the guard pauses a container by itself, and a paused run can be stopped in every way.

/// Why a run is stopped although its allocation keeps its claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// It has stayed unhealthy. The restart policy decides what follows.
    Unhealthy,
    /// The timeout of its job has expired.
    Timeout,
    /// It listens at the wrong addresses. It starts again whatever its restart policy says.
    Address,
    /// It must not use its data now. It starts again once it may, whatever its restart policy says.
    Fenced,
}

/// How long a run gets to end by itself. A later variant is more urgent, and a stop never becomes less urgent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Grace {
    /// The grace period of its service.
    Full,
    /// A second, unless an operator's stop says otherwise. It lost its claim right after its start, with nothing to
    /// save.
    Short,
    /// It is killed, because another node holds its lease or uses its data.
    Zero,
}

/// The stop of the current run. To find out whether the allocation is given up, test for the phase `Stopping`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StopState {
    /// This node is not stopping the run.
    None,
    /// The driver was told to stop the run for a cause. The allocation may have been given up since.
    Interrupted(Cause, Grace),
    /// The allocation is given up, but runs on for clients that still have its address cached.
    Lingering(Grace),
    /// The allocation is given up, and the driver was told to stop it.
    GivenUp(Grace),
}

/// An event that can change a [`StopState`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StopEvent {
    /// The node decides to stop the run and keep the claim.
    Interrupt(Cause),
    /// The node gives the allocation up.
    GiveUp { grace: Grace, lingers: bool },
    /// Another node has the lease or the data of a run that is being stopped.
    Overtake,
    /// The stop command goes to the driver, perhaps again.
    SendStop,
    /// The run has ended, and the allocation stays.
    RunEnded,
}

impl StopState {
    /// Looks up a transition. None if the event must not occur in this state.
    fn next(self, event: StopEvent) -> Option<Self> {
        use StopEvent::{GiveUp, Interrupt, Overtake, RunEnded, SendStop};

        Some(match (self, event) {
            (Self::None, Interrupt(cause)) => Self::Interrupted(cause, Grace::Full),
            (Self::None, GiveUp { grace, lingers: true }) => Self::Lingering(grace),
            (Self::None, GiveUp { grace, lingers: false }) => Self::GivenUp(grace),
            (Self::None, Overtake | SendStop) => return None,
            (Self::None | Self::Interrupted(..), RunEnded) => Self::None,

            // A fence replaces every other cause, so that the exit does not count as a crash.
            (Self::Interrupted(_, grace), Interrupt(Cause::Fenced)) => Self::Interrupted(Cause::Fenced, grace),
            (Self::Interrupted(..), Interrupt(_)) => return None,
            (Self::Interrupted(_, old), GiveUp { grace, lingers: true }) => Self::Lingering(grace.max(old)),
            (Self::Interrupted(cause, old), GiveUp { grace, lingers: false }) => {
                Self::Interrupted(cause, grace.max(old))
            }
            (Self::Interrupted(cause, _), Overtake) => Self::Interrupted(cause, Grace::Zero),
            (Self::Interrupted(..), SendStop) => self,

            // Giving up is final: the allocation is removed when its run ends.
            (Self::Lingering(_) | Self::GivenUp(_), Interrupt(_) | GiveUp { .. } | RunEnded) => return None,
            (Self::Lingering(_), Overtake) => Self::Lingering(Grace::Zero),
            (Self::GivenUp(_), Overtake) => Self::GivenUp(Grace::Zero),
            (Self::Lingering(grace) | Self::GivenUp(grace), SendStop) => Self::GivenUp(grace),
        })
    }

    /// Applies an event. One that must not occur stops a test, and changes nothing in production.
    pub(super) fn apply(&mut self, event: StopEvent) {
        let next = self.next(event);
        debug_assert!(next.is_some(), "{event:?} in the stop state {self:?}");
        *self = next.unwrap_or(*self);
    }

    /// Why the run was interrupted, if it was.
    pub(crate) const fn cause(self) -> Option<Cause> {
        match self {
            Self::Interrupted(cause, _) => Some(cause),
            Self::None | Self::Lingering(_) | Self::GivenUp(_) => None,
        }
    }

    pub(crate) const fn is_interrupted(self) -> bool {
        self.cause().is_some()
    }

    pub(super) const fn is_lingering(self) -> bool {
        matches!(self, Self::Lingering(_))
    }

    pub(super) const fn grace(self) -> Grace {
        match self {
            Self::None => Grace::Full,
            Self::Interrupted(_, grace) | Self::Lingering(grace) | Self::GivenUp(grace) => grace,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Every allowed transition from every state that can be reached.
    fn list_transitions() -> Vec<(StopState, StopEvent, StopState)> {
        let mut events = Vec::from([StopEvent::Overtake, StopEvent::SendStop, StopEvent::RunEnded]);
        events.extend([Cause::Unhealthy, Cause::Timeout, Cause::Address, Cause::Fenced].map(StopEvent::Interrupt));
        for grace in [Grace::Full, Grace::Short, Grace::Zero] {
            events.extend([true, false].map(|lingers| StopEvent::GiveUp { grace, lingers }));
        }

        let mut transitions = Vec::new();
        let mut open = Vec::from([StopState::None]);
        let mut seen = open.clone();
        while let Some(from) = open.pop() {
            for (event, to) in events.iter().filter_map(|event| Some((*event, from.next(*event)?))) {
                transitions.push((from, event, to));
                if !seen.contains(&to) {
                    seen.push(to);
                    open.push(to);
                }
            }
        }
        transitions
    }

    #[test]
    fn stop_never_becomes_less_urgent_while_the_run_lasts() {
        for (from, event, to) in list_transitions() {
            assert!(event == StopEvent::RunEnded || to.grace() >= from.grace(), "{from:?} {event:?}");
        }
    }

    #[test]
    fn only_the_end_of_a_run_ends_its_stop() {
        for (from, event, to) in list_transitions() {
            assert_eq!(to == StopState::None, event == StopEvent::RunEnded, "{from:?} {event:?}");
        }
    }

    #[test]
    fn fence_is_never_replaced_by_another_cause() {
        for (from, event, to) in list_transitions().into_iter().filter(|(from, ..)| from.cause() == Some(Cause::Fenced))
        {
            assert!(to.cause().is_none_or(|cause| cause == Cause::Fenced), "{from:?} {event:?}");
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "SendStop in the stop state None")]
    fn stop_command_without_a_decision_stops_a_test() {
        StopState::None.apply(StopEvent::SendStop);
    }
}
