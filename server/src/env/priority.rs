//! The scheduling priority of the threads that communicate with other nodes.
//!
//! On a busy machine, every step of an election, of replication or of a remote request would wait
//! for all other runnable threads. These threads therefore preempt the others. They get a larger
//! CPU share if `RLIMIT_NICE` allows it, and in any case a shorter time slice, which makes Linux
//! 6.12 and later run them sooner after a wakeup. Child threads inherit neither. See
//! sched_setattr(2).
//!
//! Preemption has a cost if the other threads run only short requests: each message then causes two
//! more context switches, and fewer entries share a log sync. That takes a tenth of the throughput
//! of a saturated cluster. A thread that wakes often therefore gives up its priority for as long as
//! it gets a CPU soon enough without it ([`adapt`]).

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A thread that runs less often in one interval keeps its priority, which costs little then.
const MIN_BUSY_RUNS: u64 = 100;

/// The longest acceptable mean wait for a CPU. Short requests cause less, and threads that use up
/// their time slices cause more.
const MAX_MEAN_DELAY_NANOS: u64 = 500_000;

/// The most intervals between two attempts to do without the priority.
const MAX_BACKOFF_INTERVALS: u32 = 128;

/// A thread whose priority has been raised.
pub(crate) struct RaisedThread {
    id: i32,
    /// Its nice value before that.
    nice: i32,
    /// Its `schedstat` file, which cannot be read once the thread has exited.
    statistics: File,
}

/// A thread's totals; see the kernel's `Documentation/scheduler/sched-stats.rst`.
#[derive(Clone, Copy, Default)]
pub(crate) struct SchedulerTimes {
    pub(crate) cpu_nanos: u64,
    /// The time for which it was runnable but not running.
    pub(crate) delay_nanos: u64,
    /// How often it has received a CPU.
    runs: u64,
}

/// Decides whether a thread needs its priority.
#[derive(Default)]
struct Policy {
    is_lowered: bool,
    /// The intervals until the priority may be lowered again.
    remaining: u32,
    /// The last value given to `remaining`. It doubles while the attempts fail.
    backoff: u32,
}

