//! The programs of `examples/` against real brokers. `cargo test` builds them together with the tests of the workspace.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use qute_client::Client;
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Qute;
use qute_e2e::process::Process;
use qute_e2e::wait;
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::bins;

const LOAD_LIMIT: Duration = Duration::from_secs(240);

/// A program of `examples/`.
pub(crate) fn example(name: &str) -> Result<PathBuf> {
    let tests = std::env::current_exe()?;
    let built = tests.parent().and_then(|deps| deps.parent());
    let example = built.context("no target directory")?.join("examples");
    let example = example.join(name);
    ensure!(
        example.exists(),
        "{} is missing: `cargo test --workspace` builds it",
        example.display()
    );
    Ok(example)
}

/// Starts a program whose output the test reads meanwhile.
pub(crate) fn start(cluster: &Cluster, name: &str) -> Result<Process> {
    let bootstrap = format!("QUTE_BOOTSTRAP={}", cluster.bootstrap());
    let program = example(name)?.display().to_string();
    let words = [
        "env",
        &bootstrap,
        "NO_COLOR=1",
        "LISTEN=127.0.0.1:0",
        &program,
    ];
    let log = cluster.dir().join(format!("{name}.out"));
    Process::start(&words.map(str::to_owned), &log)
}

/// How often the worker has charged each order.
fn charged(worker: &Process) -> Result<BTreeMap<usize, usize>> {
    let mut charged = BTreeMap::new();
    let output = worker.output()?;
    // The last line can be incomplete.
    let complete = output.rsplit_once('\n').map_or("", |(lines, _)| lines);
    for order in complete
        .lines()
        .filter_map(|it| it.strip_prefix("charged "))
    {
        *charged.entry(order.parse()?).or_default() += 1;
    }
    Ok(charged)
}

/// Every order is stored once, whatever happens to leaders. The worker charges one twice only if its partition was claimed
/// anew meanwhile.
#[test]
fn loader_and_worker_go_on_while_leaders_are_killed() -> Result<()> {
    let total = qute_e2e::sized(6_000, 60_000);
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic("orders", 6, 3)?;
    cluster.create_topic("orders-failed", 1, 3)?;
    let mut worker = start(&cluster, "worker")?;
    let loader = Qute::new(&example("batch_loader")?).limit(LOAD_LIMIT);
    let mut loader = loader.env("QUTE_BOOTSTRAP", &cluster.bootstrap()).spawn()?;
    let mut input = loader.stdin().context("no standard input")?;
    let orders = (0..total).map(|id| format!("customer-{}\t{{\"id\": \"{id}\"}}\n", id % 997));
    let orders: Vec<String> = orders.collect();
    std::thread::scope(|scope| {
        let feeder = scope.spawn(move || {
            for some in orders.chunks(total / 200) {
                input.write_all(some.concat().as_bytes())?;
                std::thread::sleep(Duration::from_millis(30));
            }
            std::io::Result::Ok(())
        });
        for share in [5, 2] {
            let what = format!("a part of the orders to be charged: 1/{share}");
            wait::until_true(&what, LOAD_LIMIT, || {
                Ok(charged(&worker)?.len() > total / share)
            })?;
            let leader = cluster.busiest_leader("orders")?;
            let place = cluster.place_of(&leader)?;
            cluster.node(place)?.kill()?;
            cluster.wait_led("orders", Some(&leader))?;
            cluster.start_one(place)?;
            cluster.node(place)?.wait_ready()?;
        }
        feeder.join().ok().context("the feeder panicked")??;
        anyhow::Ok(())
    })?;
    let loaded = loader.finish()?.ok()?;
    ensure!(
        loaded.text().contains(&format!("{total} records stored")),
        "{}",
        loaded.text()
    );
    let stored = cluster.qute(["consume", "orders", "-o", "start", "-e", "-f", "%v\\n"]);
    let stored = stored.limit(LOAD_LIMIT).run()?.ok()?;
    let stored = stored.text();
    let mut lines: Vec<&str> = stored.lines().collect();
    lines.sort_unstable();
    ensure!(lines.len() == total, "{} orders are stored", lines.len());
    lines.dedup();
    ensure!(lines.len() == total, "some orders are stored twice");

    wait::until_true("all orders to be charged", LOAD_LIMIT, || {
        Ok(charged(&worker)?.len() == total)
    })?;
    // Without a claim that has begun anew, there is no reason to charge an order twice.
    let has_moved = Runtime::new()?.block_on(async {
        let client = Client::connect(&cluster.bootstrap()).await?;
        let group = client.admin().groups().describe("billing").await?;
        anyhow::Ok(group.claims.iter().any(|claim| claim.claim_epoch > 1))
    })?;
    worker.signal(Signal::TERM)?;
    let end = worker.wait(wait::LONG)?;
    ensure!(end.success(), "the worker: {end}");
    let twice = charged(&worker)?.into_values().filter(|times| *times > 1);
    let twice = twice.count();
    ensure!(has_moved || twice == 0, "{twice} orders are charged twice");
    cluster.stop()
}

