//! Which functions are handlers. The parameter `M` only keeps the implementations apart, and the compiler infers it.

use std::marker::PhantomData;

use futures::future::BoxFuture;
use qute_client::{HandlerError, Message};

use super::pool::Pool;

/// The values of `M`, which programs cannot name.
mod shape {
    #[derive(Debug)]
    pub enum Stateless {}
    #[derive(Debug)]
    pub enum Stateful {}
}

/// An `async` function that handles a message in a transaction. `X` is `&mut sqlx::PgTransaction<'_>` or
/// `&mut tokio_postgres::Transaction<'_>`.
///
/// - `async fn(X, Message<T>) -> Result<(), E>`,
/// - `async fn(X, Message<T>, S) -> Result<(), E>`, which gets a clone of the worker's `state`,
/// - an `async` closure of one of these forms that names the types of its arguments.
///
/// Programs do not implement this trait.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a handler of `Message<{T}>` in a transaction, with the state `{S}`",
    label = "expected `async fn({X}, Message<{T}>) -> Result<(), E>`, or the same with a third argument `{S}`",
    note = "a third argument needs `.state(value)` with exactly that type",
    note = "`E` must convert into `HandlerError`, as `anyhow::Error` and any `std::error::Error + Send + Sync` do",
    note = "a closure must be `async move`, name the types of its arguments, and be `Clone`"
)]
pub trait Handler<X, T, S, M>: Send + Sync + 'static {
    #[doc(hidden)]
    fn handle<'a>(
        &self,
        transaction: X,
        message: Message<T>,
        state: S,
    ) -> BoxFuture<'a, Result<(), HandlerError>>
    where
        X: 'a;
}

/// Names the future of a call. As a projection, it is known to live as long as the arguments.
pub trait Call<Arguments> {
    type Error: Into<HandlerError>;
    type Future: Future<Output = Result<(), Self::Error>> + Send;

    fn call(self, arguments: Arguments) -> Self::Future;
}

impl<X, T, H, F, E> Call<(X, Message<T>)> for H
where
    H: FnOnce(X, Message<T>) -> F,
    F: Future<Output = Result<(), E>> + Send,
    E: Into<HandlerError>,
{
    type Error = E;
    type Future = F;

    fn call(self, (transaction, message): (X, Message<T>)) -> F {
        self(transaction, message)
    }
}

impl<X, T, S, H, F, E> Call<(X, Message<T>, S)> for H
where
    H: FnOnce(X, Message<T>, S) -> F,
    F: Future<Output = Result<(), E>> + Send,
    E: Into<HandlerError>,
{
    type Error = E;
    type Future = F;

    fn call(self, (transaction, message, state): (X, Message<T>, S)) -> F {
        self(transaction, message, state)
    }
}

fn boxed<'a, A: 'a, H: Call<A> + 'a>(
    handler: H,
    arguments: A,
) -> BoxFuture<'a, Result<(), HandlerError>> {
    let called = Call::call(handler, arguments);
    Box::pin(async move { called.await.map_err(Into::into) })
}

impl<X, T: 'static, S, H> Handler<X, T, S, shape::Stateless> for H
where
    H: Call<(X, Message<T>)> + Clone + Send + Sync + 'static,
{
    fn handle<'a>(
        &self,
        transaction: X,
        message: Message<T>,
        _: S,
    ) -> BoxFuture<'a, Result<(), HandlerError>>
    where
        X: 'a,
    {
        boxed(self.clone(), (transaction, message))
    }
}

impl<X, T: 'static, S: 'static, H> Handler<X, T, S, shape::Stateful> for H
where
    H: Call<(X, Message<T>, S)> + Clone + Send + Sync + 'static,
{
    fn handle<'a>(
        &self,
        transaction: X,
        message: Message<T>,
        state: S,
    ) -> BoxFuture<'a, Result<(), HandlerError>>
    where
        X: 'a,
    {
        boxed(self.clone(), (transaction, message, state))
    }
}

/// A handler without its type. This keeps its higher-ranked bounds out of the futures that have to be `Send`.
pub(super) trait Erased<P: Pool, T, S>: Send + Sync {
    fn handle<'a>(
        &self,
        transaction: &'a mut P::Transaction<'_>,
        message: Message<T>,
        state: S,
    ) -> BoxFuture<'a, Result<(), HandlerError>>;
}

pub(super) struct Shaped<H, M>(pub(super) H, pub(super) PhantomData<fn(M)>);

impl<P: Pool, T, S, H, M> Erased<P, T, S> for Shaped<H, M>
where
    H: for<'a, 'c> Handler<&'a mut P::Transaction<'c>, T, S, M>,
{
    fn handle<'a>(
        &self,
        transaction: &'a mut P::Transaction<'_>,
        message: Message<T>,
        state: S,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        self.0.handle(transaction, message, state)
    }
}
