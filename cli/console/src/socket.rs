//! Opens the WebSocket of a page (RFC 6455, section 4.2).
//!
//! axum's feature `ws` would do the same, but tonic depends on axum, so every build in the workspace would wait for it.

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper_util::rt::TokioIo;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::api::{Api, SOCKETS_MAX, refusal};
use crate::call::FailureKind;
use crate::guard::text_of;
use crate::protocol::Protocol;
use crate::session;

const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

fn too_many() -> Response {
    let message = format!("{SOCKETS_MAX} pages of the console are open: close one");
    refusal(
        StatusCode::SERVICE_UNAVAILABLE,
        FailureKind::Other,
        &message,
    )
}

/// Says whether a socket would be opened. A browser does not tell its page why a handshake has failed.
pub(crate) async fn check<P: Protocol>(State(api): State<Api<P>>) -> Response {
    match api.sockets.available_permits() {
        0 => too_many(),
        _ => StatusCode::NO_CONTENT.into_response(),
    }
}

pub(crate) async fn open<P: Protocol>(State(api): State<Api<P>>, request: Request) -> Response {
    let key = text_of(&request, header::SEC_WEBSOCKET_KEY);
    if key.is_empty()
        || !text_of(&request, header::UPGRADE).eq_ignore_ascii_case("websocket")
        || text_of(&request, header::SEC_WEBSOCKET_VERSION) != "13"
    {
        let message = "the request is no WebSocket handshake of version 13";
        return refusal(StatusCode::BAD_REQUEST, FailureKind::Other, message);
    }
    let Ok(permit) = api.sockets.clone().try_acquire_owned() else {
        return too_many();
    };
    let accept = digest(
        &SHA1_FOR_LEGACY_USE_ONLY,
        format!("{key}{KEY_SUFFIX}").as_bytes(),
    );
    let accept = BASE64_STANDARD.encode(accept);
    let upgrade = hyper::upgrade::on(request);
    tokio::spawn(async move {
        if let Ok(connection) = upgrade.await {
            session::run(TokioIo::new(connection), api).await;
        }
        drop(permit);
    });
    let headers = [
        (header::CONNECTION, "upgrade"),
        (header::UPGRADE, "websocket"),
        (header::SEC_WEBSOCKET_PROTOCOL, "qute"),
        (header::SEC_WEBSOCKET_ACCEPT, accept.as_str()),
    ];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}
