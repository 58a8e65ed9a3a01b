//! One run against a real cluster: starts the nodes, the clients and the nemesis, then checks the
//! histories and writes the report.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_kv::sim::SimRng;
use cairn_server::env::TokioRuntime;
use tokio::time::{Instant, sleep};

use crate::history::RealTimeOrder;
use crate::workload::{self, SplitPoint, Workload};

use super::clients::{Clients, WorkloadRun};
use super::cluster::{NodeProgram, ProcessCluster, STARTUP_TIMEOUT};
use super::connection::SocketClient;
use super::fault::{FaultKind, FaultRecord};
use super::nemesis::Nemesis;
use super::probe::{Lane, Probe, ResponseTimes};
use super::ranges::Splitter;
use super::timeline::{self, Timeline};

#[derive(Clone, Debug)]
pub struct RealConfig {
    /// Number of nodes.
    pub nodes: usize,
    /// Split tables into shards that different nodes lead.
    pub multi_shard: bool,
    /// Distribute most tables by hash. Requires `multi_shard`.
    pub distributed: bool,
    /// Number of faults, injected one at a time.
    pub faults: usize,
    /// Kinds of faults to choose from.
    pub kinds: Vec<FaultKind>,
    /// If empty, only the probe runs.
    pub workloads: Vec<Workload>,
    pub program: NodeProgram,
    /// Determines the harness's random choices. The run itself is not deterministic.
    pub seed: u64,
    /// Interval between the probe's statements on one node.
    pub probe_period: Duration,
    /// Maximum pause between two steps of a workload's client.
    pub max_think_time: Duration,
    /// Maximum allowed availability gap.
    pub max_gap: Option<Duration>,
    /// Directory for stores, logs, the timeline and its plot.
    pub out: PathBuf,
}

pub struct RealReport {
    /// Each check's name, with its summary or its error.
    pub verdicts: Vec<(String, Result<String, String>)>,
    /// The table of faults and availability gaps.
    pub gaps: String,
}

impl RealReport {
    /// Returns true if all checks passed.
    pub fn is_success(&self) -> bool {
        self.verdicts.iter().all(|(_, verdict)| verdict.is_ok())
    }

    /// Formats the report.
    pub fn text(&self) -> String {
        let line = |(name, verdict): &(String, Result<String, String>)| match verdict {
            Ok(found) => format!("ok      {name}: {found}\n"),
            Err(error) => format!("FAILED  {name}: {error}\n"),
        };
        let verdicts: String = self.verdicts.iter().map(line).collect();
        format!("{}\n{verdicts}", self.gaps)
    }
}

