//! `close` and `commit` succeed only if the group has stored what is acknowledged.

use super::*;

/// A member that has acknowledged three of ten records, and has not committed them.
async fn uncommitted(instance: &str) -> (Fake, Client, Consumer) {
    let (fake, client) = filled(10).await;
    let builder = group(&client).instance(instance).commit_interval(HOUR);
    let mut member = builder.open().await.unwrap();
    acknowledge(&mut member, 3).await;
    (fake, client, member)
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_the_lease_ends_before_the_last_commit() {
    for instance in ["", "one"] {
        let (fake, _client, member) = uncommitted(instance).await;
        begin_outage(&fake);
        sleep(SECOND).await;
        assert_eq!(
            member.close(HOUR).await.unwrap_err().kind(),
            ErrorKind::Timeout
        );
        assert_eq!(fake.committed(GROUP, 0), None);
    }
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_acknowledgements_were_lost_with_the_session() {
    let (fake, _client, member) = uncommitted("").await;
    begin_outage(&fake);
    sleep(13 * SECOND).await;
    end_outage(&fake);
    sleep(13 * SECOND).await;
    assert_eq!(
        member.close(HOUR).await.unwrap_err().kind(),
        ErrorKind::Fenced
    );
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_the_last_acknowledgement_came_too_late() {
    let (fake, _client, mut member) = uncommitted("").await;
    member.control().commit().await.unwrap();
    let last = member.next().await.unwrap().unwrap();
    begin_outage(&fake);
    sleep(13 * SECOND).await;
    assert!(!last.ack());
    assert_eq!(
        member.close(HOUR).await.unwrap_err().kind(),
        ErrorKind::Fenced
    );
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_the_last_commit_is_refused() {
    let (fake, _client, member) = uncommitted("one").await;
    // The member gets no update before it commits.
    force_reset(&mut fake.state.lock(), 0, Some(0));
    assert_eq!(
        member.close(HOUR).await.unwrap_err().kind(),
        ErrorKind::Fenced
    );
}

#[tokio::test(start_paused = true)]
async fn close_succeeds_if_only_the_answer_to_the_last_commit_is_lost() {
    let (fake, _client, member) = uncommitted("").await;
    fake.change(|state| state.groups.mute_commits = true);
    member.close(LIMIT).await.unwrap();
    assert_eq!(fake.committed(GROUP, 0), Some(3));
}

#[tokio::test(start_paused = true)]
async fn close_succeeds_after_the_records_of_a_lost_session_were_read_again() {
    let (fake, _client, mut member) = uncommitted("").await;
    fake.expire_all(GROUP);
    sleep(SECOND).await;
    acknowledge(&mut member, 10).await;
    member.close(LIMIT).await.unwrap();
    assert_eq!(fake.committed(GROUP, 0), Some(10));
}

#[tokio::test(start_paused = true)]
async fn commit_fails_if_the_session_is_lost_before_or_meanwhile() {
    for outage in [8, 13] {
        let (fake, _client, member) = uncommitted("").await;
        begin_outage(&fake);
        sleep(outage * SECOND).await;
        assert_eq!(
            member.control().commit().await.unwrap_err().kind(),
            ErrorKind::Fenced
        );
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_close_commits_in_the_background() {
    let (fake, _client, member) = uncommitted("").await;
    assert!(member.close(LIMIT).now_or_never().is_none());
    until("it has left", || fake.group(GROUP).members().is_empty()).await;
    assert_eq!(fake.committed(GROUP, 0), Some(3));
}

#[tokio::test(start_paused = true)]
async fn control_closes_a_consumer_that_waits_in_another_task() {
    for in_group in [false, true] {
        let (fake, client) = filled(3).await;
        let builder = if in_group {
            group(&client)
        } else {
            client.consumer(TOPIC)
        };
        let mut consumer = builder.commit_interval(HOUR).open().await.unwrap();
        acknowledge(&mut consumer, 1).await;
        let held = consumer.next().await.unwrap().unwrap();
        let control = consumer.control();
        let reading = tokio::spawn(async move {
            assert!(consumer.next_batch(10, HOUR).await.is_none());
            consumer.close(LIMIT).await
        });
        sleep(SECOND).await;
        control.close(LIMIT).await.unwrap();
        assert_eq!(fake.committed(GROUP, 0), in_group.then_some(1));
        assert_eq!(held.ack(), !in_group);
        timeout(SECOND, reading).await.unwrap().unwrap().unwrap();
        until("nothing is fetched", || {
            fake.state.lock().fetch.sessions == 0
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn control_ends_a_run_that_waits_for_a_retry() {
    let (fake, _client, member) = uncommitted("").await;
    let (control, policy) = (member.control(), qute_client::RunPolicy::default());
    let run =
        tokio::spawn(member.run(policy, |_| async { Err("not yet") }, std::future::pending()));
    sleep(LIMIT).await;
    control.close(LIMIT).await.unwrap();
    timeout(SECOND, run).await.unwrap().unwrap().unwrap();
    assert_eq!(fake.committed(GROUP, 0), Some(3));
}

#[tokio::test(start_paused = true)]
async fn client_closes_its_consumers_and_refuses_later_requests() {
    for is_dropped in [false, true] {
        let (fake, client, member) = uncommitted("").await;
        let member = (!is_dropped).then_some(member);
        let clone = client.clone();
        tokio::spawn(async move { clone.close(LIMIT).await })
            .await
            .unwrap()
            .unwrap();
        assert_eq!(fake.committed(GROUP, 0), Some(3));
        assert!(fake.group(GROUP).members().is_empty());
        if let Some(mut member) = member {
            assert!(member.next().await.is_none());
        }
        let errors = [
            group(&client).open().await.unwrap_err(),
            client.list_topics().await.unwrap_err(),
            client.describe_topic(TOPIC).await.unwrap_err(),
            client.delete_topic(TOPIC).await.unwrap_err(),
            client.groups().lag(GROUP).await.unwrap_err(),
        ];
        assert_eq!(errors.map(|error| error.kind()), [ErrorKind::Closed; 5]);
    }
}

#[tokio::test(start_paused = true)]
async fn client_reports_a_commit_that_is_not_stored() {
    let (fake, client, _member) = uncommitted("").await;
    begin_outage(&fake);
    sleep(SECOND).await;
    assert_eq!(
        client.close(SECOND).await.unwrap_err().kind(),
        ErrorKind::Timeout
    );
}

#[tokio::test(start_paused = true)]
async fn client_flushes_and_closes_its_producers() {
    let (fake, client) = filled(0).await;
    let producer = client
        .producer(ProducerConfig::default().linger(LIMIT))
        .unwrap();
    drop(
        producer
            .enqueue(Record::to(TOPIC).value("7"))
            .await
            .unwrap(),
    );
    client.close(SECOND).await.unwrap();
    assert_eq!(fake.values(0), ["7"]);
    let refused = producer.send(Record::to(TOPIC)).await.unwrap_err();
    assert_eq!(refused.cause().kind(), ErrorKind::Closed);
    let refused = client.producer(ProducerConfig::default()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn commit_reports_lost_acknowledgements_once_unless_they_were_repeated() {
    for (repeated, expected) in [(1, Err(ErrorKind::Fenced)), (3, Ok(()))] {
        let (fake, _client, mut member) = uncommitted("").await;
        fake.expire_all(GROUP);
        sleep(SECOND).await;
        acknowledge(&mut member, repeated).await;
        let control = member.control();
        assert_eq!(
            control.commit().await.map_err(|error| error.kind()),
            expected
        );
        control.commit().await.unwrap();
    }
}
