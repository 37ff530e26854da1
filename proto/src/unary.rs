//! Unary calls of the generated clients and servers, with the types of their messages erased.
//!
//! tonic's framing is generic over the codec, and would be compiled for each of some fifty calls, on both sides. With one
//! codec for all of them it is compiled once. The bytes on the wire are the same. `proto/codegen` puts these items into the
//! generated code; streams keep a typed codec, which needs no allocation for each message.

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::codec::{self, DecodeBuf, EncodeBuf};
use tonic::codegen::BoxFuture;
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

/// A message of any type that is about to be sent.
pub(crate) type Outgoing = Box<dyn Encode>;

pub(crate) trait Encode: Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        // The buffer grows, so there is always room.
        let _ = self.encode(buffer);
    }
}

pub(crate) fn erase<M: Message + 'static>(message: M) -> Outgoing {
    Box::new(message)
}

/// Fails with the status of tonic's own codec.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    match M::decode(bytes) {
        Ok(message) => Ok(message),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

pub(crate) fn decode_response<M: Message + Default>(
    response: Response<Bytes>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// Encodes any message, and leaves decoding to the call, which knows the type.
pub(crate) struct Codec;

impl codec::Codec for Codec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl codec::Encoder for Codec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer);
        Ok(())
    }
}

impl codec::Decoder for Codec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

type Answering = BoxFuture<Response<Outgoing>, Status>;

/// The server's side of one call.
pub(crate) struct Handler(Box<dyn FnMut(Request<Bytes>) -> Answering + Send>);

impl Handler {
    pub(crate) fn new<M, S>(mut service: S) -> Self
    where
        M: Message + Default,
        S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let answering = match decode(bytes) {
                Ok(message) => service.call(Request::from_parts(metadata, extensions, message)),
                Err(status) => return Box::pin(std::future::ready(Err(status))),
            };
            Box::pin(async move { Ok(answering.await?.map(erase)) })
        }))
    }
}

impl UnaryService<Bytes> for Handler {
    type Response = Outgoing;
    type Future = Answering;

    fn call(&mut self, request: Request<Bytes>) -> Answering {
        (self.0)(request)
    }
}
