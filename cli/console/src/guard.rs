//! Who may ask. Loopback alone keeps out neither other users of the machine nor other sites in the browser.
//!
//! | check | keeps out |
//! | --- | --- |
//! | `Host` names loopback | a site whose name has been pointed at 127.0.0.1 |
//! | `Origin` is that host | other sites, also those on other ports |
//! | the token | other users and programs |

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::middleware::Next;
use axum::response::Response;
use subtle::ConstantTimeEq as _;

use crate::api::refusal;
use crate::call::FailureKind;

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

pub(crate) fn text_of(request: &Request, name: HeaderName) -> &str {
    let value = request.headers().get(name);
    value.and_then(|it| it.to_str().ok()).unwrap_or_default()
}

/// The list of subprotocols is the only header of a WebSocket's handshake that a page can set.
fn token_of(request: &Request) -> Option<&str> {
    let bearer = text_of(request, header::AUTHORIZATION).strip_prefix("Bearer ");
    let mut protocols = text_of(request, header::SEC_WEBSOCKET_PROTOCOL).split(',');
    bearer.or_else(|| protocols.find_map(|it| it.trim().strip_prefix("token.")))
}

/// Any port, because an SSH tunnel can have another one.
fn is_loopback(host: &str) -> bool {
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    ["127.0.0.1", "localhost", "[::1]"].contains(&name.map_or(host, |(name, _)| name))
}

/// For all requests. Also adds the headers of all responses.
pub(crate) async fn check_host(request: Request, next: Next) -> Response {
    let mut response = match is_loopback(text_of(&request, header::HOST)) {
        true => next.run(request).await,
        false => refusal(
            StatusCode::FORBIDDEN,
            FailureKind::Denied,
            "the console answers only as 127.0.0.1 or localhost",
        ),
    };
    for (name, value) in HEADERS {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

/// For the calls. The embedded files hold no data, and need no token.
pub(crate) async fn check_caller(
    State(token): State<Arc<str>>,
    request: Request,
    next: Next,
) -> Response {
    if text_of(&request, header::ORIGIN).strip_prefix("http://")
        != Some(text_of(&request, header::HOST))
    {
        return refusal(
            StatusCode::FORBIDDEN,
            FailureKind::Denied,
            "the request does not come from a page of the console",
        );
    }
    if !token_of(&request).is_some_and(|it| it.as_bytes().ct_eq(token.as_bytes()).into()) {
        return refusal(
            StatusCode::UNAUTHORIZED,
            FailureKind::Token,
            "open the address that `qute console` has printed; each start has a new one",
        );
    }
    next.run(request).await
}
