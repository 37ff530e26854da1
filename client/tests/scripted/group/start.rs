//! Where a group begins a partition that it has no offset of.

use qute_client::OutOfRange;
use qute_client::group::OffsetCommit;

use super::*;

fn from_end(client: &Client) -> ConsumerBuilder {
    group(client).start(Position::End).until(Position::End)
}

async fn read_from_end(fake: &Fake) -> Vec<u32> {
    read_to_end(from_end(&fake.client().await).open().await.unwrap()).await
}

/// Adds a second partition, and writes 10..14 to both.
async fn grow(fake: &Fake) {
    fake.change(|state| {
        state.cluster_index += 1;
        let partition = fake::Partition {
            leader: (1, 5),
            ..fake::Partition::default()
        };
        state.topics.get_mut(TOPIC).unwrap().1.push(partition);
    });
    fill(&fake.client().await, 2, 10..14).await;
}

/// As if the member had crashed before its first commit of partition 1.
fn forget_second_offset(fake: &Fake) {
    fake.change(|state| force_reset(state, 1, None));
}

#[tokio::test(start_paused = true)]
async fn partition_added_while_the_group_is_stopped_is_read_from_its_start() {
    let (fake, _client) = filled(10).await;
    assert!(read_from_end(&fake).await.is_empty());
    grow(&fake).await;
    assert_eq!(read_from_end(&fake).await, [10, 11, 12, 13]);
    forget_second_offset(&fake);
    assert_eq!(read_from_end(&fake).await, [11, 13]);
}

#[tokio::test(start_paused = true)]
async fn partition_above_commits_without_a_partition_count_is_read_from_its_start() {
    let (fake, client) = filled(10).await;
    let commit = [OffsetCommit::new(TOPIC, 0, 10)];
    client.groups().commit(GROUP, commit).await.unwrap();
    grow(&fake).await;
    assert_eq!(read_from_end(&fake).await, [10, 11, 12, 13]);
}

#[tokio::test(start_paused = true)]
async fn start_is_not_guessed_while_the_commits_cannot_be_fetched() {
    let (fake, _client) = filled(10).await;
    read_from_end(&fake).await;
    grow(&fake).await;
    fake.change(|state| state.groups.silent = Some(1));
    let member = from_end(&fake.client().await).open().await.unwrap();
    sleep(100 * SECOND).await;
    end_outage(&fake);
    assert_eq!(read_to_end(member).await, [10, 11, 12, 13]);
}

#[tokio::test(start_paused = true)]
async fn partition_as_old_as_the_group_begins_at_the_configured_start() {
    let (fake, _client) = filled(10).await;
    grow(&fake).await;
    assert!(read_from_end(&fake).await.is_empty());
    forget_second_offset(&fake);
    assert!(read_from_end(&fake).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn start_that_was_looked_up_is_committed_at_once() {
    let epoch = Position::Time(std::time::UNIX_EPOCH);
    for (start, offset) in [(Position::End, 10), (Position::Tail(2), 8), (epoch, 0)] {
        let (fake, client) = filled(10).await;
        let builder = group(&client).start(start).commit_interval(HOUR);
        let _member = builder.open().await.unwrap();
        until("it is committed", || {
            fake.committed(GROUP, 0) == Some(offset)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn start_that_fails_as_out_of_range_commits_nothing() {
    for start in [1000, 1] {
        let (fake, client) = filled(3).await;
        fake.change(|state| state.partition(0).log_start = 2);
        let builder = group(&client).start(Position::Offset(start));
        let mut member = builder.out_of_range(OutOfRange::Fail).open().await.unwrap();
        assert!(matches!(
            member.next().await,
            Some(Err(ReadError::Fatal(_)))
        ));
        sleep(SECOND).await;
        member.close(LIMIT).await.unwrap();
        assert_eq!(fake.committed(GROUP, 0), None);
    }
}
