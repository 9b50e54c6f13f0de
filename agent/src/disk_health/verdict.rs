//! Tells a disk that cannot write from one that is only busy. This module does no I/O.
//!
//! On a busy disk, one write can wait for minutes while the device completes others. On a stalled disk, none completes.
//! Times are counted in ticks, so a daemon that was suspended blames no disk.

use std::time::Duration;

use skep_model::disk_fault::Cause;

/// The time between two observations.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// The ticks from the start of one probe to the next.
const PERIOD: u32 = 3;
/// The ticks without any completed write after which a disk is suspect, and after which it is stalled.
const SUSPECT: u32 = 2;
const STALLED: u32 = 7;
/// The ticks for which a probe may wait on a file system without a counter, such as NFS.
const UNCOUNTED_TIMEOUT: u32 = 60;
/// The ticks for which a probe may wait while other writes complete.
const BUSY_TIMEOUT: u32 = 300;

/// The state of a disk's probe at one tick.
#[derive(Clone, Copy, Debug)]
pub(super) enum Observation {
    /// No probe runs.
    Idle,
    /// The probe still waits. The number is that of all writes which the device has completed, if it counts them.
    Waiting(Option<u64>),
    /// The probe has ended, with this fault.
    Ended(Option<Cause>),
}

/// The health of one disk.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    fault: Option<Cause>,
    /// The ticks until the next probe.
    pause: u32,
    /// The ticks for which the probe has waited.
    waited: u32,
    /// The last value of the device's counter, and the ticks for which it has had this value.
    counter: Option<u64>,
    unchanged: u32,
}

impl Verdict {
    pub fn observe(&mut self, observation: Observation) {
        match observation {
            Observation::Idle => self.pause = self.pause.saturating_sub(1),
            Observation::Ended(fault) => {
                *self = Self {
                    fault,
                    pause: PERIOD - 1,
                    ..Self::default()
                }
            }
            Observation::Waiting(counter) => {
                let is_unchanged = counter.is_some() && counter == self.counter;
                self.unchanged = if is_unchanged {
                    self.unchanged.saturating_add(1)
                } else {
                    0
                };
                (self.counter, self.waited) = (counter, self.waited.saturating_add(1));
                let timeout = counter.map_or(UNCOUNTED_TIMEOUT, |_| BUSY_TIMEOUT);
                if self.unchanged >= STALLED || self.waited >= timeout {
                    self.fault = Some(Cause::Stalled);
                }
            }
        }
    }

    /// Whether the next probe should start.
    pub fn is_due(&self) -> bool {
        self.pause == 0
    }

    /// Returns the fault. Only a probe that succeeds ends it.
    pub fn fault(&self) -> Option<Cause> {
        self.fault
    }

    /// Whether the disk has a fault, or may be about to get one.
    pub fn is_suspect(&self) -> bool {
        self.fault.is_some() || self.unchanged >= SUSPECT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tick at which a probe that never ends gives a fault.
    fn first_fault(counter: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let mut verdict = Verdict::default();
        (1..1000).find(|tick| {
            verdict.observe(Observation::Waiting(counter(*tick)));
            verdict.fault().is_some()
        })
    }

    #[test]
    fn a_disk_is_stalled_soon_only_if_it_completes_no_write_at_all() {
        assert_eq!(first_fault(|_| Some(5)), Some(8));
        assert_eq!(first_fault(|tick| Some(tick.min(100))), Some(107));
        assert_eq!(first_fault(|tick| Some(tick / 5)), Some(300));
        assert_eq!(first_fault(|_| None), Some(60));
    }

    #[test]
    fn a_fault_lasts_until_a_probe_succeeds() {
        let mut verdict = Verdict::default();
        verdict.observe(Observation::Ended(Some(Cause::ReadOnly)));
        for observation in [Observation::Idle, Observation::Idle] {
            assert!(!verdict.is_due());
            verdict.observe(observation);
        }
        assert!(verdict.is_due());
        verdict.observe(Observation::Waiting(Some(1)));
        assert_eq!(verdict.fault(), Some(Cause::ReadOnly));
        verdict.observe(Observation::Ended(None));
        assert!(!verdict.is_suspect());
    }
}
