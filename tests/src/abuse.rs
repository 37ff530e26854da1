//! Clients that take more than their part of a broker.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{BufMut, Bytes};
use futures::{StreamExt, stream};
use prost::Message as _;
use prost_types::FileDescriptorSet;
use qute_proto::v1::fetch_request::Request;
use qute_proto::v1::fetch_response::Response;
use qute_proto::v1::log_client::LogClient;
use qute_proto::v1::{Credit, FetchRequest, FetchResponse, Subscribe};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

const REQUEST_BYTES: usize = 8 << 20;
/// How long a broker may take to end a call.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// A call that has answered can go on for ever: it watches something.
const WATCH_FOR: Duration = Duration::from_millis(200);

async fn connect(address: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint.connect().await?)
}

/// Opens connections that never send a byte.
///
/// # Errors
/// When this process has no file handles for them, or the broker is not there.
pub fn silent_connections(address: &str, count: usize) -> Result<Vec<TcpStream>> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised)?;
    let connect = |_| TcpStream::connect(address).context("a silent connection");
    (0..count).map(connect).collect()
}

/// Sends 8 MiB of empty messages to every call of clients, in each of its first fields.
///
/// # Errors
/// When a call does not end.
pub async fn huge_requests(address: &str) -> Result<()> {
    let channel = connect(address).await?;
    let paths = public_calls()?;
    for field in 1..=8_u8 {
        let request = Bytes::from([field << 3 | 2, 0].repeat(REQUEST_BYTES / 2));
        for path in &paths {
            let mut client = tonic::client::Grpc::new(channel.clone());
            client.ready().await?;
            let request = tonic::Request::new(stream::iter([request.clone()]));
            let call = client.streaming(request, path.clone(), Plain);
            let answered = async {
                // It may be refused or not.
                if let Ok(response) = call.await {
                    let mut answers = response.into_inner();
                    let _ = tokio::time::timeout(WATCH_FOR, answers.next()).await;
                }
            };
            let answered = tokio::time::timeout(ANSWER_WITHIN, answered).await;
            answered.with_context(|| path.to_string())?;
        }
    }
    Ok(())
}

/// The calls that clients may make.
fn public_calls() -> Result<Vec<PathAndQuery>> {
    let descriptors = FileDescriptorSet::decode(qute_proto::DESCRIPTORS)?;
    let mut calls = Vec::new();
    let files = descriptors.file.iter();
    for file in files.filter(|file| file.package() == "qute.v1") {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/qute.v1.{}/{}", service.name(), method.name());
                calls.push(path.parse()?);
            }
        }
    }
    Ok(calls)
}

/// Subscribes to partition 0 of a topic on many streams of one connection, and reads none of them.
///
/// # Errors
/// When the broker refuses the streams.
pub async fn unread_streams(
    address: &str,
    topic_id: &Bytes,
    count: usize,
) -> Result<Vec<Streaming<FetchResponse>>> {
    let client = LogClient::new(connect(address).await?);
    let mut streams = Vec::new();
    for _ in 0..count {
        let subscribe = Request::Subscribe(Subscribe {
            subscription_id: 1,
            topic_id: topic_id.clone(),
            ..Subscribe::default()
        });
        let credit = Request::Credit(Credit { bytes: 1 << 30 });
        let requests = [subscribe, credit].map(|request| FetchRequest {
            request: Some(request),
        });
        let requests = stream::iter(requests).chain(stream::pending());
        streams.push(client.clone().fetch(requests).await?.into_inner());
    }
    Ok(streams)
}

/// Reads so many batches from each stream, at the same time.
///
/// # Errors
/// When a stream ends before.
pub async fn read_batches(streams: Vec<Streaming<FetchResponse>>, count: usize) -> Result<()> {
    let read = streams.into_iter().map(async |mut stream| {
        let mut missing = count;
        while missing > 0 {
            let answer = stream.message().await?.context("the stream has ended")?;
            if let Some(Response::Batches(batches)) = answer.response {
                missing = missing.saturating_sub(batches.batches.len());
            }
        }
        anyhow::Ok(())
    });
    futures::future::try_join_all(read).await?;
    Ok(())
}

/// Sends bytes as they are, and does not look at answers.
#[derive(Clone, Copy)]
struct Plain;

impl Codec for Plain {
    type Encode = Bytes;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Plain {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Plain {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        bytes::Buf::advance(buffer, bytes::Buf::remaining(buffer));
        Ok(Some(()))
    }
}
