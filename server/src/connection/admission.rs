//! Admission control: bulk and background work yields the CPUs to short requests.
//!
//! The signal is *scheduling delay*, the time for which a thread is runnable but not running. Only
//! sessions that run short requests report theirs, so bulk work alone never slows itself down. The
//! node is overloaded while the average number of such sessions that wait for a CPU exceeds half
//! the number of cores, and exceeds 1.
//!
//! On an overloaded node, long requests and background jobs share a token bucket of CPU time. They
//! pay after each step, and sleep if the bucket is in debt. A sleep is bounded and waits for no
//! other task, so it cannot be part of a deadlock. If short requests queue behind the sleeper's
//! locks, they stop competing for the CPUs and the overload ends.
//!
//! Work whose backlog would grow with the load is exempt: replication streams, the archive, intent
//! resolution and compaction. The state belongs to the process, as the CPUs do.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::ConstCounter;

use super::thread_memory::ThreadMemory;
use crate::env::priority::SchedulerTimes;
use crate::http::metrics::Metrics;

/// A session samples its scheduling delay only after this many requests and this much time, because
/// a sample costs about as much as a short request.
const SAMPLE_REQUESTS: u64 = 32;
const SAMPLE_INTERVAL_NANOS: u64 = 100_000_000;

/// A session's requests are short if they take at most this much CPU time on average.
const MAX_SHORT_REQUEST_NANOS: u64 = 2_000_000;

/// The level of the delay bucket above which the node is overloaded.
const OVERLOAD_LEVEL_NANOS: u64 = 500_000_000;

/// An overload ends at most this long after the last report. No report adds more to the level.
const MAX_EXCESS_NANOS: u64 = 250_000_000;

/// CPU time between two payments. A request that needs less never waits.
const STEP_NANOS: u64 = 10_000_000;

/// The share of the cores that bulk work gets during an overload.
const BULK_PERCENT: u64 = 10;

/// The longest sleep, which also bounds the delay of a cancellation.
const MAX_WAIT_NANOS: u64 = 250_000_000;

/// With fewer sessions per core, an equal share of the CPUs is enough for the node's own threads.
const MANY_SESSIONS_PER_CORE: u64 = 16;

/// Gives a thread about a third of its former CPU share.
const SESSION_NICE_DELTA: i32 = 5;

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

static CONTROLLER: LazyLock<Controller> =
    LazyLock::new(|| Controller::new(std::thread::available_parallelism().map_or(2, usize::from) as u64));

thread_local! {
    /// Its `requests` stay zero on a thread that serves no client.
    static SESSION: RefCell<SessionUsage> = RefCell::default();
    static IS_PRIORITY_LOWERED: Cell<bool> = const { Cell::new(false) };
}

/// The two buckets. Each is stored as a monotonic time, so it needs neither a lock nor a timer.
#[derive(Default)]
struct Controller {
    cores: u64,
    /// When the leaky bucket of reported delays will be empty.
    drained_nanos: AtomicU64,
    /// When the token bucket will be out of debt.
    repaid_nanos: AtomicU64,
    total_delay_nanos: AtomicU64,
    total_wait_nanos: AtomicU64,
}

/// The CPU usage of one session's thread.
#[derive(Default)]
struct SessionUsage {
    requests: u64,
    sample: SchedulerSample,
    /// The thread's CPU time up to which the request has paid. `None` until the request first
    /// yields during an overload.
    paid_cpu_nanos: Option<u64>,
}

/// The totals of a session's thread at the monotonic time `at_nanos`.
#[derive(Clone, Copy, Default)]
struct SchedulerSample {
    at_nanos: u64,
    requests: u64,
    cpu_nanos: u64,
    delay_nanos: u64,
}

/// Records that the calling thread starts a client's statement or pipeline.
pub fn begin_request() {
    super::thread::renew_time_slice();
    SESSION.with_borrow_mut(|session| {
        session.begin_request();
        if session.requests.is_multiple_of(SAMPLE_REQUESTS) {
            session.sample_if_due();
        }
    });
}

/// Returns whether short requests are queueing for the CPUs.
pub fn is_overloaded() -> bool {
    CONTROLLER.is_overloaded(monotonic_nanos())
}

/// Charges the calling thread's request for its CPU time, and returns how long it must sleep.
/// Returns `None` on a thread that serves no client.
pub fn charge_request() -> Option<Duration> {
    let delay = SESSION.with_borrow_mut(|session| {
        if session.requests == 0 {
            return None;
        }
        session.charge(&CONTROLLER, monotonic_nanos(), thread_cpu_nanos)
    })?;
    lower_session_priority();
    Some(delay)
}

