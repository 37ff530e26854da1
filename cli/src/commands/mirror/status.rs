//! How far the mirror is: a line on standard error, or with `--output json` and `jsonl` an object on standard output.

use std::convert::Infallible;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use serde_json::json;

use super::Mirroring;
use crate::args::Output;
use crate::output::{print_text, say};
use crate::text::counted;

const INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn report(mirroring: &Mirroring<'_>, output: Output) -> Infallible {
    let objects = matches!(output, Output::Json | Output::Jsonl).then(printer);
    let (mut said_line, mut said_obstacle) = (None, None);
    let (mut copied_before, mut was_behind) = (0, false);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let ((records, age), copied) = (lag(mirroring).await, mirroring.copied.get());
        let is_behind = records > Some(0);
        let obstacle = match was_behind && is_behind && copied == copied_before {
            true => Some(obstacle(mirroring).await),
            false => None,
        };
        (copied_before, was_behind) = (copied, is_behind);
        say_once(obstacle, &mut said_obstacle);
        if let Some(objects) = &objects {
            let seconds = age.map(|it| it.as_secs_f64());
            let object = json!({"copied": copied, "lag_records": records, "lag_seconds": seconds});
            let _ = objects.try_send(format!("{object}\n"));
            continue;
        }
        let records = records.map_or("unknown".to_owned(), |it| counted(it, "record"));
        let age = age.map_or(String::new(), |it| format!(", {} s", it.as_secs()));
        let line = format!("copied {}; lag: {records}{age}", counted(copied, "record"));
        say_once(Some(line), &mut said_line);
    }
}

/// Prints on a thread of its own, so that copying goes on whether anybody reads standard output or not.
fn printer() -> SyncSender<String> {
    let (send, lines) = sync_channel::<String>(1);
    std::thread::spawn(move || lines.iter().try_for_each(|it| print_text(&it).map(drop)));
    send
}

fn say_once(line: Option<String>, said: &mut Option<String>) {
    if line != *said {
        line.iter().for_each(say);
        *said = line;
    }
}

/// The producer retries without a word.
async fn obstacle(mirroring: &Mirroring<'_>) -> String {
    match mirroring.destination.greeting(None).await {
        Err(error) if error.code() == "wrong_cluster" => {
            "warning: nothing is copied: the destination is another cluster now; start the mirror again to fill that one".to_owned()
        }
        Err(error) => format!("warning: nothing is copied: destination: {error}"),
        Ok(_) if !mirroring.has_had_partitions.get() => {
            "note: waiting as a standby, while another mirror has the partitions".to_owned()
        }
        Ok(_) => "warning: nothing is copied; if that lasts, `qute doctor` of one of the clusters says why".to_owned(),
    }
}

/// The records that are not committed, and the age of the oldest one, as far as these are known.
async fn lag(mirroring: &Mirroring<'_>) -> (Option<u64>, Option<Duration>) {
    let lags = mirroring.source.groups().lags(&[&mirroring.group]).await;
    let Some(mut lag) = lags.ok().and_then(|mut it| it.pop()?.ok()) else {
        return (None, None);
    };
    lag.partitions.retain(|it| mirroring.copies(&it.partition));
    let mut ages = lag.partitions.iter().map(|it| it.age);
    (
        lag.partitions.iter().map(|it| it.lag).sum(),
        ages.try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?))),
    )
}
