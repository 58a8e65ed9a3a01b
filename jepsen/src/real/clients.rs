//! The workload clients of a real cluster. Each has a home node. It moves on to the next node when
//! its connection fails, and returns later.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_kv::env::Runtime;
use cairn_kv::sim::SimRng;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::OpError;
use crate::history::{RealTimeOrder, Recorder};
use crate::workload::{self, ClientContext, Workload, register};

use super::connection::SocketClient;
use super::timeline::Timeline;

#[derive(Clone, Copy)]
enum ClientRole {
    /// Runs the steps of its workload.
    Workload,
    /// Only reads registers.
    RegisterReader,
    /// Runs the bank under READ COMMITTED, sharing accounts and history with the SERIALIZABLE
    /// clients.
    ReadCommitted,
}

/// How long a client stays at another node before it tries its home node again. If it never
/// returned, all clients would gather at the node that has run longest. That node would be
/// overloaded, and the others would not be tested as gateways.
const AWAY_TIME: Duration = Duration::from_secs(2);

/// Default maximum pause between two steps. It bounds the size of the in-memory histories.
const MAX_THINK_TIME: Duration = Duration::from_millis(30);

const RECONNECT_DELAY: Duration = Duration::from_millis(20);

/// One workload of a run, with its history.
pub struct WorkloadRun {
    pub workload: Workload,
    pub recorder: Arc<Recorder>,
    /// A SQLSTATE that the run provokes. It counts as an unknown outcome.
    pub expected_error: Option<&'static str>,
    /// Maximum pause between two steps of a client.
    pub max_think_time: Duration,
}

impl WorkloadRun {
    /// Creates a run with an empty history.
    pub fn new(workload: Workload, real_time: RealTimeOrder) -> WorkloadRun {
        let recorder = Recorder::new(|| true);
        recorder.invoke(|histories| histories.real_time = real_time);
        WorkloadRun {
            workload,
            recorder: Arc::new(recorder),
            expected_error: None,
            max_think_time: MAX_THINK_TIME,
        }
    }

    /// Formats the numbers of commits, conflicts and unknown outcomes.
    pub fn summary(&self) -> String {
        let recorder = &self.recorder;
        let (commits, conflicts) = (recorder.commits(), recorder.conflicts());
        format!("{commits} commits, {conflicts} conflicts, {} unknown", recorder.unknowns())
    }
}

/// The running client tasks.
pub struct Clients {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Clients {
    /// Starts one client per workload and node. The bank also gets READ COMMITTED clients, the
    /// register workload gets read-only clients, and the references workload gets extra clients so
    /// that they conflict.
    pub fn start(
        runs: &[WorkloadRun],
        nodes: &[SocketAddr],
        rng: &SimRng,
        runtime: &Arc<dyn Runtime>,
        timeline: &Arc<Timeline>,
    ) -> Clients {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        let roles = runs.iter().flat_map(|workload_run| {
            let roles: &[ClientRole] = match workload_run.workload {
                Workload::Bank => &[ClientRole::Workload, ClientRole::ReadCommitted],
                Workload::Register => &[ClientRole::Workload, ClientRole::RegisterReader],
                Workload::References => &[ClientRole::Workload; 4],
                _ => &[ClientRole::Workload],
            };
            roles.iter().map(move |role| (workload_run, *role))
        });
        for (workload_run, role) in roles {
            for first in 0..nodes.len() {
                let context = ClientContext {
                    recorder: Arc::clone(&workload_run.recorder),
                    rng: Arc::new(SimRng::new(rng.draw())),
                    runtime: Arc::clone(runtime),
                    stop: Arc::clone(&stop),
                    by_index: true,
                };
                let mut nodes = nodes.to_vec();
                nodes.rotate_left(first);
                tasks.spawn(run_client(
                    workload_run.workload,
                    workload_run.expected_error,
                    workload_run.max_think_time,
                    role,
                    nodes,
                    context,
                    Arc::clone(timeline),
                ));
            }
        }
        Clients { stop, tasks }
    }

    /// Stops the clients, and waits until each has received its last response or timed out.
    pub async fn stop(self) {
        self.stop.store(true, Ordering::SeqCst);
        self.tasks.join_all().await;
    }
}

async fn run_client(
    workload: Workload,
    expected_error: Option<&'static str>,
    max_think_time: Duration,
    role: ClientRole,
    nodes: Vec<SocketAddr>,
    context: ClientContext,
    timeline: Arc<Timeline>,
) {
    let mut next = nodes.iter().cycle();
    let mut connection = None;
    let mut return_at = None;
    while !context.is_stopped() {
        if return_at.take_if(|at| *at <= Instant::now()).is_some() {
            (next, connection) = (nodes.iter().cycle(), None);
        }
        let client = match connection.take_if(|client: &mut SocketClient| client.is_open()) {
            Some(client) => connection.insert(client),
            None => {
                let node = *next.next().expect("a cluster has nodes");
                let opened = SocketClient::open(node).await;
                return_at = (node != nodes[0]).then(|| Instant::now() + AWAY_TIME);
                let Ok(client) = opened else {
                    sleep(RECONNECT_DELAY).await;
                    continue;
                };
                connection.insert(client)
            }
        };
        let step = match role {
            ClientRole::Workload => cairn_kv::outlined(workload::step(workload, client, &context)).await,
            ClientRole::ReadCommitted => {
                cairn_kv::outlined(workload::step(Workload::Committed, client, &context)).await
            }
            ClientRole::RegisterReader => register::read_step(client, &context).await,
        };
        let step = step.map_err(|error| match error {
            OpError::Unexpected(message)
                if expected_error.is_some_and(|state| message.starts_with(state)) =>
            {
                OpError::Unknown(message)
            }
            error => error,
        });
        if let Err(failure) = workload::handle_step_result(step, client, &context.recorder).await {
            timeline.note(&format!("{workload:?}: {failure}"));
            context.recorder.report_violation(failure.to_string());
        }
        context.pause(max_think_time).await;
    }
}
