//! An in-process RPC connection from a gateway to the leaseholder, with fault injection. Requests
//! are encoded and decoded as usual. They can be delayed, lost or duplicated, and their responses
//! lost, either at random or as scripted by the test.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{BoxFuture, Runtime};
use cairn_txn::Db;
use cairn_txn::rpc::{CallError, NodeId, RpcClient};

use super::{Executor, TestRuntime};

/// The fault to inject into one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcFault {
    /// No fault: the request is executed and the response delivered.
    Delivered,
    /// The request cannot be sent, and the caller knows that.
    NotSent,
    /// The request is lost.
    RequestLost,
    /// The request is executed, but the response is lost.
    ResponseLost,
    /// The call succeeds, and the request is executed again later.
    Duplicated,
    /// The call fails, but the request is executed later.
    Late,
    /// The request stays in flight until [`FakeRpc::deliver`], and the call never completes.
    Held,
    /// The response is lost. The request is resent and then succeeds.
    ResponseLostThenResent,
    /// The request is lost. It is resent and then succeeds.
    RequestLostThenResent,
    /// The request is rejected before it is processed, as it would be for an excessive clock
    /// offset.
    Rejected,
}

/// Delay before a request without a response is resent.
pub const RESEND_DELAY: Duration = Duration::from_millis(20);

pub struct FakeRpc {
    executor: Arc<Executor>,
    servers: Mutex<BTreeMap<NodeId, Arc<Db>>>,
    /// Percentage of calls that get a random fault.
    fault_percent: AtomicU64,
    /// Faults for the next calls, in order.
    queued_faults: Mutex<VecDeque<RpcFault>>,
    /// If set, the fault for all calls once the queue is empty.
    default_fault: Mutex<Option<RpcFault>>,
    /// Requests that are held in flight.
    held: Mutex<Vec<(NodeId, Bytes)>>,
    /// The number of requests executed.
    served: Arc<AtomicU64>,
}

impl FakeRpc {
    pub fn new(executor: Arc<Executor>) -> Arc<FakeRpc> {
        Arc::new(FakeRpc {
            executor,
            servers: Mutex::default(),
            fault_percent: AtomicU64::new(0),
            queued_faults: Mutex::default(),
            default_fault: Mutex::default(),
            held: Mutex::default(),
            served: Arc::default(),
        })
    }

    /// Routes calls for `node` to `db`.
    pub fn register(&self, node: NodeId, db: Arc<Db>) {
        self.servers.lock().unwrap().insert(node, db);
    }

    /// Returns the database of the node that holds the lease.
    pub fn leaseholder(&self) -> Arc<Db> {
        Arc::clone(&self.servers.lock().unwrap()[&1])
    }

    pub fn set_fault_percent(&self, percent: u64) {
        self.fault_percent.store(percent, Ordering::SeqCst);
    }

    pub fn queue_faults(&self, faults: &[RpcFault]) {
        self.queued_faults.lock().unwrap().extend(faults);
    }

    pub fn set_default_fault(&self, fault: Option<RpcFault>) {
        *self.default_fault.lock().unwrap() = fault;
    }

    /// Delivers all held requests.
    pub fn deliver(&self) {
        for (node, request) in std::mem::take(&mut *self.held.lock().unwrap()) {
            drop(self.execute(node, request, Duration::ZERO));
        }
    }

    pub fn served(&self) -> u64 {
        self.served.load(Ordering::SeqCst)
    }

    fn next_fault(&self) -> RpcFault {
        if let Some(fault) = self.queued_faults.lock().unwrap().pop_front() {
            return fault;
        }
        if let Some(fault) = *self.default_fault.lock().unwrap() {
            return fault;
        }
        if self.executor.rng.below(100) >= self.fault_percent.load(Ordering::SeqCst) {
            return RpcFault::Delivered;
        }
        let random_faults = [
            RpcFault::NotSent,
            RpcFault::RequestLost,
            RpcFault::ResponseLost,
            RpcFault::Duplicated,
            RpcFault::Late,
        ];
        random_faults[self.executor.rng.below(5) as usize]
    }

    /// Executes a request in a separate task, after the delay `after`.
    fn execute(
        &self,
        node: NodeId,
        request: Bytes,
        after: Duration,
    ) -> tokio::sync::oneshot::Receiver<Bytes> {
        let (sender, response) = tokio::sync::oneshot::channel();
        let (db, served) = (Arc::clone(&self.servers.lock().unwrap()[&node]), Arc::clone(&self.served));
        let runtime = TestRuntime(Arc::clone(&self.executor));
        let task = async move {
            if !after.is_zero() {
                runtime.sleep(after).await;
            }
            let response = db.serve(request).await;
            served.fetch_add(1, Ordering::SeqCst);
            let _ = sender.send(response);
        };
        TestRuntime(Arc::clone(&self.executor)).spawn("request", Box::pin(task));
        response
    }

    async fn delay(&self) {
        for _ in 0..self.executor.rng.below(4) {
            TestRuntime(Arc::clone(&self.executor)).yield_now().await;
        }
    }

    fn random_delay(&self) -> Duration {
        Duration::from_micros(self.executor.rng.below(3_000))
    }
}

impl RpcClient for FakeRpc {
    fn call(&self, node: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async move {
            self.delay().await;
            let unknown = || CallError::Unknown("injected fault".into());
            let fault = self.next_fault();
            let request = if fault == RpcFault::Rejected { Bytes::from_static(b"\xff") } else { request };
            match fault {
                RpcFault::NotSent => return Err(CallError::NotSent("injected fault".into())),
                RpcFault::RequestLost => {
                    TestRuntime(Arc::clone(&self.executor)).sleep(self.random_delay()).await;
                    return Err(unknown());
                }
                RpcFault::ResponseLost => {
                    let _ = self.execute(node, request, Duration::ZERO).await;
                    return Err(unknown());
                }
                RpcFault::Late => {
                    drop(self.execute(node, request, self.random_delay()));
                    return Err(unknown());
                }
                RpcFault::Held => {
                    self.held.lock().unwrap().push((node, request));
                    return std::future::pending().await;
                }
                RpcFault::ResponseLostThenResent | RpcFault::RequestLostThenResent => {
                    if fault == RpcFault::ResponseLostThenResent {
                        let _ = self.execute(node, request.clone(), Duration::ZERO).await;
                    }
                    TestRuntime(Arc::clone(&self.executor)).sleep(RESEND_DELAY).await;
                }
                RpcFault::Duplicated => drop(self.execute(node, request.clone(), self.random_delay())),
                RpcFault::Delivered | RpcFault::Rejected => {}
            }
            let response = self.execute(node, request, Duration::ZERO).await.map_err(|_| unknown())?;
            self.delay().await;
            Ok(response)
        })
    }
}
