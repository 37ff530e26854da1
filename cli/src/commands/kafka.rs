//! `qute kafka`: runs a gateway for Kafka's clients, with its HTTP port.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use qute_client::ErrorKind;
use qute_kafka::{Address, Certificate, Config, Gateway, Monitor, StartError};
use rustix::process::{Resource, getrlimit};
use tokio_util::sync::CancellationToken;

use super::exporter::server;
use crate::args::{DevKafka, Global, Kafka, Output};
use crate::connection::{config_for, failure, nobody_answers};
use crate::exit::{CommandError, Exit};
use crate::interrupt::{Interrupt, Listen};
use crate::output::{print_text, say};
use crate::target::Target;

const READINESS_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until a signal comes. An outage of the cluster ends only the start.
pub(crate) async fn run(
    args: Kafka,
    global: &Global,
    listen: impl Listen,
) -> Result<Exit, CommandError> {
    let (target, interrupt) = (Target::resolve(global)?, listen()?);
    let mut config = Config::new(config_for(&target, global)?);
    (config.id, config.listen, config.insecure) = (args.id, args.listen, args.insecure);
    config.gateways = args.gateways.unwrap_or_default();
    let files = args.listen_certificate.zip(args.listen_key);
    config.certificate = files.map(|(chain, key)| Certificate { chain, key });
    config.auto_create_topics = !args.no_auto_create;
    config.default_partitions = args.partitions;
    config.fetch_compression = args.fetch_compression;
    config.initial_rebalance_delay = args.initial_rebalance_delay;
    config.limits.memory_bytes = args.memory;
    config.limits.connections_max = args.connections_max;
    config.limits.tokens_max = args.tokens_max;
    raise_file_limit(args.connections_max);
    // First, so that a taken port leaves no dead member in the gateways' group.
    let http = match &args.http {
        Some(address) => {
            let listener = server::listen(address).await;
            Some(listener.map_err(|it| it.hint("--http chooses another address"))?)
        }
        None => None,
    };
    let gateway = tokio::select! {
        gateway = bind(config, &target, "--listen") => gateway?,
        () = interrupt.wait() => return Ok(Exit::Done),
    };
    if let Some(listener) = http {
        let monitor = gateway.monitor();
        tokio::spawn(server::serve_pages(listener, move |path| {
            page(&monitor, path)
        }));
    }
    let address = gateway.address().to_string();
    serve(gateway, address, global.output, &interrupt).await
}

/// The gateway of `qute dev --kafka`, and the address that it advertises. For port 0, that is the bound address.
pub(super) async fn bind_for_dev(
    args: &DevKafka,
    listen: SocketAddr,
    advertised: Address,
    target: &Target,
    global: &Global,
) -> Result<(Gateway, String), CommandError> {
    let mut config = Config::new(config_for(target, global)?);
    config.listen = listen;
    // `qute dev` has refused to leave loopback without --insecure.
    config.insecure = !listen.ip().is_loopback();
    config.default_partitions = args.kafka_partitions;
    let advertised = (listen.port() != 0).then_some(advertised);
    if let Some(address) = &advertised {
        config.gateways.insert(config.id, address.clone());
    }
    let gateway = bind(config, target, "--kafka-port").await?;
    let address = advertised.unwrap_or_else(|| gateway.address().into());
    Ok((gateway, address.to_string()))
}

async fn bind(config: Config, target: &Target, port_flag: &str) -> Result<Gateway, CommandError> {
    Err(match Box::pin(Gateway::bind(config)).await {
        Ok(gateway) => return Ok(gateway),
        Err(StartError::Config(text)) => CommandError::usage(text),
        Err(StartError::Cluster(error)) if error.kind() == ErrorKind::Denied => failure(&error)
            .hint("a gateway needs its own token or certificate, and several need `read` for group:kafka-gateways"),
        Err(StartError::Cluster(error)) => nobody_answers(&error, target).await,
        Err(error) => CommandError::error(error.to_string()).hint(format!("{port_flag} chooses another one")),
    })
}

/// Serves until a signal has come and the gateway has stopped. It prints `address` once the gateway is ready.
pub(super) async fn serve(
    gateway: Gateway,
    address: String,
    output: Output,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    let monitor = gateway.monitor();
    let announcing = async {
        while monitor.ready().is_err() {
            tokio::time::sleep(READINESS_INTERVAL).await;
        }
        print_text(&match output {
            Output::Json | Output::Jsonl => {
                format!("{}\n", serde_json::json!({ "kafka": address }))
            }
            Output::Table | Output::Raw => format!("kafka {address}\n"),
        })?;
        std::future::pending::<Result<Infallible, CommandError>>().await
    };
    let stop = CancellationToken::new();
    let ending = async {
        let _stop = stop.clone().drop_guard();
        tokio::select! {
            biased;
            () = interrupt.wait() => Ok(Exit::Done),
            failed = announcing => failed.map(|never| match never {}),
        }
    };
    tokio::join!(biased; ending, Box::pin(gateway.run(stop.clone()))).0
}

fn page(monitor: &Monitor, path: &str) -> (StatusCode, Bytes) {
    match path {
        "/metrics" => (StatusCode::OK, monitor.metrics().into()),
        "/healthz" => (StatusCode::OK, "ok\n".into()),
        "/readyz" => readiness(monitor.ready(), monitor.degraded()),
        _ => (
            StatusCode::NOT_FOUND,
            "served here: /metrics /readyz /healthz\n".into(),
        ),
    }
}

/// A degraded gateway passes the probe, because it still serves the partitions that work.
fn readiness(ready: Result<(), String>, degraded: Option<&str>) -> (StatusCode, Bytes) {
    let (status, text) = match (ready, degraded) {
        (Ok(()), None) => (StatusCode::OK, "ready".to_owned()),
        (Ok(()), Some(cause)) => (StatusCode::OK, format!("degraded: {cause}")),
        (Err(reason), _) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    };
    (status, format!("{text}\n").into())
}

/// The usual soft limit is 1,024 files.
fn raise_file_limit(connections: usize) {
    // If this fails, the warning names the limit that stays.
    let _ = rlimit::increase_nofile_limit(u64::MAX);
    if let Some(files) = getrlimit(Resource::Nofile)
        .current
        .filter(|it| *it <= connections as u64)
    {
        say(format_args!(
            "warning: {files} open files are too few for --connections-max {connections}; raise `ulimit -n`"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn degraded_gateway_passes_the_probe_without_saying_ready() {
        for (ready, degraded, status, text) in [
            (Ok(()), None, 200, "ready\n"),
            (Ok(()), Some("why"), 200, "degraded: why\n"),
            (Err("silent".to_owned()), Some("why"), 503, "silent\n"),
        ] {
            let answer = readiness(ready, degraded);
            assert_eq!((answer.0.as_u16(), answer.1), (status, Bytes::from(text)));
        }
    }
}