/// Each program prints what it is there for, and stops in an orderly way.
#[test]
fn examples_do_what_they_say() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    for topic in ["orders", "prices"] {
        cluster.create_topic(topic, 2, 1)?;
    }
    let compact = ["topic", "alter", "prices", "--set", "cleanup=compact"];
    cluster.qute(compact).run()?.ok()?;
    let produce = cluster.qute(["produce", "orders", "-K", "\t"]);
    produce.run_with(b"ann\ttea\nbob\tcoffee\n")?.ok()?;
    for (name, text) in [
        ("table", "1 prices, and tea costs 2.7\ntea = 2.7"),
        ("web_handler", "listening on"),
        ("producer", "hello 9"),
        ("reader", "name-0 = hello 9"),
    ] {
        let mut program = start(&cluster, name)?;
        wait::until_true(&format!("`{text}` from {name}"), wait::LONG, || {
            let output = program.output()?;
            let is_over = program.ended()?.is_some();
            ensure!(
                output.contains(text) || !is_over,
                "{name} has ended: {output}"
            );
            Ok(output.contains(text))
        })?;
        if ["table", "web_handler"].contains(&name) {
            program.signal(Signal::TERM)?;
        }
        let end = program.wait(wait::LONG)?;
        // The table does not care about signals, so it ends by them.
        ensure!(
            end.success() || name == "table",
            "{name}: {end}: {}",
            program.output()?
        );
    }
    cluster.stop()
}

#[test]
fn each_request_gets_its_reply_and_a_timeout_leaves_no_entry() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    // The second run meets the replies of the first, and answers its last request too late.
    for _ in 0..2 {
        let program = Qute::new(&example("request_reply")?).limit(LOAD_LIMIT);
        let program = program.env("QUTE_BOOTSTRAP", &cluster.bootstrap());
        assert_eq!(
            program.run()?.ok()?.text(),
            "100 requests got their own replies\nwithout a server: no reply in time; 0 entries are left\n"
        );
    }
    cluster.stop()
}

/// Keeps the spans that it gets by OTLP.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes = request
            .into_inner()
            .resource_spans
            .into_iter()
            .flat_map(|it| it.scope_spans);
        let mut spans = self.0.lock().map_err(|_| Status::internal("poisoned"))?;
        spans.extend(scopes.flat_map(|it| it.spans));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[test]
fn otlp_example_exports_send_and_handler_as_one_trace() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic("orders", 1, 1)?;
    let (runtime, collector) = (Runtime::new()?, Collector::default());
    let incoming =
        TcpIncoming::from(runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?);
    let endpoint = format!("http://{}", incoming.local_addr()?);
    runtime.spawn(
        Server::builder().serve_with_incoming(TraceServiceServer::new(collector.clone()), incoming),
    );
    let program = Qute::new(&example("otlp")?).env("QUTE_BOOTSTRAP", &cluster.bootstrap());
    program
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint)
        .run()?
        .ok()?;
    let spans = collector.0.lock().ok().context("poisoned")?.clone();
    let [send, process] = spans.as_slice() else {
        anyhow::bail!("{spans:?}");
    };
    ensure!((&*send.name, &*process.name) == ("send orders", "process orders"));
    ensure!(process.trace_id == send.trace_id && process.parent_span_id == send.span_id);
    ensure!(
        send.attributes
            .iter()
            .any(|it| it.key == "messaging.qute.offset"),
        "it lasts until the acknowledgement"
    );
    cluster.stop()
}