/// Raises the priority of the calling thread. Returns `None` if it cannot be adapted later.
#[cfg(target_os = "linux")]
pub(crate) fn raise() -> Option<RaisedThread> {
    // SAFETY: only queries the calling thread's policy.
    if unsafe { libc::sched_getscheduler(0) } != libc::SCHED_OTHER {
        // The operator has chosen a scheduling policy; keep it.
        return None;
    }
    // SAFETY: has no preconditions.
    let (id, nice) = (unsafe { libc::gettid() }, rustix::process::getpriority_process(None).ok()?);
    set_priority(id, nice, true);
    Some(RaisedThread { id, nice, statistics: SchedulerTimes::open()? })
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn raise() -> Option<RaisedThread> {
    None
}

/// Lowers and raises the priority of `thread` with its load, until it exits. Another thread does
/// this, which always has priority, because `thread` may be too short of CPU time.
pub(crate) fn adapt(thread: RaisedThread) {
    let run = move || {
        raise();
        let (mut policy, mut old) = (Policy::default(), SchedulerTimes::default());
        while let Some(new) = SchedulerTimes::read(&thread.statistics) {
            let was_lowered = policy.is_lowered;
            policy.observe(new.runs - old.runs, new.delay_nanos - old.delay_nanos);
            if policy.is_lowered != was_lowered {
                set_priority(thread.id, thread.nice, was_lowered);
            }
            old = new;
            std::thread::sleep(SAMPLE_INTERVAL);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("cairn-priority".into()).spawn(run) {
        tracing::debug!(%error, "could not start the thread that adapts priorities");
    }
}

impl Policy {
    /// Takes the runs of one interval, and the time for which the thread has waited for them.
    fn observe(&mut self, runs: u64, delay_nanos: u64) {
        // A thread that has not run may still be waiting, which the kernel has not counted yet.
        if self.is_lowered && delay_nanos >= runs * MAX_MEAN_DELAY_NANOS {
            self.backoff = (2 * self.backoff).clamp(1, MAX_BACKOFF_INTERVALS);
            self.remaining = self.backoff;
        } else if self.is_lowered {
            self.backoff /= 2;
        } else {
            self.remaining = self.remaining.saturating_sub(1);
        }
        self.is_lowered = self.remaining == 0 && runs >= MIN_BUSY_RUNS;
    }
}

impl SchedulerTimes {
    /// Opens the statistics of the calling thread, if the system has them.
    pub(crate) fn open() -> Option<File> {
        File::open("/proc/thread-self/schedstat").ok()
    }

    /// Reads a file from [`SchedulerTimes::open`].
    pub(crate) fn read(file: &File) -> Option<SchedulerTimes> {
        let mut text = [0; 64];
        let len = file.read_at(&mut text, 0).ok()?;
        let mut fields = str::from_utf8(&text[..len]).ok()?.split_whitespace();
        let mut next = || fields.next()?.parse().ok();
        Some(SchedulerTimes { cpu_nanos: next()?, delay_nanos: next()?, runs: next()? })
    }
}

/// Gives a thread the highest priority allowed if `is_raised`, and otherwise the value `nice` and
/// the default time slice.
#[cfg(target_os = "linux")]
fn set_priority(id: i32, nice: i32, is_raised: bool) {
    /// Gives about 9 times the default CPU share.
    const NICE_DELTA: i32 = -10;
    /// The shortest slice that Linux allows.
    const SLICE_NANOS: u64 = 100_000;
    let (delta, sched_runtime) = if is_raised { (NICE_DELTA, SLICE_NANOS) } else { (0, 0) };
    for sched_nice in [nice + delta, nice] {
        let attributes = libc::sched_attr {
            size: size_of::<libc::sched_attr>() as u32,
            sched_policy: libc::SCHED_OTHER as u32,
            sched_flags: libc::SCHED_FLAG_RESET_ON_FORK as u64,
            sched_nice,
            sched_priority: 0,
            sched_runtime,
            sched_deadline: 0,
            sched_period: 0,
        };
        // SAFETY: the kernel reads `attributes.size` bytes from `attributes`.
        if unsafe { libc::syscall(libc::SYS_sched_setattr, id, &raw const attributes, 0) } == 0 {
            return;
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn set_priority(_id: i32, _nice: i32, _is_raised: bool) {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns in how many of 1,000 equal intervals the thread has no priority.
    fn lowered_intervals(policy: &mut Policy, runs: u64, mean_delay_nanos: u64) -> usize {
        let is_lowered = |_: &u32| {
            policy.observe(runs, runs * mean_delay_nanos);
            policy.is_lowered
        };
        (0..1_000).filter(is_lowered).count()
    }

    #[test]
    fn only_a_busy_thread_that_waits_little_does_without_priority() {
        let mut policy = Policy::default();
        assert_eq!(lowered_intervals(&mut policy, 10, 0), 0);
        assert_eq!(lowered_intervals(&mut policy, 300, 200_000), 1_000);
        // A thread that gets no CPU at all has no runs.
        policy.observe(0, 0);
        assert!(!policy.is_lowered && policy.backoff > 0);
        assert!(lowered_intervals(&mut policy, 300, 2_000_000) <= 15);
        assert!(lowered_intervals(&mut policy, 300, 200_000) >= 870);
        policy.observe(300, 300 * 2_000_000);
        assert!(!policy.is_lowered, "one long wait restores it");
        assert_eq!(lowered_intervals(&mut policy, 300, 200_000), 1_000);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn priority_can_be_lowered_and_restored() {
        let test = || {
            let nice = || rustix::process::getpriority_process(None).unwrap();
            let (usual, thread, raised) = (nice(), raise().unwrap(), nice());
            for (is_raised, expected) in [(false, usual), (true, raised)] {
                set_priority(thread.id, thread.nice, is_raised);
                assert_eq!(nice(), expected);
            }
            assert!(SchedulerTimes::read(&thread.statistics).is_some());
        };
        std::thread::spawn(test).join().unwrap();
    }
}
