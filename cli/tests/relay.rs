//! `qute relay` against the PostgreSQL that `tests/postgres/run` starts.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test code")]

use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;
use qute_testkit::Cluster;
use sqlx::{AssertSqlSafe, PgPool};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

const LIMIT: Duration = Duration::from_secs(120);

fn qute(cluster: &Cluster, words: &[&str]) -> Command {
    let mut command = Command::new("env");
    command
        .args(["--default-signal", env!("CARGO_BIN_EXE_qute")])
        .args(words)
        .env("QUTE_BOOTSTRAP", cluster.bootstrap())
        .env("QUTE_CONTEXTS", "/nowhere/contexts.toml")
        .env_remove("QUTE_LOG")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// The exit code, and all that it has printed.
async fn run(command: &mut Command) -> Result<(i32, String)> {
    let output = timeout(LIMIT, command.output()).await??;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.code().unwrap(), text))
}

async fn until_printed(cluster: &Cluster, words: &[&str], text: &str) -> Result<String> {
    let waiting = async {
        loop {
            let (_, printed) = run(&mut qute(cluster, words)).await?;
            // Findings are wrapped.
            let printed = Vec::from_iter(printed.split_whitespace()).join(" ");
            if printed.contains(text) {
                return Ok(printed);
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    let printed = timeout(LIMIT, waiting).await;
    printed.unwrap_or_else(|_| panic!("{words:?} has not printed {text:?}"))
}

fn server() -> String {
    std::env::var("TEST_QUTE_POSTGRES").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_sends_rows_and_doctor_misses_it_until_it_is_forgotten() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_topic("orders", 1).await?;
    let name = format!("relay_{}", std::process::id());
    let create = sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}")));
    create.execute(&PgPool::connect(&server()).await?).await?;
    let url = format!("{}/{name}", server());
    let (code, printed) = run(&mut qute(&cluster, &["relay", &url])).await?;
    assert!(code == 1 && printed.contains("finds no table"), "{printed}");

    let (_, schema) = run(&mut qute(&cluster, &["relay", "--print-schema"])).await?;
    let rows =
        "INSERT INTO qute_outbox (topic, value) VALUES ('ordres!', 'lost'), ('orders', 'tea')";
    let fill = sqlx::raw_sql(AssertSqlSafe(schema + rows));
    fill.execute(&PgPool::connect(&url).await?).await?;
    let relay = qute(&cluster, &["relay"])
        .env("DATABASE_URL", &url)
        .spawn()?;
    until_printed(&cluster, &["consume", "orders", "-o", "start", "-e"], "tea").await?;
    let findings = until_printed(&cluster, &["doctor"], "1 row is set aside").await?;
    assert!(
        findings.contains("ordres") && findings.contains("refused-rows"),
        "{findings}"
    );

    run(Command::new("kill").arg(relay.id().unwrap().to_string())).await?;
    let ended = timeout(LIMIT, relay.wait_with_output()).await??;
    assert!(ended.status.success(), "{ended:?}");
    let findings = until_printed(&cluster, &["doctor"], "no relay sends the rows").await?;
    let mut words = findings.split([' ', '\'']);
    let task = words
        .find(|it| it.starts_with(&format!("relay/{name}-")))
        .unwrap();
    let forget = ["task", "forget", task.trim_end_matches(':'), "--yes"];
    let (code, printed) = run(&mut qute(&cluster, &forget)).await?;
    assert_eq!(code, 0, "{printed}");
    let (code, findings) = run(&mut qute(&cluster, &["doctor"])).await?;
    assert!(code == 0 && !findings.contains(&name), "{findings}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_their_cause_and_never_the_password() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let address = server().rsplit('@').next().unwrap().to_owned();
    let closed = qute_testkit::ports::Port::take()?;
    for (url, expected, cause) in [
        (
            format!("postgres://guarded:s3cret@{address}/postgres"),
            1,
            "\"guarded\"",
        ),
        (
            format!("postgres://postgres:s3cret@{address}/none?sslpassword=s3cret"),
            1,
            "unknown parameter",
        ),
        (
            format!("postgres://postgres:s3cret@{address}/postgres?sslmode=require"),
            1,
            "TLS",
        ),
        (
            format!("postgres://shop:s3cret@{}/shop", closed.address()),
            1,
            "cannot connect",
        ),
        (
            format!("postgres://{address}/s3cret@{address}/shop"),
            2,
            "not valid",
        ),
        (
            format!("postgres://shop:s3cret/x@{address}/shop"),
            2,
            "not valid",
        ),
        (
            format!("postgres://{address}#s3cret@{address}/shop"),
            2,
            "not valid",
        ),
        ("host=127.0.0.1 password=s3cret".to_owned(), 2, "not valid"),
    ] {
        let (code, printed) = run(&mut qute(&cluster, &["relay", "-vvv", &url])).await?;
        assert_eq!(code, expected, "{url}: {printed}");
        assert!(
            printed.contains(cause) && !printed.contains("s3cret"),
            "{url}: {printed}"
        );
    }
    let mut help = qute(&cluster, &["relay", "--help"]);
    let (_, help) = run(help.env("DATABASE_URL", "postgres://shop:s3cret@127.0.0.1/shop")).await?;
    assert!(help.contains("DATABASE_URL") && !help.contains("s3cret"));
    assert_eq!(run(&mut qute(&cluster, &["relay"])).await?.0, 2);
    Ok(())
}