/// Charges one step of background work, and returns how long it must sleep.
pub fn charge_step() -> Option<Duration> {
    if is_overloaded() { CONTROLLER.charge(STEP_NANOS, monotonic_nanos()) } else { None }
}

/// Adds the current values to `metrics`.
pub fn register_metrics(metrics: &mut Metrics) {
    let seconds = |nanos: &AtomicU64| ConstCounter::new(nanos.load(Relaxed) as f64 / 1e9);
    let help = "1 if bulk and background work is limited because short requests wait for the CPUs";
    metrics.gauge("admission_overloaded", help, is_overloaded().into());
    let help = "Time for which admission control has delayed bulk and background work";
    metrics.registry().register("admission_wait_seconds", help, seconds(&CONTROLLER.total_wait_nanos));
    let help = "Time for which sessions with short requests have waited for a CPU";
    metrics.registry().register("scheduling_delay_seconds", help, seconds(&CONTROLLER.total_delay_nanos));
}

impl SessionUsage {
    fn begin_request(&mut self) {
        self.requests += 1;
        self.paid_cpu_nanos = None;
    }

    #[cold]
    fn sample_if_due(&mut self) {
        let now = monotonic_nanos();
        if now < self.sample.at_nanos + SAMPLE_INTERVAL_NANOS {
            return;
        }
        let (cpu_nanos, delay_nanos) = match SchedulerTimes::open().as_ref().and_then(SchedulerTimes::read) {
            Some(times) => (times.cpu_nanos, times.delay_nanos),
            None => (self.sample.cpu_nanos, self.sample.delay_nanos),
        };
        let sample = SchedulerSample { at_nanos: now, requests: self.requests, cpu_nanos, delay_nanos };
        CONTROLLER.report(std::mem::replace(&mut self.sample, sample), sample);
        if CONTROLLER.is_overloaded(now) {
            lower_session_priority();
        }
    }

    fn charge(
        &mut self,
        controller: &Controller,
        now: u64,
        cpu_nanos: impl FnOnce() -> u64,
    ) -> Option<Duration> {
        if !controller.is_overloaded(now) {
            self.paid_cpu_nanos = None;
            return None;
        }
        let used = cpu_nanos();
        let unpaid = used.saturating_sub(*self.paid_cpu_nanos.get_or_insert(used));
        if unpaid < STEP_NANOS {
            return None;
        }
        self.paid_cpu_nanos = Some(used);
        controller.charge(unpaid, now)
    }
}

impl Controller {
    fn new(cores: u64) -> Controller {
        Controller { cores, ..Controller::default() }
    }

    fn is_overloaded(&self, now: u64) -> bool {
        self.drained_nanos.load(Relaxed) > now + OVERLOAD_LEVEL_NANOS
    }

    /// Counts a session's delay between two samples, if its requests were short.
    fn report(&self, old: SchedulerSample, new: SchedulerSample) {
        if new.cpu_nanos.saturating_sub(old.cpu_nanos)
            > (new.requests - old.requests) * MAX_SHORT_REQUEST_NANOS
        {
            return;
        }
        let (delay, now) = (new.delay_nanos.saturating_sub(old.delay_nanos), new.at_nanos);
        self.total_delay_nanos.fetch_add(delay, Relaxed);
        let amount = (2 * delay / self.cores.max(2)).min(MAX_EXCESS_NANOS);
        advance(&self.drained_nanos, now, amount, now + OVERLOAD_LEVEL_NANOS + MAX_EXCESS_NANOS);
    }

    /// Takes `cpu_nanos` from the token bucket, and returns the time until it is out of debt.
    fn charge(&self, cpu_nanos: u64, now: u64) -> Option<Duration> {
        let amount = cpu_nanos * 100 / (BULK_PERCENT * self.cores);
        let repaid =
            advance(&self.repaid_nanos, now.saturating_sub(MAX_WAIT_NANOS), amount, now + MAX_WAIT_NANOS);
        let wait = repaid.saturating_sub(now);
        self.total_wait_nanos.fetch_add(wait, Relaxed);
        (wait > 0).then_some(Duration::from_nanos(wait))
    }
}

/// Raises `time` to `floor`, adds `amount` and returns the result, which is limited to `ceiling`.
fn advance(time: &AtomicU64, floor: u64, amount: u64, ceiling: u64) -> u64 {
    let mut old = time.load(Relaxed);
    loop {
        let new = (old.max(floor) + amount).min(ceiling);
        match time.compare_exchange_weak(old, new, Relaxed, Relaxed) {
            Ok(_) => return new,
            Err(seen) => old = seen,
        }
    }
}