/// Performs a run. An error means that the cluster could not be set up or the output could not be
/// written; failed checks are in the report.
pub async fn run(config: &RealConfig) -> Result<RealReport, String> {
    fs::create_dir_all(&config.out)
        .map_err(|error| format!("cannot create {}: {error}", config.out.display()))?;
    let rng = SimRng::stream(config.seed, "real");
    let runtime: Arc<dyn Runtime> = TokioRuntime::current();
    let timeline = Arc::new(Timeline::start());
    let mut cluster = ProcessCluster::start(config.nodes, &config.out, config.program.clone()).await?;
    timeline.note("all nodes are serving");
    let nodes: Vec<SocketAddr> = cluster.locations().iter().map(|location| location.sql).collect();
    let lanes = lanes(config);
    set_up(config, &lanes, nodes[0]).await?;
    timeline.note("created the tables");

    let real_time =
        if config.multi_shard { RealTimeOrder::SharedKeyOrGateway } else { RealTimeOrder::Global };
    let runs: Vec<WorkloadRun> = config
        .workloads
        .iter()
        .map(|workload| WorkloadRun {
            max_think_time: config.max_think_time,
            ..WorkloadRun::new(*workload, real_time)
        })
        .collect();
    let mut probe = Probe::start(&nodes, lanes, config.probe_period, Arc::clone(&timeline));
    let clients = Clients::start(&runs, &nodes, &rng, &runtime, &timeline);
    let splitter = (!runs.is_empty()).then(|| {
        Splitter::start(
            &config.workloads,
            config.multi_shard,
            &nodes,
            SimRng::new(rng.draw()),
            Arc::clone(&timeline),
        )
    });
    let mut nemesis = Nemesis {
        cluster: &mut cluster,
        probe: &probe,
        timeline: Arc::clone(&timeline),
        rng: SimRng::new(rng.draw()),
        kinds: config.kinds.clone(),
        only_leaseholder: config.workloads.is_empty(),
    };
    let (incidents, recovered) = nemesis.run(config.faults).await;
    if let Err(cause) = &recovered {
        timeline.note(&format!("the cluster has not recovered: {cause}"));
    }
    let responses = probe.stop().await;
    clients.stop().await;
    timeline.note("stopped the clients");

    let mut verdicts = vec![("recovery".into(), recovered.map(|()| format!("{} faults", incidents.len())))];
    if let Some(splitter) = splitter {
        verdicts.push(("ranges".into(), splitter.stop().await));
    }
    match connect(&nodes).await {
        Ok(mut connection) => {
            let summary = probe.check(&mut connection).await;
            verdicts.push(("probe".into(), summary.map(|summary| format!("{summary:?}"))));
            for workload_run in &runs {
                let checked =
                    workload::check_one(workload_run.workload, &mut connection, &workload_run.recorder).await;
                verdicts
                    .push((format!("{:?}", workload_run.workload), checked.map(|()| workload_run.summary())));
            }
        }
        Err(cause) => verdicts.push(("final reads".into(), Err(cause))),
    }
    if let Some(max_gap) = config.max_gap {
        verdicts.push(("gaps".into(), check_gaps(&incidents, &responses, max_gap)));
    }
    timeline.note("checked");
    let report = RealReport { verdicts, gaps: timeline::format_gaps(&incidents, &responses) };
    let plot_path = config.out.join("timeline.svg");
    timeline::draw(&plot_path, &responses, &incidents, timeline.now())
        .map_err(|error| format!("cannot draw {}: {error}", plot_path.display()))?;
    for (name, text) in [("timeline.txt", timeline.text()), ("verdict.txt", report.text())] {
        let path = config.out.join(name);
        fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    }
    if report.is_success() {
        let stores: Vec<PathBuf> = cluster.locations().into_iter().map(|location| location.store).collect();
        drop(cluster);
        for store in stores {
            fs::remove_dir_all(&store)
                .map_err(|error| format!("cannot remove {}: {error}", store.display()))?;
        }
    }
    Ok(report)
}

/// Returns one probe lane for each shard that the run will create, plus the hot row lane.
fn lanes(config: &RealConfig) -> Vec<Lane> {
    let mut lanes = vec![Lane::Writes(0), Lane::Contends];
    if config.multi_shard {
        let reads =
            |(SplitPoint::Rows(table, _) | SplitPoint::Index(table, _)): SplitPoint| Lane::Reads(table);
        lanes.extend((1..config.nodes).map(Lane::Writes));
        lanes.extend(workload::split_points(&config.workloads, false).0.into_iter().map(reads));
    }
    lanes
}

async fn set_up(config: &RealConfig, lanes: &[Lane], node: SocketAddr) -> Result<(), String> {
    let mut connection = connect(&[node]).await?;
    for lane in lanes {
        lane.set_up(&mut connection).await.map_err(|failure| format!("the probe's tables: {failure}"))?;
    }
    if config.workloads.is_empty() {
        return Ok(());
    }
    let created = workload::set_up(&mut connection, &config.workloads, true).await;
    created.map_err(|failure| format!("the workloads' tables: {failure}"))?;
    if config.distributed {
        let distributed = connection.run(crate::sql_text::DISTRIBUTE_TABLES).await;
        distributed.map_err(|failure| format!("distributing the tables: {failure}"))?;
    }
    Ok(())
}

/// Connects to any node that accepts a connection.
pub(super) async fn connect(nodes: &[SocketAddr]) -> Result<SocketClient, String> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let mut next = nodes.iter().cycle();
    loop {
        match SocketClient::open(*next.next().expect("a cluster has nodes")).await {
            Ok(connection) => return Ok(connection),
            Err(error) if Instant::now() > deadline => {
                return Err(format!("no node accepts connections: {error}"));
            }
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

fn check_gaps(
    incidents: &[FaultRecord],
    responses: &[ResponseTimes],
    max_gap: Duration,
) -> Result<String, String> {
    let gaps =
        incidents.iter().filter_map(|incident| Some((incident.availability_gap(responses)?, incident)));
    match gaps.max_by_key(|(gap, _)| *gap) {
        Some((gap, incident)) if gap > max_gap => Err(format!(
            "{} ms at {:.1} s ({}), more than {} ms",
            gap.as_millis(),
            incident.began.as_secs_f64(),
            incident.kind,
            max_gap.as_millis()
        )),
        Some((gap, _)) => Ok(format!("the longest is {} ms", gap.as_millis())),
        None => Ok("no faults".into()),
    }
}
