//! The server over pipes in memory, on a paused clock.

use std::collections::BTreeMap;
use std::io;

use bytes::Buf as _;
use futures::channel::mpsc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::*;
use crate::api::audit::AuditLog;

const WORK: Duration = Duration::from_secs(60);
const CHECK: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/grpc.health.v1.Health/Watch";

/// Frame types and an error code of HTTP/2.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ENHANCE_YOUR_CALM: u32 = 11;

/// Each message takes [`WORK`]. `check` fails with the address of its caller.
struct Slow;

#[tonic::async_trait]
impl Health for Slow {
    type WatchStream = futures::stream::BoxStream<'static, tonic::Result<HealthCheckResponse>>;

    async fn check(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> tonic::Result<tonic::Response<HealthCheckResponse>> {
        sleep(WORK).await;
        let info = request.extensions().get::<ConnectionInfo>().unwrap();
        Err(Status::not_found(info.address.unwrap().to_string()))
    }

    async fn watch(
        &self,
        _: tonic::Request<HealthCheckRequest>,
    ) -> tonic::Result<tonic::Response<Self::WatchStream>> {
        let late = futures::stream::once(sleep(WORK)).map(|()| Ok(HealthCheckResponse::default()));
        Ok(tonic::Response::new(late.boxed()))
    }
}

struct Served {
    incoming: mpsc::UnboundedSender<(DuplexStream, ConnectionInfo)>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Served {
    fn start() -> Self {
        let (incoming, accepted) = mpsc::unbounded();
        let stop = CancellationToken::new();
        let rules = tokio::sync::watch::Sender::default().subscribe();
        let control = AccessControl::new(rules, AuditLog::default());
        let routes = Routes::new(HealthServer::new(Slow));
        let task = tokio::spawn(serve(
            accepted,
            routes,
            control,
            stop.clone().cancelled_owned(),
        ));
        Self {
            incoming,
            stop,
            task,
        }
    }

    fn connect(&self, host: u8) -> DuplexStream {
        let (client, server) = tokio::io::duplex(1 << 20);
        let info = ConnectionInfo {
            address: Some([127, 0, 0, host].into()),
            ..ConnectionInfo::default()
        };
        self.incoming.unbounded_send((server, info)).unwrap();
        client
    }

    /// It has one connection, and gets no other.
    fn client(&self, host: u8) -> HealthClient<Channel> {
        let mut pipe = Some(TokioIo::new(self.connect(host)));
        let connector = tower::service_fn(move |_| {
            std::future::ready(pipe.take().ok_or_else(|| io::Error::other("closed")))
        });
        let endpoint = Endpoint::from_static("http://localhost");
        HealthClient::new(endpoint.connect_with_connector_lazy(connector))
    }

    /// A call by a client that does not enforce the timeout itself, as tonic's does.
    async fn call(&self, path: &str, timeout: &str) -> Response<Incoming> {
        let pipe = TokioIo::new(self.connect(1));
        let handshake = hyper::client::conn::http2::handshake(Executor, pipe);
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let request = Request::post(format!("http://localhost{path}"))
            .header("grpc-timeout", timeout)
            .body(http_body_util::Full::new(&[0_u8; 5][..]));
        sender.send_request(request.unwrap()).await.unwrap()
    }

    /// Sends `frames` and nothing more. Returns the last frame of each type once the server has closed.
    async fn exchange(&self, frames: &[u8]) -> BTreeMap<u8, Vec<u8>> {
        let mut pipe = self.connect(1);
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        let sent = [preface, &frame(SETTINGS, 0, 0, &[])[..], frames].concat();
        pipe.write_all(&sent).await.unwrap();
        let mut received = Vec::new();
        let read = tokio::time::timeout(WORK, pipe.read_to_end(&mut received));
        read.await.unwrap().unwrap();
        let (mut rest, mut frames) = (&received[..], BTreeMap::new());
        while rest.has_remaining() {
            let (length, kind) = (usize::try_from(rest.get_uint(3)).unwrap(), rest.get_u8());
            rest.advance(5);
            // The acknowledgement of settings is empty.
            if length > 0 {
                frames.insert(kind, rest.copy_to_bytes(length).to_vec());
            }
        }
        frames
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
    [&head[..], &stream.to_be_bytes(), payload].concat()
}

async fn check(mut client: HealthClient<Channel>) -> Status {
    client
        .check(HealthCheckRequest::default())
        .await
        .unwrap_err()
}

#[test]
fn timeout_has_up_to_eight_digits_and_a_unit() {
    for two_hours in ["2H", "120M", "7200S", "07200000m"] {
        assert_eq!(parse_timeout(two_hours), Some(Duration::from_secs(7200)));
    }
    assert_eq!(parse_timeout("7u"), Some(Duration::from_micros(7)));
    assert_eq!(parse_timeout("7n"), Some(Duration::from_nanos(7)));
    for malformed in ["", "S", "7", "7s", "-7S", "1.5S", "100000000S", "7µ"] {
        assert_eq!(parse_timeout(malformed), None, "{malformed}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_ends_with_a_status_by_its_timeout() {
    let served = Served::start();
    for (path, timeout, code, after) in [
        (CHECK, "2S", Code::Cancelled, Duration::from_secs(2)),
        (CHECK, "99999999H", Code::NotFound, WORK),
        (CHECK, "soon", Code::NotFound, WORK),
        ("/no.Such/Call", "2S", Code::Unimplemented, Duration::ZERO),
    ] {
        let began = Instant::now();
        let response = served.call(path, timeout).await;
        let status = Status::from_header_map(response.headers()).unwrap();
        assert_eq!((status.code(), began.elapsed()), (code, after), "{timeout}");
    }
}

#[tokio::test(start_paused = true)]
async fn stream_that_has_begun_outlasts_its_timeout() {
    let served = Served::start();
    let body = served.call(WATCH, "2S").await.into_body();
    let body = http_body_util::BodyExt::collect(body).await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    assert_eq!(body.to_bytes().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn each_call_carries_the_info_of_its_connection() {
    let served = Served::start();
    let clients = [1, 2].map(|host| (host, served.client(host)));
    for (host, client) in clients.into_iter().cycle().take(4) {
        assert_eq!(check(client).await.message(), format!("127.0.0.{host}"));
    }
}

#[tokio::test(start_paused = true)]
async fn silent_peer_is_pinged_and_then_cut_off() {
    let began = Instant::now();
    assert!(Served::start().exchange(&[]).await.contains_key(&PING));
    assert_eq!(began.elapsed(), KEEP_ALIVE_INTERVAL + KEEP_ALIVE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn limits_are_announced() {
    let frames = Served::start().exchange(&[]).await;
    let settings = frames[&SETTINGS].chunks(6);
    let settings: BTreeMap<_, _> = settings
        .map(|mut it| (it.get_u16(), it.get_u32()))
        .collect();
    let header_bytes_max = 16 << 10;
    let expected = [
        STREAMS_MAX,
        STREAM_WINDOW_BYTES,
        FRAME_BYTES_MAX,
        header_bytes_max,
    ];
    assert_eq!(settings, (3..).zip(expected).collect());
    let added = CONNECTION_WINDOW_BYTES - 65_535;
    assert_eq!(frames[&WINDOW_UPDATE], added.to_be_bytes());
}

#[tokio::test(start_paused = true)]
async fn connection_with_many_reset_or_malformed_streams_is_closed() {
    // `POST`, `http` and `/` in the static table of HPACK.
    let (post, end_headers) = ([0x83, 0x86, 0x84], 4);
    let reset = |id| {
        [
            frame(HEADERS, end_headers, id, &post),
            frame(RST_STREAM, 0, id, &[0; 4]),
        ]
        .concat()
    };
    let without_method = |id| frame(HEADERS, end_headers, id, &post[1..]);
    let ids = |count| (1..).step_by(2).take(count);
    let reset: Vec<u8> = ids(100).flat_map(reset).collect();
    let malformed = ids(BROKEN_STREAMS_MAX + 1)
        .flat_map(without_method)
        .collect();
    for sent in [reset, malformed] {
        let frames = Served::start().exchange(&sent).await;
        assert_eq!(frames[&GOAWAY][4..8], ENHANCE_YOUR_CALM.to_be_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn stop_closes_the_listener_and_waits_for_running_calls() {
    let (served, began) = (Served::start(), Instant::now());
    let client = served.client(1);
    let running = tokio::spawn(check(client.clone()));
    sleep(WORK / 4).await;
    served.stop.cancel();
    sleep(WORK / 4).await;
    assert!(served.incoming.is_closed());
    assert_ne!(check(client.clone()).await.code(), Code::NotFound);
    served.task.await.unwrap();
    assert_eq!(began.elapsed(), WORK);
    assert_eq!(running.await.unwrap().code(), Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn dropped_server_closes_its_connections() {
    let served = Served::start();
    let client = served.client(1);
    assert_eq!(check(client.clone()).await.code(), Code::NotFound);
    served.task.abort();
    sleep(WORK).await;
    assert_ne!(check(client).await.code(), Code::NotFound);
}
