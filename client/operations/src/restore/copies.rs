//! Topics that have the name of a saved one, and records from an import, a mirror or new producers.
//!
//! A copy begins at offset 0. If it lacks records of the original, the later ones can have lower offsets, and a saved
//! position would pass unread records.

use qute_client::{Client, OffsetSpec};

use super::{positions, present_topics};
use crate::backup::document::ClusterBackup;
use crate::error::{Error, failure};
use crate::observer::Observer;

/// Rewinds the positions in each copy whose offsets can be seen to differ, and warns of the other copies.
pub(super) async fn check(
    client: &Client,
    backup: &mut ClusterBackup,
    observer: &dyn Observer,
) -> Result<(), Error> {
    let present = qute_client::raw::await_cluster_id(client)
        .await
        .map_err(|error| failure(&error))?;
    let is_same_cluster = present.to_string() == backup.cluster_id;
    for (name, topic) in present_topics(client, observer).await? {
        let log = backup.logs.get(&name);
        let is_original = log.map_or(is_same_cluster, |it| it.topic_id == topic.id.to_string());
        let Some(saved) = backup
            .topics
            .get(&name)
            .filter(|_| !is_original && !positions::readers(backup, &name).is_empty())
        else {
            continue;
        };
        let queries =
            Vec::from_iter((0..topic.key_ranges.partitions()).map(|it| (it, OffsetSpec::End)));
        // Without an answer, the copy does not count as whole, and only its own groups fail.
        let ends = client
            .list_offsets(&name, &queries)
            .await
            .unwrap_or_default();
        if ends.iter().map(|it| it.high_watermark).max() == Some(0) {
            continue;
        }
        let can_be_whole = |partition: u32| {
            let both =
                positions::saved_log(backup, &name, partition).zip(ends.get(partition as usize));
            both.is_some_and(|(saved, copy)| saved.start == 0 && saved.end <= copy.high_watermark)
        };
        if log.is_none() || (0..saved.partitions).all(can_be_whole) {
            observer.warn(format_args!(
                "topic {name} is not the one of the backup: unless each record has its old offset, restored groups skip records; \
                 `qute group reset GROUP --topic {name} --to start` prevents that"
            ));
        } else {
            positions::rewind(backup, &name);
            observer.warn(format_args!(
                "topic {name} is not the one of the backup, and its records can have other offsets: restored groups begin at its \
                 start, and repeat what they had finished; --same-offsets takes the saved offsets instead"
            ));
        }
    }
    Ok(())
}
