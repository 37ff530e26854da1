//! How far the mirror is: a line on standard error, or with `--output json` and `jsonl` an object on standard output.

use std::convert::Infallible;
use std::time::Duration;

use serde_json::json;

use super::Mirroring;
use crate::args::Output;
use crate::output::{print_text, say};
use crate::text::counted;

const INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn report(mirroring: &Mirroring<'_>, output: Output) -> Infallible {
    let mut said = String::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (lag, copied) = (lag(mirroring).await, mirroring.copied.get());
        if matches!(output, Output::Json | Output::Jsonl) {
            let (records, seconds) = lag
                .map(|(records, age)| (records, age.as_secs_f64()))
                .unzip();
            // Copying goes on whether anybody reads this or not.
            let _ = print_text(&format!(
                "{}\n",
                json!({"copied": copied, "lag_records": records, "lag_seconds": seconds})
            ));
            continue;
        }
        let lag = lag.map_or("unknown".to_owned(), |(records, age)| {
            format!("{}, {} s", counted(records, "record"), age.as_secs())
        });
        let line = format!("copied {}; lag: {lag}", counted(copied, "record"));
        if line != said {
            say(&line);
            said = line;
        }
    }
}

/// The records that are not committed, and the age of the oldest one.
async fn lag(mirroring: &Mirroring<'_>) -> Option<(u64, Duration)> {
    let lag = mirroring
        .source
        .groups()
        .lags(&[&mirroring.group])
        .await
        .ok()?
        .pop()?
        .ok()?;
    let mut partitions = lag
        .partitions
        .iter()
        .filter(|it| it.partition.topic.is_some());
    partitions.try_fold((0, Duration::ZERO), |(records, age), it| {
        Some((records + it.lag?, age.max(it.age?)))
    })
}
