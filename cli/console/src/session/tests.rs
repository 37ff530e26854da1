//! Sessions in memory, with a stopped clock.

use tokio::io::{DuplexStream, duplex};
use tokio::time::sleep;

use super::*;
use crate::call::Call;

const MOMENT: Duration = Duration::from_secs(1);

/// The page's end and the backend's end of a session.
struct Ends {
    socket: WebSocketStream<DuplexStream>,
    calls: mpsc::Receiver<Call>,
}

impl Ends {
    async fn new(is_read_only: bool) -> Self {
        let ((page, server), (sender, calls)) = (duplex(1 << 16), mpsc::channel(1));
        tokio::spawn(run(server, Api::new(sender, is_read_only)));
        let socket = WebSocketStream::from_raw_socket(page, Role::Client, None).await;
        Self { socket, calls }
    }

    async fn send(&mut self, id: usize, verb: &str, body: &str) {
        let text = format!(r#"{{"id":{id},"verb":"{verb}","body":{body}}}"#);
        // The server may close the socket in the middle of a message.
        let _ = soon(self.socket.send(Message::text(text))).await;
    }

    /// Null if the socket is closed.
    async fn reply(&mut self) -> Value {
        match soon(self.socket.next()).await {
            Some(Ok(Message::Text(text))) => serde_json::from_str(&text).unwrap(),
            _ => Value::Null,
        }
    }

    async fn watch(&mut self, id: usize) -> mpsc::Sender<Answer> {
        self.send(id, "watch", VIEW).await;
        match soon(self.calls.recv()).await {
            Some(Call::Watch(_, answers)) => answers,
            other => panic!("{other:?}"),
        }
    }

    async fn assert_refused(&mut self, cause: &str) {
        let reply = self.reply().await;
        assert!(reply["failure"].to_string().contains(cause), "{reply}");
        assert!(reply["end"] == true && self.calls.is_empty());
    }
}

const VIEW: &str = r#"{"view":"overview"}"#;
const CHANGE: &str = r#"{"change":"redrive","topic":"t"}"#;

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(MOMENT, future).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn view_waits_for_its_page_and_holds_no_other_up() {
    let mut ends = Ends::new(false).await;
    let (slow, other) = (ends.watch(1).await, ends.watch(2).await);
    for number in 0..3 {
        let sent = timeout(MOMENT, slow.send(Ok(json!(number)))).await;
        assert_eq!(sent.is_ok(), number < 2);
    }
    assert_eq!(ends.reply().await["data"], 0);
    drop(other);
    assert_eq!(ends.reply().await, json!({"id": 2, "end": true}));
    ends.send(1, "next", "null").await;
    assert_eq!(ends.reply().await["data"], 1);
}

#[tokio::test(start_paused = true)]
async fn views_are_limited_and_stop_when_cancelled_or_left() {
    let (mut ends, mut views) = (Ends::new(false).await, Vec::new());
    for id in 1..=CALLS_MAX {
        views.push(ends.watch(id).await);
    }
    ends.send(100, "watch", VIEW).await;
    ends.assert_refused("16 open calls").await;
    ends.send(1, "cancel", "null").await;
    soon(views[0].closed()).await;
    views[0] = ends.watch(101).await;
    assert!(!views.iter().any(mpsc::Sender::is_closed));
    drop(ends.socket);
    for view in views {
        soon(view.closed()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn page_keeps_its_views_only_while_it_answers_and_reads() {
    for unread_bytes in [0, 1 << 17] {
        let mut ends = Ends::new(false).await;
        let view = ends.watch(1).await;
        for _ in 0..10 {
            sleep(HEARTBEAT_INTERVAL).await;
            assert_eq!(ends.reply().await, json!({"id": 0}));
            ends.send(0, "next", "null").await;
        }
        view.try_send(Ok("x".repeat(unread_bytes).into())).unwrap();
        sleep(SILENCE_MAX + HEARTBEAT_INTERVAL).await;
        soon(view.closed()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn refused_call_says_why_and_leaves_the_socket_open() {
    let unconfirmed = r#"{"change":"delete_topic","topic":"a","confirm":"b"}"#;
    for (verb, body, cause) in [
        ("change", CHANGE, "--read-only"),
        ("change", unconfirmed, "not confirmed"),
        ("watch", CHANGE, "missing field `view`"),
        ("watch", r#"{"view":"topic","topic":"\ud800"}"#, "escape"),
    ] {
        let mut ends = Ends::new(cause == "--read-only").await;
        ends.send(1, verb, body).await;
        ends.assert_refused(cause).await;
        ends.watch(2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_unreadable_or_oversized_request_closes_the_socket() {
    let oversized = CHANGE.to_owned() + &" ".repeat(REQUEST_BYTES_MAX);
    for (id, body) in [(1, CHANGE), (2, "{"), (2, &oversized)] {
        let mut ends = Ends::new(false).await;
        ends.send(1, "change", CHANGE).await;
        let _first = soon(ends.calls.recv()).await.unwrap();
        ends.send(id, "change", body).await;
        assert!(ends.reply().await.is_null() && ends.calls.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_console_reports_its_changes_and_completes_no_view() {
    let mut ends = Ends::new(false).await;
    let view = ends.watch(1).await;
    ends.send(2, "change", CHANGE).await;
    let Some(Call::Change(_, result)) = soon(ends.calls.recv()).await else {
        panic!("the change was not passed on");
    };
    ends.calls.close();
    drop(view);
    sleep(MOMENT).await;
    result.send(Ok(json!(7))).unwrap();
    assert_eq!(ends.reply().await, json!({"id": 2, "data": 7, "end": true}));
    assert!(ends.reply().await.is_null());
}
