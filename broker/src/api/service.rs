//! Implements the trait of a gRPC service, in place of `#[tonic::async_trait]`.

use futures::stream::BoxStream;
use tonic::Status;

pub(super) type AnswerStream<T> = BoxStream<'static, Result<T, Status>>;

/// Passes each listed call on to the type's own `async fn` of the same name. Do not import the trait, or a call that lacks
/// such a function would be passed on to itself.
///
/// The methods of tonic's traits have lifetime bounds, under which rustc caches no proof that a type is `Send`. With the
/// types of a whole broker, that would be a third of this crate's compile time. So a function without bounds boxes the future.
macro_rules! service {
    (impl $module:ident::$service:ident for $api:ty {
        $(type $name:ident = $stream:ty;)*
        $(fn $call:ident($request:ty) -> $response:ty;)*
    }) => {
        const _: () = {
            type Answer<'a, T> = futures::future::BoxFuture<'a, tonic::Result<tonic::Response<T>>>;

            $(fn $call(api: &$api, request: tonic::Request<$request>) -> Answer<'_, $response> {
                Box::pin(api.$call(request))
            })*

            impl $module::$service for $api {
                $(type $name = $stream;)*
                $(fn $call<'a: 'b, 'b>(&'a self, request: tonic::Request<$request>) -> Answer<'b, $response> {
                    $call(self, request)
                })*
            }
        };
    };
}

pub(super) use service;
