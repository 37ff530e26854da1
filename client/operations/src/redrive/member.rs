//! A run in a group that has members, and so takes only the commits of a member.

use qute_client::{Event, Position};

use super::partitions::{CHUNK_RECORDS, Partitions};
use super::progress::{Progress, Scan};
use super::writer::Writer;
use super::{Request, STOP_LIMIT};
use crate::error::{Error, failure};

impl Partitions<'_> {
    pub(super) async fn read_as_member(&self, writer: &mut Writer<'_>) -> Result<(), Error> {
        let Request { topic, group, .. } = self.request;
        let member = self
            .client
            .consumer(topic)
            .group(group)
            // A letter that cannot go back must not hold up added partitions.
            .keep_key_order(false)
            .start(Position::Start)
            .until(Position::End);
        let mut member = self.patiently(member.open()).await?;
        // Letters that cannot go back stay open, so no commit passes them.
        let mut left = Vec::new();
        let read = async {
            while let Some(event) = self
                .patiently(async { Ok(member.next_event().await.transpose()?) })
                .await?
            {
                let mut rest = match event {
                    Event::Batch(batch) => batch,
                    Event::Failed(_, error) if !error.is_retriable() => {
                        return Err(failure(&error));
                    }
                    Event::OffsetReset {
                        partition,
                        from,
                        to,
                    } if to <= from => {
                        self.warn_of_fork(partition.partition, to);
                        continue;
                    }
                    _ => continue,
                };
                while let Some(first) = rest.first().map(|it| it.offset) {
                    let later = rest.split_off(CHUNK_RECORDS);
                    let chunk = std::mem::replace(&mut rest, later);
                    let mut scan = Scan::new(Progress::default().starting_at(first));
                    let written = writer.take(&chunk, &mut scan).await;
                    for letter in chunk {
                        match scan.has_done(letter.offset) {
                            true => _ = letter.ack(),
                            false => left.push(letter),
                        }
                    }
                    written?;
                }
            }
            Ok(())
        };
        let read = read.await;
        read.and(
            member
                .close(STOP_LIMIT)
                .await
                .map_err(|error| failure(&error)),
        )
    }
}
