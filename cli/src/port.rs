//! What listens at an address where no broker has answered: a look at the port by hand, so that an error can
//! name an easy mistake (the port of another protocol) or a broker that is frozen.

use std::fmt;
use std::time::Duration;

use qute_env::net::TcpStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// How long a look takes at most.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that tell who it is, at most.
const ANSWER_BYTES_MAX: usize = 4096;
/// What a broker's HTTP port answers to a path that it does not serve.
const BROKER_HTTP: &[u8] = b"/healthz /readyz /metrics";
/// The first byte of an alert, which is what a TLS server answers to plain text.
const TLS_ALERT: u8 = 0x15;

/// Who listens at a port and is no broker that answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortOwner {
    /// It accepts connections and says nothing.
    Silent,
    /// The HTTP port of a broker.
    BrokerHttp,
    /// Another HTTP/1 server.
    Http,
    /// An SSH server.
    Ssh,
    /// A TLS server.
    Tls,
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Silent => "it accepts connections and does not answer",
            Self::BrokerHttp => "that is the HTTP port of a broker, not its `listen` port",
            Self::Http => "an HTTP/1 server answers there, not a broker",
            Self::Ssh => "an SSH server answers there, not a broker",
            Self::Tls => "a TLS server answers there; TLS brokers need qutes://",
        })
    }
}

impl PortOwner {
    /// Looks who listens at `host:port`; `None`: nobody, or somebody whose protocol says nothing.
    ///
    /// # Cancel safety
    /// Nothing is left behind.
    pub async fn look(address: &str) -> Option<Self> {
        let connected = tokio::time::timeout(LOOK_TIMEOUT, TcpStream::connect_to_host(address));
        let mut stream = connected.await.ok()?.ok()?;
        let mut answer = Vec::new();
        let talk = async {
            let request = format!("GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
            // Who ends the connection may have said before who it is.
            let _ = stream.write_all(request.as_bytes()).await;
            while answer.len() < ANSWER_BYTES_MAX && !is_http_broker(&answer) {
                match stream.read_buf(&mut answer).await {
                    Ok(1..) => {}
                    _ => return,
                }
            }
        };
        let in_time = tokio::time::timeout(LOOK_TIMEOUT, talk).await.is_ok();
        match answer.is_empty() {
            true => (!in_time).then_some(Self::Silent),
            false => Self::of(&answer),
        }
    }

    /// Who begins like this.
    fn of(answer: &[u8]) -> Option<Self> {
        match answer {
            _ if is_http_broker(answer) => Some(Self::BrokerHttp),
            _ if answer.starts_with(b"HTTP/1.") => Some(Self::Http),
            _ if answer.starts_with(b"SSH-") => Some(Self::Ssh),
            [TLS_ALERT, 3, ..] => Some(Self::Tls),
            _ => None,
        }
    }
}

fn is_http_broker(answer: &[u8]) -> bool {
    memchr::memmem::find(answer, BROKER_HTTP).is_some()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// The address of a listener that says this to whoever comes.
    fn saying(words: &'static [u8]) -> String {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = socket.accept().unwrap();
            stream.write_all(words).unwrap();
            // Read, so that the end is no reset, which would take the words with it.
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            std::io::copy(&mut stream, &mut std::io::sink()).unwrap();
        });
        address
    }

    #[tokio::test]
    async fn listener_is_known_by_its_first_words() {
        for (words, listener) in [
            (&b"SSH-2.0-OpenSSH_9.6\r\n"[..], Some(PortOwner::Ssh)),
            (b"HTTP/1.0 200 OK\r\n\r\nhello", Some(PortOwner::Http)),
            (
                b"HTTP/1.1 404 Not Found\r\n\r\nserved here: /healthz /readyz /metrics\n",
                Some(PortOwner::BrokerHttp),
            ),
            (b"\x15\x03\x01\x00\x02\x02\x46", Some(PortOwner::Tls)),
            // The settings of HTTP/2, which brokers speak.
            (b"\x00\x00\x00\x04\x00\x00\x00\x00\x00", None),
            (b"", None),
        ] {
            assert_eq!(PortOwner::look(&saying(words)).await, listener, "{words:?}");
        }
    }

    #[tokio::test]
    async fn listener_that_says_nothing_is_silent_and_a_free_port_has_none() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert_eq!(PortOwner::look(&address).await, Some(PortOwner::Silent));
        drop(socket);
        assert_eq!(PortOwner::look(&address).await, None);
    }
}
