//! One connection: framing, correlation ids, TLS and SASL. Every wait has a deadline.

use std::io;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::messages::{
    RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request};
use qute_env::net::TcpStream;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;

use crate::{check, text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

/// Its methods fail with an [`io::Error`] if the connection ends or `timeout` passes.
pub struct Connection {
    /// For each write and each answer.
    pub timeout: Duration,
    pub client_id: String,
    pub(crate) address: String,
    stream: Box<dyn Stream>,
    received: BytesMut,
    correlation_id: i32,
}

/// A request that was sent. Answers have to be received in the order of their requests.
pub struct Pending<R> {
    version: i16,
    correlation_id: i32,
    request: PhantomData<fn() -> R>,
}

async fn within<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(time, work).await?
}

impl Connection {
    /// Connects to `HOST:PORT`, and sends nothing.
    pub async fn open(address: &str) -> Result<Self> {
        Ok(Self::on(
            address,
            within(CONNECT_TIMEOUT, TcpStream::connect_to_host(address)).await?,
        ))
    }

    /// As [`Self::open`], with TLS. `ca` is a PEM file.
    #[expect(deprecated, reason = "the product uses this provider too")]
    pub async fn open_tls(address: &str, ca: &Path) -> Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca)?)?;
        let config = rustls::ClientConfig::builder_with_provider(Arc::new(
            rustls::crypto::ring::default_provider(),
        ))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
        let (host, _) = address
            .rsplit_once(':')
            .context("the address has no port")?;
        let name = ServerName::try_from(host.to_owned())?;
        let connect = async {
            let stream = TcpStream::connect_to_host(address).await?;
            TlsConnector::from(Arc::new(config))
                .connect(name, stream)
                .await
        };
        Ok(Self::on(address, within(CONNECT_TIMEOUT, connect).await?))
    }

    fn on(address: &str, stream: impl Stream + 'static) -> Self {
        Self {
            timeout: Duration::from_secs(90),
            client_id: "test".to_owned(),
            address: address.to_owned(),
            stream: Box::new(stream),
            received: BytesMut::new(),
            correlation_id: 0,
        }
    }

    /// SASL/PLAIN with version 1 of the handshake.
    pub async fn log_in(&mut self, token: &str) -> Result<()> {
        let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
        check(self.call(1, &handshake).await?.error_code)?;
        let login =
            SaslAuthenticateRequest::default().with_auth_bytes(format!("\0test\0{token}").into());
        let answer = self.call(2, &login).await?;
        check(answer.error_code).with_context(|| format!("{:?}", answer.error_message))
    }

    /// Sends a request and receives its answer, whatever error codes that has.
    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let pending = self.send(version, request).await?;
        self.receive(pending).await
    }

    /// Sends a request without waiting for its answer.
    pub async fn send<R: Request>(&mut self, version: i16, request: &R) -> Result<Pending<R>> {
        let (frame, pending) = self.encode(version, request)?;
        self.send_frame(&frame).await?;
        Ok(pending)
    }

    /// The header and body of a request, for [`Self::send_frame`].
    pub fn encode<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<(Vec<u8>, Pending<R>)> {
        self.correlation_id += 1;
        let mut frame = Vec::new();
        RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(text(&self.client_id)))
            .encode(&mut frame, R::header_version(version))?;
        request.encode(&mut frame, version)?;
        Ok((
            frame,
            Pending {
                version,
                correlation_id: self.correlation_id,
                request: PhantomData,
            },
        ))
    }

    /// The next answer, which has to be that of `pending`, without a byte to spare.
    pub async fn receive<R: Request>(&mut self, pending: Pending<R>) -> Result<R::Response> {
        let mut frame = self.receive_frame().await?;
        let header =
            ResponseHeader::decode(&mut frame, R::Response::header_version(pending.version))?;
        let (got, wanted) = (header.correlation_id, pending.correlation_id);
        ensure!(
            got == wanted,
            "got the answer to request {got} in place of {wanted}"
        );
        let response = R::Response::decode(&mut frame, pending.version)?;
        ensure!(frame.is_empty(), "{} bytes follow the answer", frame.len());
        Ok(response)
    }

    /// Sends the length of `frame`, and then `frame`.
    pub async fn send_frame(&mut self, frame: &[u8]) -> Result<()> {
        self.send_bytes(&[&i32::try_from(frame.len())?.to_be_bytes(), frame].concat())
            .await
    }

    /// Sends exactly these bytes.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        Ok(within(self.timeout, write).await?)
    }

    /// The next frame, without its length.
    pub async fn receive_frame(&mut self) -> Result<Bytes> {
        self.fill(4, self.timeout).await?;
        let length = usize::try_from((&self.received[..]).get_i32())?;
        self.fill(4 + length, self.timeout).await?;
        self.received.advance(4);
        Ok(self.received.split_to(length).freeze())
    }

    /// Whether the connection stays open for `time`, and nothing arrives. It consumes nothing.
    pub async fn is_silent_for(&mut self, time: Duration) -> bool {
        self.fill(1, time)
            .await
            .is_err_and(|it| it.kind() == io::ErrorKind::TimedOut)
    }

    /// Waits until the other end closes the connection, without a further answer.
    pub async fn closed(&mut self) -> Result<()> {
        match self.fill(1, self.timeout).await {
            Ok(()) => bail!("got an answer in place of the connection's end"),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                bail!("the connection stays open")
            }
            Err(_) => Ok(()),
        }
    }

    async fn fill(&mut self, bytes: usize, time: Duration) -> io::Result<()> {
        within(time, async {
            while self.received.len() < bytes {
                self.received.reserve(16 << 10);
                if self.stream.read_buf(&mut self.received).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Ok(())
        })
        .await
    }
}
