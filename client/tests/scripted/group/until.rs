//! A member with an end does not end while records are left that no live member reads.

use qute_client::RunPolicy;

use super::*;

async fn bounded(client: &Client) -> Consumer {
    group(client).until(Position::End).open().await.unwrap()
}

/// Adds a member that holds partition 0 and does nothing. Returns its id.
async fn seat_silent_member(fake: &Fake, client: &Client) -> Vec<u8> {
    join(client).await.close(LIMIT).await.unwrap();
    let join = fake.state.lock().groups.joins[0].clone();
    seat(fake, &join, 0..1);
    join.member_id.to_vec()
}

#[tokio::test(start_paused = true)]
async fn member_that_loses_its_session_reads_on_after_the_outage() {
    let (fake, client) = filled(10).await;
    let mut member = bounded(&client).await;
    acknowledge(&mut member, 3).await;
    member.control().commit().await.unwrap();
    begin_outage(&fake);
    sleep(13 * SECOND).await;
    let reading = tokio::spawn(read_to_end(member));
    sleep(SECOND).await;
    end_outage(&fake);
    assert_eq!(reading.await.unwrap(), Vec::from_iter(3..10));
}

#[tokio::test(start_paused = true)]
async fn member_waits_for_the_partitions_of_a_crashed_member() {
    for partitions in [1, 2] {
        let fake = Fake::start(1, partitions as usize).await;
        let client = fake.client().await;
        fill(&client, partitions, 0..10).await;
        let crashed = seat_silent_member(&fake, &client).await;
        let member = bounded(&client).await;
        let reading = tokio::spawn(read_to_end(member));
        sleep(10 * SECOND).await;
        fake.expire(GROUP, &crashed);
        assert_eq!(reading.await.unwrap(), Vec::from_iter(0..10));
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_crashed_member_begins_again_with_a_new_coordinator() {
    let fake = Fake::start(2, 1).await;
    let client = fake.client().await;
    fill(&client, 1, 0..10).await;
    let crashed = seat_silent_member(&fake, &client).await;
    let member = bounded(&client).await;
    let reading = tokio::spawn(read_to_end(member));
    sleep(9 * SECOND).await;
    fake.set_coordinator(GROUP, 2, 7);
    sleep(10 * SECOND).await;
    fake.expire(GROUP, &crashed);
    assert_eq!(reading.await.unwrap(), Vec::from_iter(0..10));
}

#[tokio::test(start_paused = true)]
async fn member_does_not_wait_for_partitions_without_unread_records() {
    for is_trimmed in [false, true] {
        let (fake, client) = filled(10).await;
        if is_trimmed {
            fake.change(|state| state.partition(0).log_start = 10);
        } else {
            read_to_end(bounded(&client).await).await;
        }
        seat_silent_member(&fake, &client).await;
        let member = bounded(&client).await;
        assert!(
            timeout(SECOND, read_to_end(member))
                .await
                .unwrap()
                .is_empty()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn member_leaves_unread_records_to_a_member_that_commits() {
    let (_fake, client) = filled(10).await;
    let mut other = join(&client).await;
    acknowledge(&mut other, 1).await;
    let reading = tokio::spawn(read_to_end(bounded(&client).await));
    sleep(SECOND).await;
    acknowledge(&mut other, 1).await;
    assert!(
        timeout(2 * SECOND, reading)
            .await
            .unwrap()
            .unwrap()
            .is_empty()
    );
}

/// Neither commits before its stream has ended, and there are more members than partitions.
#[tokio::test(start_paused = true)]
async fn live_members_that_wait_for_each_other_all_end() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    fill(&client, 2, 0..10).await;
    let mut members = futures::future::join_all([(); 3].map(|()| bounded(&client))).await;
    sleep(SECOND).await;
    let reading = members.iter_mut().map(StreamExt::collect::<Vec<_>>);
    let read = timeout(LIMIT, futures::future::join_all(reading)).await;
    let mut counts: Vec<_> = read.unwrap().iter().map(Vec::len).collect();
    counts.sort_unstable();
    assert_eq!(counts, [0, 5, 5]);
}

#[tokio::test(start_paused = true)]
async fn run_handles_a_record_whose_claim_is_lost_before_its_retry() {
    let (fake, client) = filled(1).await;
    let works_at = tokio::time::Instant::now() + 5 * SECOND;
    let handler = move |_| async move {
        let works = tokio::time::Instant::now() >= works_at;
        works.then_some(()).ok_or("not yet")
    };
    let member = bounded(&client).await;
    let run = tokio::spawn(member.run(RunPolicy::default(), handler, std::future::pending()));
    sleep(2 * SECOND).await;
    fake.expire_all(GROUP);
    let report = timeout(3 * LIMIT, run).await.expect("the run ends");
    assert_eq!(report.unwrap().unwrap().handled, 1);
    assert_eq!(fake.committed(GROUP, 0), Some(1));
}

#[tokio::test(start_paused = true)]
async fn last_batch_comes_again_if_it_is_returned() {
    let (_fake, client) = filled(3).await;
    let mut member = bounded(&client).await;
    let last = timeout(SECOND, member.next_batch(100, HOUR)).await.unwrap();
    last.unwrap().unwrap().retry_after(SECOND);
    assert_eq!(read_to_end(member).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn caught_up_does_not_succeed_by_a_lost_session_or_a_close() {
    let (fake, client) = filled(3).await;
    let member = join(&client).await;
    let control = member.control();
    let waiting = tokio::spawn(async move { control.caught_up().await });
    sleep(SECOND).await;
    fake.expire_all(GROUP);
    sleep(5 * SECOND).await;
    assert!(!waiting.is_finished());
    member.close(LIMIT).await.unwrap();
    assert_eq!(
        waiting.await.unwrap().unwrap_err().kind(),
        ErrorKind::Closed
    );
}
