//! Checks the right to write before a batch is decompressed. That only saves work: the leader checks each batch again.

use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{ErrorKind, raw};
use qute_env::collections::HashMap;
use tokio::time::{Instant, timeout};

use super::job::Refusal;
use crate::context::Context;

/// The connection reads nothing meanwhile. Without an answer, the leader decides.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// A denial counts for so long, because one request can have thousands of batches.
const DENIAL_TIME: Duration = Duration::from_millis(100);
const TOPICS_MAX: usize = 10_000;

type Permit = Result<(), (Instant, Refusal)>;

/// Those of one caller, by topic.
#[derive(Default)]
struct Permits(Mutex<HashMap<String, Permit>>);

pub(super) async fn check(cx: &Context, topic: &str) -> Result<(), Refusal> {
    let permits = cx.caller.state(Permits::default);
    let known = permits.0.lock().get(topic).cloned();
    match known {
        Some(Ok(())) => return Ok(()),
        Some(Err((at, refusal))) if at.elapsed() < DENIAL_TIME => return Err(refusal),
        _ => {}
    }
    let checked = match timeout(ANSWER_WITHIN, raw::check_write(cx.client(), topic)).await {
        Ok(Err(error)) if error.kind() == ErrorKind::Denied => Err(Refusal::from(&error)),
        _ => Ok(()),
    };
    let mut permits = permits.0.lock();
    if permits.len() >= TOPICS_MAX {
        permits.clear();
    }
    permits.insert(
        topic.to_owned(),
        checked.clone().map_err(|it| (Instant::now(), it)),
    );
    checked
}

/// A batch was refused for good, so the right may have been taken away.
pub(super) fn forget(cx: &Context, topic: &str) {
    cx.caller.state(Permits::default).0.lock().remove(topic);
}
