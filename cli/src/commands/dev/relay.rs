//! Makes the advertised addresses work inside a container too.
//!
//! A broker advertises one address to all clients. If the host has published port 7700 as 17700, that address is `127.0.0.1:17700`,
//! also for the agent, the gateway, the console and `podman exec`. So this process listens on 17700 as well, and passes the bytes on.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::exit::CommandError;

const BUFFER_BYTES: usize = 64 << 10;
/// After a failed accept or connect.
const PAUSE: Duration = Duration::from_millis(100);
/// A container's name can take a moment to resolve.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);

/// Relays from the first address of each pair to the second, until the tasks are dropped.
pub(super) async fn start(
    relays: Vec<(SocketAddr, SocketAddr)>,
) -> Result<JoinSet<()>, CommandError> {
    let mut tasks = JoinSet::new();
    for (address, server) in relays {
        let listener = TcpListener::bind(address).await.map_err(|error| {
            CommandError::error(format!(
                "can't listen on {address} for --published: {error}"
            ))
            .hint("programs in the container use that port too; choose another one on the host")
        })?;
        tasks.spawn(accept(listener, server));
    }
    Ok(tasks)
}

/// The server's own limit of connections bounds those that stay open here.
async fn accept(listener: TcpListener, server: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            // A client sees a failure as a closed connection, and connects again.
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((client, _)) => _ = connections.spawn(pass_on(client, server)),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn pass_on(mut client: TcpStream, server: SocketAddr) -> std::io::Result<(u64, u64)> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await
}

/// Fails unless an advertised address accepts connections from here. The agent and the gateway would wait for it for ever.
pub(super) async fn check_reach(address: &str) -> Result<(), CommandError> {
    let mut cause = "no answer".to_owned();
    let connecting = async {
        while let Err(error) = TcpStream::connect(address).await {
            cause = error.to_string();
            tokio::time::sleep(PAUSE).await;
        }
    };
    let reached = tokio::time::timeout(REACH_TIMEOUT, connecting).await;
    reached.map_err(|_| {
        CommandError::error(format!("can't reach the advertised address {address} from here: {cause}"))
            .hint("--advertise-host has to lead here too; give a container that name with --add-host NAME:127.0.0.1")
    })
}
