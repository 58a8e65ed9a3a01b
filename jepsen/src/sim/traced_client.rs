//! A client wrapper that records every statement and its result in the simulation's trace.

use cairn_kv::sim::Trace;

use crate::client::{Client, Op, OpError, OpResult};

pub struct TracedClient<C> {
    inner: C,
    trace: Trace,
    id: u32,
}

impl<C> TracedClient<C> {
    /// Wraps `inner`. `id` identifies the client in the trace.
    pub fn new(inner: C, trace: Trace, id: u32) -> TracedClient<C> {
        TracedClient { inner, trace, id }
    }

    pub fn inner(&self) -> &C {
        &self.inner
    }

    fn trace_result<T: std::fmt::Debug>(&self, describe: impl Fn() -> String, result: &Result<T, OpError>) {
        self.trace.note("client", || match result {
            Ok(value) => format!("{} {} → {value:?}", self.id, describe()),
            Err(failure) => format!("{} {} → {failure}", self.id, describe()),
        });
    }
}

impl<C: Client> Client for TracedClient<C> {
    fn gateway(&self) -> u64 {
        self.inner.gateway()
    }

    async fn create_tables(&mut self) -> Result<(), OpError> {
        self.inner.create_tables().await
    }

    async fn begin(&mut self) -> Result<(), OpError> {
        let result = self.inner.begin().await;
        self.trace_result(|| "begin".into(), &result);
        result
    }

    async fn begin_read_committed(&mut self) -> Result<(), OpError> {
        let result = self.inner.begin_read_committed().await;
        self.trace_result(|| "begin, read committed".into(), &result);
        result
    }

    async fn begin_as_of(&mut self, time: &str) -> Result<(), OpError> {
        let result = self.inner.begin_as_of(time).await;
        self.trace_result(|| format!("begin as of {time}"), &result);
        result
    }

    async fn current_time(&mut self) -> Result<String, OpError> {
        self.inner.current_time().await
    }

    async fn execute(&mut self, op: &Op) -> Result<OpResult, OpError> {
        self.trace.note("client", || format!("{} {op:?} …", self.id));
        let result = self.inner.execute(op).await;
        self.trace_result(|| format!("{op:?}"), &result);
        result
    }

    async fn commit(&mut self) -> Result<(), OpError> {
        self.trace.note("client", || format!("{} commit …", self.id));
        let result = self.inner.commit().await;
        self.trace_result(|| "commit".into(), &result);
        result
    }

    async fn rollback(&mut self) {
        self.inner.rollback().await;
        self.trace.note("client", || format!("{} rolled back", self.id));
    }
}
