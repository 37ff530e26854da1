//! The guard and the calls, without a socket.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::*;

const PAGE: [(&str, &str); 4] = [
    ("host", "127.0.0.1:7791"),
    ("origin", "http://127.0.0.1:7791"),
    ("authorization", "Bearer secret"),
    ("content-type", "application/json"),
];

/// An empty value removes a header.
fn with_headers(mut request: Request<Body>, changed: &[(&'static str, &str)]) -> Request<Body> {
    for (name, value) in PAGE.iter().chain(changed) {
        match *value {
            "" => request.headers_mut().remove(*name),
            _ => request.headers_mut().insert(*name, value.parse().unwrap()),
        };
    }
    request
}

/// The status, the body, and whether the call was passed on.
async fn post(
    path: &str,
    changed: &[(&'static str, &'static str)],
    body: &Value,
    is_read_only: bool,
) -> (u16, String, bool) {
    let request = Request::post(path).body(Body::from(body.to_string()));
    let request = with_headers(request.unwrap(), changed);
    let (sender, mut calls) = mpsc::channel(1);
    let asked = async {
        let response = router("secret".into(), sender, is_read_only)
            .oneshot(request)
            .await
            .unwrap();
        assert!(
            response.headers()["content-security-policy"]
                .as_bytes()
                .starts_with(b"default-src 'none'")
        );
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    };
    let answered = async {
        match calls.recv().await {
            Some(Call::Watch(_, answers)) => {
                answers.send(Ok(json!("a\n\nevent: end"))).await.is_ok()
            }
            Some(Call::Change(_, answer)) => answer.send(Ok(Value::Null)).is_ok(),
            None => false,
        }
    };
    let ((status, body), is_passed) = tokio::join!(asked, answered);
    (status, body, is_passed)
}

#[tokio::test]
async fn view_is_a_stream_of_events_with_an_end() {
    let tunnel = [
        ("host", "localhost:9000"),
        ("origin", "http://localhost:9000"),
    ];
    for changed in [&[][..], &tunnel] {
        let answer = post("/api/watch", changed, &json!({"view": "overview"}), true).await;
        let events = "data: \"a\\n\\nevent: end\"\n\nevent: end\ndata: null\n\n";
        assert_eq!(answer, (200, events.to_owned(), true));
    }
}

#[tokio::test]
async fn call_without_the_right_host_origin_and_token_is_refused() {
    let refused: [(&[_], u16); 10] = [
        (
            &[
                ("host", "evil.example:7791"),
                ("origin", "http://evil.example:7791"),
            ],
            403,
        ),
        (
            &[
                ("host", "localhost.evil.example"),
                ("origin", "http://localhost.evil.example"),
            ],
            403,
        ),
        (&[("host", ""), ("origin", "http://")], 403),
        (&[("origin", "http://127.0.0.1:8000")], 403),
        (&[("origin", "null")], 403),
        (&[("origin", "")], 403),
        (&[("authorization", "")], 401),
        (&[("authorization", "Bearer ")], 401),
        (&[("authorization", "Bearer secre")], 401),
        (&[("authorization", "Bearer Secret")], 401),
    ];
    let body = json!({"view": "overview", "change": "redrive", "topic": "t"});
    for path in ["/api/watch", "/api/change"] {
        assert_eq!(post(path, &[], &body, false).await.0, 200);
        for (changed, expected) in refused {
            let (status, _, is_passed) = post(path, changed, &body, false).await;
            assert_eq!((status, is_passed), (expected, false), "{path} {changed:?}");
        }
    }
}

#[tokio::test]
async fn socket_needs_the_right_host_origin_token_and_handshake() {
    let handshake = [
        ("authorization", ""),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
        ("sec-websocket-protocol", "qute, token.secret"),
    ];
    let cases: [(&[_], u16); 10] = [
        (&[], 101),
        (&[("host", "a.test"), ("origin", "http://a.test")], 403),
        (&[("origin", "http://127.0.0.1:8000")], 403),
        (&[("origin", "null")], 403),
        (&[("origin", "")], 403),
        (&[("sec-websocket-protocol", "")], 401),
        (&[("sec-websocket-protocol", "qute, token.")], 401),
        (&[("sec-websocket-protocol", "qute, token.secre")], 401),
        (&[("sec-websocket-version", "8")], 400),
        (&[("upgrade", "")], 400),
    ];
    for (changed, expected) in cases {
        let request = Request::get("/api/socket?token=secret").body(Body::empty());
        let request = with_headers(request.unwrap(), &[&handshake, changed].concat());
        let router = router("secret".into(), mpsc::channel::<Call>(1).0, false);
        let response = router.oneshot(request).await.unwrap();
        assert_eq!(response.status(), expected, "{changed:?}");
        assert!(!format!("{response:?}").contains("secret"));
    }
}

#[tokio::test]
async fn change_needs_its_name_and_a_console_that_is_not_read_only() {
    for change in ["delete_topic", "delete_group", "reset"] {
        let body = |confirm| json!({"change": change, "topic": "a", "group": "a", "moves": [], "force": false, "confirm": confirm});
        for (confirm, is_read_only, expected) in
            [("a", false, 200), ("b", false, 400), ("a", true, 403)]
        {
            let (status, _, is_passed) =
                post("/api/change", &[], &body(confirm), is_read_only).await;
            assert_eq!((status, is_passed), (expected, expected == 200), "{change}");
        }
    }
}

#[tokio::test]
async fn request_that_makes_no_sense_gets_a_failure_with_the_cause() {
    let (status, body, _) = post("/api/watch", &[], &json!({"view": "topic"}), false).await;
    assert_eq!(status, 422);
    assert!(
        body.contains(r#""kind":"other""#) && body.contains("missing field `topic`"),
        "{body}"
    );
}

#[tokio::test]
async fn each_console_listens_on_loopback_with_a_token_of_its_own() {
    let (one, other) = (
        Console::bind(0).await.unwrap(),
        Console::bind(0).await.unwrap(),
    );
    assert!(one.listener.local_addr().unwrap().ip().is_loopback());
    assert_eq!(one.token.len(), 32);
    assert_ne!(one.token, other.token);
}
