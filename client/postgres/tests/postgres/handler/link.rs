//! A network between a worker and PostgreSQL that loses answers or falls silent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
pub struct Faults {
    /// So many transactions of handlers commit, and lose their connections in place of the answer.
    pub lost_commits: AtomicU32,
    /// Nothing passes any more, not even the end of a connection.
    pub is_frozen: AtomicBool,
}

/// Returns the URL of the same database behind the link.
pub async fn link(url: &str) -> Result<(String, Arc<Faults>)> {
    let server = url
        .split(['@', '/'])
        .nth(3)
        .context("no address")?
        .to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = url.replace(&server, &listener.local_addr()?.to_string());
    let faults = Arc::<Faults>::default();
    let shared = Arc::clone(&faults);
    tokio::spawn(async move {
        while let Ok((worker, _)) = listener.accept().await {
            tokio::spawn(forward(worker, server.clone(), Arc::clone(&shared)));
        }
    });
    Ok((format!("{url}?sslmode=disable"), faults))
}

async fn forward(mut worker: TcpStream, server: String, faults: Arc<Faults>) -> Result<()> {
    let mut server = TcpStream::connect(server).await?;
    let (mut request, mut answer) = ([0; 8192], [0; 8192]);
    let mut is_handler = false;
    loop {
        let (is_request, read) = tokio::select! {
            read = worker.read(&mut request) => (true, read),
            read = server.read(&mut answer) => (false, read),
        };
        if faults.is_frozen.load(SeqCst) {
            std::future::pending::<()>().await;
        }
        let bytes = &(if is_request { &request } else { &answer })[..read?];
        let text = String::from_utf8_lossy(bytes);
        is_handler |= text.contains("qute_guard");
        let take_loss = || {
            faults
                .lost_commits
                .fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1))
                .is_ok()
        };
        match is_request {
            _ if bytes.is_empty() => return Ok(()),
            true => server.write_all(bytes).await?,
            false if is_handler && text.contains("COMMIT") && take_loss() => return Ok(()),
            false => worker.write_all(bytes).await?,
        }
    }
}