/// Lowers the priority of the calling session's thread, if there are so many sessions that they
/// would crowd out Raft, the workers and compaction. Unlike raising the others, this needs no
/// privilege, but it cannot be undone.
///
/// Short and bulk requests get the same priority. They share mutexes, and a holder with a lower
/// priority than the rest would block them all.
fn lower_session_priority() {
    // On other systems the priority belongs to the whole process.
    if cfg!(target_os = "linux")
        && ThreadMemory::thread_count() as u64 >= MANY_SESSIONS_PER_CORE * CONTROLLER.cores
        && !IS_PRIORITY_LOWERED.replace(true)
        && let Err(error) = rustix::process::getpriority_process(None)
            .and_then(|nice| rustix::process::setpriority_process(None, nice + SESSION_NICE_DELTA))
    {
        tracing::debug!(%error, "could not lower the priority of a session");
    }
}

fn monotonic_nanos() -> u64 {
    ORIGIN.elapsed().as_nanos() as u64
}

/// Returns the calling thread's CPU time, or zero if the system does not report it.
fn thread_cpu_nanos() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`, which outlives it.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use cairn_kv::env::Runtime;

    use super::*;
    use crate::env::TokioRuntime;

    const MILLI: u64 = 1_000_000;

    /// Reports for `sessions` that have each waited 50 ms and run 50 ms for their `requests`.
    fn report(controller: &Controller, now: u64, sessions: u64, requests: u64) {
        let sample =
            SchedulerSample { at_nanos: now, requests, cpu_nanos: 50 * MILLI, delay_nanos: 50 * MILLI };
        (0..sessions).for_each(|_| controller.report(SchedulerSample::default(), sample));
    }

    /// Runs sessions on an overloaded node with 4 cores for 10 s, and returns each one's CPU time
    /// in milliseconds.
    fn run_overloaded(sessions: usize, request_millis: u64) -> Vec<u64> {
        let controller = Controller::new(4);
        let mut sessions: Vec<(SessionUsage, u64, u64)> = (0..sessions).map(|_| Default::default()).collect();
        for now in (0..10_000).map(|millis| millis * MILLI) {
            report(&controller, now, 30, 100);
            for (session, used, wakes_at) in &mut sessions {
                if now < *wakes_at {
                    continue;
                }
                if used.is_multiple_of(request_millis) {
                    session.begin_request();
                }
                *used += 1;
                let delay = session.charge(&controller, now, || *used * MILLI);
                *wakes_at = now + delay.unwrap_or_default().as_nanos() as u64;
            }
        }
        sessions.iter().map(|(_, used, _)| *used).collect()
    }

    #[test]
    fn only_a_standing_queue_of_short_requests_is_an_overload() {
        for (sessions, requests, expected) in [(3, 100, false), (6, 100, true), (100, 5, false)] {
            let controller = Controller::new(4);
            (0..=50).for_each(|step| report(&controller, step * 100 * MILLI, sessions, requests));
            assert_eq!(controller.is_overloaded(5_000 * MILLI), expected, "{sessions} sessions");
            assert!(!controller.is_overloaded(5_250 * MILLI));
        }
    }

    #[test]
    fn bulk_requests_do_not_wait_without_an_overload() {
        let (controller, mut session) = (Controller::new(4), SessionUsage::default());
        for now in (0..100).map(|step| step * 100 * MILLI) {
            assert_eq!(session.charge(&controller, now, || now), None);
        }
    }

    #[test]
    fn bulk_requests_share_a_tenth_of_the_cores_and_none_starves() {
        for sessions in [1, 4] {
            let total: u64 = run_overloaded(sessions, u64::MAX).iter().sum();
            assert!((3_800..4_200).contains(&total), "{sessions} sessions used {total} ms");
        }
        assert!(run_overloaded(40, u64::MAX).iter().all(|used| *used >= 380));
    }

    #[tokio::test]
    async fn only_an_ordinary_yield_charges_the_request() {
        let runtime = TokioRuntime::current();
        SESSION.set(SessionUsage { requests: 1, paid_cpu_nanos: Some(0), ..SessionUsage::default() });
        let is_charged = || SESSION.with_borrow(|session| session.paid_cpu_nanos != Some(0));
        runtime.yield_without_admission().await;
        assert!(!is_charged());
        runtime.yield_now().await;
        assert!(is_charged());
    }

    #[test]
    fn short_requests_never_wait() {
        assert_eq!(run_overloaded(2, 9), [10_000, 10_000]);
    }
}
