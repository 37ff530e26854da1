//! Databases for tests: an empty one in the shared server, or a server of its own for a test that kills it.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use qute_postgres::Connector;
use sqlx::postgres::{PgConnection, PgPool};
use sqlx::{AssertSqlSafe, Connection as _};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// No wait of a test is longer.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Waits until the condition holds.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !condition().await? {
        if Instant::now() > deadline {
            bail!("waited in vain until {what}");
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// An empty database, with the rights of a superuser.
pub struct Db {
    pub url: String,
    pub pool: PgPool,
}

impl Db {
    /// In the server that all tests share.
    pub async fn new() -> Result<Self> {
        let server = std::env::var("TEST_QUTE_POSTGRES");
        Self::create(&server.context("run these tests with tests/postgres/run")?).await
    }

    async fn create(server: &str) -> Result<Self> {
        let name = format!("test_{:x}", qute_env::random::random::<u64>());
        let mut admin = PgConnection::connect(&format!("{server}/postgres")).await?;
        let create = AssertSqlSafe(format!("CREATE DATABASE {name}"));
        sqlx::raw_sql(create).execute(&mut admin).await?;
        let url = format!("{server}/{name}");
        let pool = PgPool::connect(&url).await?;
        Ok(Self { url, pool })
    }

    /// The same database through tokio-postgres.
    pub fn connector(&self) -> Connector {
        Connector::new(self.url.parse().unwrap(), tokio_postgres::NoTls)
    }

    /// Runs statements.
    pub async fn run(&self, statements: &str) -> Result<()> {
        let statements = sqlx::raw_sql(AssertSqlSafe(statements.to_owned()));
        statements.execute(&self.pool).await?;
        Ok(())
    }

    /// The `bigint` that the query returns.
    pub async fn number(&self, query: &str) -> Result<i64> {
        let query = sqlx::query_scalar(AssertSqlSafe(query.to_owned()));
        Ok(query.fetch_one(&self.pool).await?)
    }
}

/// A server of one test.
pub struct Server {
    folder: TempDir,
    port: u16,
    process: Option<Child>,
}

impl Server {
    pub async fn start() -> Result<Self> {
        let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut server = Self {
            folder: TempDir::new()?,
            port: free.port(),
            process: None,
        };
        server.restart().await?;
        Ok(server)
    }

    fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}", self.port)
    }

    pub async fn database(&self) -> Result<Db> {
        Db::create(&self.url()).await
    }

    /// Ends all its processes without a checkpoint, as a crash does.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let pid = process.id().to_string();
            Command::new("kill").args(["-QUIT", &pid]).status().unwrap();
            process.wait().unwrap();
        }
    }

    /// Kills it if it runs, starts it on the same port, and waits until it has recovered.
    pub async fn restart(&mut self) -> Result<()> {
        self.kill();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/postgres/server");
        let mut command = Command::new(script);
        command.arg(self.folder.path()).arg(self.port.to_string());
        self.process = Some(command.stdin(Stdio::null()).spawn()?);
        let url = format!("{}/postgres", self.url());
        until("PostgreSQL has started", async || {
            Ok(PgConnection::connect(&url).await.is_ok())
        })
        .await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
