//! The state machine of an allocation: an exhaustive table of phases and triggers, without wildcards.
//!
//! Only this table defines the transitions. Other modules decide their effects (commands, records, names).

use dunlin_gossip::model::Phase;

/// An event that can change an allocation's phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trigger {
    /// The start command goes to the driver: the claim is durable and any wait is over.
    Start,
    /// The driver reports that the workload runs.
    Started,
    /// The health check passes.
    Pass,
    /// The health check fails.
    Fail,
    /// The run has ended, and the workload will restart on this node.
    Restart,
    /// The run has succeeded and will not restart.
    ExitOk,
    /// The run has failed and will not restart.
    ExitFailed,
    /// The node gives the allocation up.
    Stop,
    /// The driver confirms that the workload no longer runs.
    Gone,
}

/// The result of a trigger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    /// The new phase, which may equal the old one.
    Phase(Phase),
    /// The allocation has ended, and its record is deleted.
    Removed,
    /// The trigger is late or repeated, and has no effect in this phase.
    Ignored,
}

/// Looks up a transition.
pub(crate) const fn next(phase: Phase, trigger: Trigger) -> Next {
    match phase {
        Phase::Pending => match trigger {
            Trigger::Start => Next::Phase(Phase::Starting),
            Trigger::Restart => Next::Phase(Phase::Pending),
            // The job's timeout expired between two runs.
            Trigger::ExitFailed => Next::Phase(Phase::Failed),
            Trigger::Stop | Trigger::Gone => Next::Removed,
            Trigger::Started | Trigger::Pass | Trigger::Fail | Trigger::ExitOk => Next::Ignored,
        },
        Phase::Starting => match trigger {
            Trigger::Start => Next::Phase(Phase::Starting),
            Trigger::Started => Next::Phase(Phase::Running),
            Trigger::Restart => Next::Phase(Phase::Pending),
            Trigger::ExitOk => Next::Phase(Phase::Exited),
            Trigger::ExitFailed => Next::Phase(Phase::Failed),
            Trigger::Stop => Next::Phase(Phase::Stopping),
            Trigger::Gone => Next::Removed,
            Trigger::Pass | Trigger::Fail => Next::Ignored,
        },
        Phase::Running | Phase::Healthy | Phase::Unhealthy => match trigger {
            Trigger::Pass => Next::Phase(Phase::Healthy),
            Trigger::Fail => Next::Phase(Phase::Unhealthy),
            Trigger::Restart => Next::Phase(Phase::Pending),
            Trigger::ExitOk => Next::Phase(Phase::Exited),
            Trigger::ExitFailed => Next::Phase(Phase::Failed),
            Trigger::Stop => Next::Phase(Phase::Stopping),
            Trigger::Gone => Next::Removed,
            Trigger::Start | Trigger::Started => Next::Ignored,
        },
        Phase::Stopping => match trigger {
            Trigger::Stop => Next::Phase(Phase::Stopping),
            Trigger::Gone | Trigger::ExitOk | Trigger::ExitFailed | Trigger::Restart => Next::Removed,
            Trigger::Start | Trigger::Started | Trigger::Pass | Trigger::Fail => Next::Ignored,
        },
        Phase::Exited | Phase::Failed => match trigger {
            Trigger::Stop | Trigger::Gone => Next::Removed,
            Trigger::Start
            | Trigger::Started
            | Trigger::Pass
            | Trigger::Fail
            | Trigger::Restart
            | Trigger::ExitOk
            | Trigger::ExitFailed => Next::Ignored,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRIGGERS: [Trigger; 9] = [
        Trigger::Start,
        Trigger::Started,
        Trigger::Pass,
        Trigger::Fail,
        Trigger::Restart,
        Trigger::ExitOk,
        Trigger::ExitFailed,
        Trigger::Stop,
        Trigger::Gone,
    ];

    #[test]
    fn stopping_or_ended_allocation_never_becomes_live() {
        for phase in Phase::ALL.into_iter().filter(|p| !p.is_live()) {
            for trigger in TRIGGERS {
                assert!(!matches!(next(phase, trigger), Next::Phase(p) if p.is_live()), "{phase:?} {trigger:?}");
            }
        }
    }

    #[test]
    fn stop_followed_by_gone_ends_every_phase() {
        for phase in Phase::ALL {
            let ends = match next(phase, Trigger::Stop) {
                Next::Removed => true,
                Next::Phase(after) => next(after, Trigger::Gone) == Next::Removed,
                Next::Ignored => false,
            };
            assert!(ends, "{phase:?}");
        }
    }

    #[test]
    fn health_result_changes_the_phase_only_while_running() {
        for phase in Phase::ALL {
            let runs = matches!(phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
            assert_eq!(next(phase, Trigger::Pass) == Next::Phase(Phase::Healthy), runs);
            assert_eq!(next(phase, Trigger::Fail) == Next::Phase(Phase::Unhealthy), runs);
        }
    }
}
