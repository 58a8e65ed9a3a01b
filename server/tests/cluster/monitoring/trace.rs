//! Export of traces to an OTLP collector.

use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::*;

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes =
            request.into_inner().resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
        self.0.lock().extend(scopes.flat_map(|scope| scope.spans));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_leads_from_the_application_to_raft_on_another_node() {
    let (root, collector) = (tempfile::tempdir().unwrap(), Collector::default());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint: &str = format!("--otlp-endpoint=http://{}", listener.local_addr().unwrap()).leak();
    let server = tonic::transport::Server::builder().add_service(TraceServiceServer::new(collector.clone()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let (mut first, _) =
        start(&root.path().join("n1"), &[], &[endpoint, "--bootstrap-setting=cairn.trace_sample_rate=0"]);
    let (mut second, _) = start(&root.path().join("n2"), &[first.rpc_port], &[endpoint]);

    let client = second.connect().await;
    execute(&client, &["CREATE TABLE t (a text PRIMARY KEY)", "SET cairn.trace_sample_rate = 1"]).await;
    let comment = |flags| format!("/*traceparent='00-{}-{}-{flags}'*/", "ab".repeat(16), "cd".repeat(8));
    client.execute(&format!("INSERT INTO t VALUES ('private') {}", comment("01")), &[]).await.unwrap();
    execute(&client, &[&format!("SELECT 1 {}", comment("00"))]).await;
    assert_eq!(query(&client, "SELECT 1 / 0").await, "22012");
    second.stop();
    first.stop();

    let spans = collector.0.lock();
    let proposal = spans.iter().find(|span| span.name == "raft.propose" && span.trace_id == [0xab; 16]);
    let ancestors: Vec<&Span> = std::iter::successors(proposal, |child| {
        spans.iter().find(|span| span.span_id == child.parent_span_id)
    })
    .collect();
    let names: Vec<&str> = ancestors.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["raft.propose", "rpc.serve", "rpc.call", "sql.statement"]);
    assert_eq!(ancestors[3].parent_span_id, [0xcd; 8]);
    assert!(format!("{:?}", ancestors[3]).contains("INSERT INTO t VALUES (***)"));
    assert_eq!(spans.iter().filter(|span| span.name == "sql.statement").count(), 2);
    let roots: Vec<&Span> = spans.iter().filter(|span| span.parent_span_id.is_empty()).collect();
    assert!(roots.len() == 1 && format!("{roots:?}").contains("22012"), "{roots:?}");
}
