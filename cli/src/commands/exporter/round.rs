//! One measurement of all groups.

use bytes::Bytes;
use qute_client::group::GroupLag;
use qute_client::{Client, Error};
use qute_metrics::Scrape;
use qute_metrics::exporter::*;
use tokio::time::Instant;

pub(super) fn before_the_first() -> Bytes {
    let mut scrape = Scrape::default();
    scrape.add(&COMPLETE, [], 0);
    scrape.to_string().into()
}

/// The text for `/metrics`, and the first reason why it lacks something. What is unknown has no series.
pub(super) async fn measure(client: &Client) -> (Bytes, Option<Error>) {
    let (began, mut scrape) = (Instant::now(), Scrape::default());
    let error = add_groups(client, &mut scrape).await.err();
    scrape.add(&COMPLETE, [], u8::from(error.is_none()));
    scrape.add(&ROUND_SECONDS, [], began.elapsed().as_secs_f64());
    (scrape.to_string().into(), error)
}

async fn add_groups(client: &Client, scrape: &mut Scrape) -> Result<(), Error> {
    let groups = client.groups();
    let listed = groups.list().await?;
    let names = Vec::from_iter(listed.iter().map(|it| it.group.as_str()));
    let mut first_error = None;
    for (name, lag) in names.iter().zip(groups.lags(&names).await?) {
        let error = match lag {
            Ok(lag) => add_group(name, lag, scrape),
            // It was deleted meanwhile.
            Err(error) if error.code() == "unknown_group" => None,
            Err(error) => Some(error),
        };
        first_error = first_error.or(error);
    }
    first_error.map_or(Ok(()), Err)
}

fn add_group(group: &str, lag: GroupLag, scrape: &mut Scrape) -> Option<Error> {
    scrape.add(&MEMBERS, [group], lag.members);
    for it in &lag.partitions {
        let Some(topic) = &it.partition.topic else {
            continue;
        };
        let labels = [group, topic, &it.partition.partition.to_string()];
        if let Some(offset) = it.committed {
            scrape.add(&COMMITTED_OFFSET, labels, offset);
        }
        if let Some(records) = it.lag {
            scrape.add(&LAG_RECORDS, labels, records);
        }
        if let Some(age) = it.age {
            scrape.add(&LAG_SECONDS, labels, age.as_secs_f64());
        }
    }
    lag.partitions.into_iter().find_map(|it| it.error)
}
