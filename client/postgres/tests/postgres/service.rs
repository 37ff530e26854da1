//! The program `examples/service.rs`, which `tests/postgres/run` builds.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use qute_client::{Position, Topic};
use qute_testkit::Cluster;
use qute_testkit::ports::Port;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{Db, until};
use crate::process::Process;

fn program() -> Result<PathBuf> {
    let this = std::env::current_exe()?;
    let path = this
        .ancestors()
        .nth(2)
        .context("no target directory")?
        .join("examples/service");
    ensure!(
        path.exists(),
        "run `cargo build --workspace --example service` first"
    );
    Ok(path)
}

/// Returns the whole response.
async fn request(address: &str, target: &str, body: &str) -> Result<String> {
    let mut connection = TcpStream::connect(address).await?;
    let headers = format!(
        "host: shop\r\nconnection: close\r\ncontent-type: application/json\r\ncontent-length: {}",
        body.len()
    );
    connection
        .write_all(format!("{target} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())
        .await?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await?;
    Ok(response)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_counts_each_order_once_through_stops_and_a_kill() -> Result<()> {
    let (db, mut cluster, port) = (Db::new().await?, Cluster::start(1).await?, Port::take()?);
    for topic in ["orders", "jobs", "mails", "failed"] {
        cluster.create_topic(topic, 2).await?;
    }
    let (address, mut command) = (port.address(), Command::new(program()?));
    command
        .env("QUTE_BOOTSTRAP", cluster.bootstrap())
        .env("DATABASE_URL", &db.url)
        .env("LISTEN", &address);
    // The first round begins without Qute.
    cluster.kill(0).await?;
    let mut service = Process::start(command)?;
    for round in 0..3 {
        until("the service listens", async || {
            service.check()?;
            Ok(request(&address, "GET /totals/ann", "").await.is_ok())
        })
        .await?;
        for cents in 1..=10 {
            for customer in ["ann", "bob"] {
                let order = format!(r#"{{"customer": "{customer}", "cents": {cents}}}"#);
                let response = request(&address, "POST /orders", &order).await?;
                ensure!(response.starts_with("HTTP/1.1 201"), "{response}");
            }
        }
        match round {
            0 => {
                cluster.restart(0).await?;
                until("the first orders are counted", async || {
                    let response = request(&address, "GET /totals/ann", "").await?;
                    Ok(response.ends_with("\r\n55"))
                })
                .await?;
                service.terminate().await?;
            }
            1 => service.kill(),
            _ => break,
        }
        service.restart()?;
    }
    until("ann's total is complete", async || {
        Ok(request(&address, "GET /totals/ann", "")
            .await?
            .ends_with("\r\n165"))
    })
    .await?;

    // A mail can be repeated, but there is one for each sum.
    let client = cluster.client().await?;
    let mut mails = client
        .reader(Topic::text("mails"))
        .start(Position::Start)
        .open()
        .await?;
    let mut thanks = std::collections::BTreeSet::new();
    while thanks.len() < 60 {
        let mail = tokio::time::timeout(crate::harness::PATIENCE, mails.next())
            .await?
            .context("no mail")??;
        thanks.extend(Some(mail.into_value()).filter(|text| text.starts_with("Thank you")));
    }
    service.terminate().await?;
    assert_eq!(
        db.number("SELECT count(*) FROM totals WHERE cents = 165")
            .await?,
        2
    );
    cluster.stop().await;
    Ok(())
}
