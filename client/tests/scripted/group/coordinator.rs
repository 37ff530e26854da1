//! Coordinators move, streams break: nothing is lost by it.

use super::*;

/// Reads on. Nothing but the record may come.
async fn reads_on(member: &mut Consumer, client: &Client, written: u32) {
    write(client, 0, written).await;
    match next(member).await {
        Event::Batch(batch) => {
            assert_eq!(values(&batch), [written]);
            assert!(batch.ack());
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn member_follows_a_coordinator_that_moves_and_loses_nothing() {
    let fake = Fake::start(3, 1).await;
    let client = fake.client().await;
    let mut member = join(&client).await;
    next(&mut member).await;
    for turn in 1..6 {
        let joins = fake.state.lock().groups.joins.len();
        reads_on(&mut member, &client, turn).await;
        fake.set_coordinator(GROUP, u64::from(turn) % 3 + 1, 10 + u64::from(turn));
        until("the member resumes", || {
            fake.state.lock().groups.joins.len() > joins
        })
        .await;
        reads_on(&mut member, &client, 100 + turn).await;
        member.control().commit().await.unwrap();
        assert_eq!(fake.committed(GROUP, 0), Some(u64::from(turn) * 2));
    }
    let joins = fake.state.lock().groups.joins.clone();
    let first = &joins[0];
    let is_same =
        |join: &qute_proto::v1::Join| (join.member_epoch, &join.member_id) == (1, &first.member_id);
    assert!(joins.iter().all(is_same));
    assert_eq!(fake.group(GROUP).generation(), 1);
}

#[tokio::test(start_paused = true)]
async fn member_whose_streams_are_cut_resumes_and_loses_nothing() {
    let fake = Fake::start(2, 1).await;
    let client = fake.client().await;
    let mut member = join(&client).await;
    next(&mut member).await;
    for turn in 1..6 {
        let joins = fake.state.lock().groups.joins.len();
        fake.cut_sessions();
        reads_on(&mut member, &client, turn).await;
        until("the member resumes", || {
            fake.state.lock().groups.joins.len() > joins
        })
        .await;
    }
    let joins = fake.state.lock().groups.joins.clone();
    assert!(joins.iter().all(|join| join.member_epoch == 1));
    let commits = fake.state.lock().groups.commits.clone();
    assert!(commits.is_sorted(), "offsets never go back: {commits:?}");
}

#[tokio::test(start_paused = true)]
async fn coordinator_that_is_not_ready_is_asked_again() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fake.change(|state| {
        for code in [
            qute_proto::v1::ErrorCode::NotReady,
            qute_proto::v1::ErrorCode::NotLeader,
            qute_proto::v1::ErrorCode::OutcomeUnknown,
        ] {
            state.groups.refuse_join.push_back(fake::error(code));
        }
    });
    let mut member = join(&client).await;
    assert_eq!(assigned(next(&mut member).await), partitions([0]));
    assert_eq!(fake.state.lock().groups.joins.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn close_is_carried_out_over_a_stream_that_breaks() {
    let fake = Fake::start(2, 1).await;
    let client = fake.client().await;
    fill(&client, 1, 0..3).await;
    let mut member = client.consumer(TOPIC).group(GROUP).open().await.unwrap();
    for _ in 0..3 {
        assert!(member.next().await.unwrap().unwrap().ack());
    }
    fake.cut_sessions();
    member.close(LIMIT).await.unwrap();
    assert_eq!(fake.committed(GROUP, 0), Some(3));
    assert!(fake.group(GROUP).members().is_empty());
}

#[tokio::test(start_paused = true)]
async fn close_that_nobody_answers_ends_by_its_limit() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let member = join(&client).await;
    fake.change(|state| {
        let refusal = || fake::error(qute_proto::v1::ErrorCode::NotReady);
        let refusals = (0..10_000).map(|_| refusal());
        state.groups.refuse_join.extend(refusals);
    });
    fake.cut_sessions();
    until("the stream is gone", || {
        fake.state.lock().groups.joins.len() > 1
    })
    .await;
    let error = member.close(Duration::from_millis(100)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
}

#[tokio::test(start_paused = true)]
async fn each_request_for_offsets_has_its_own_time_limit() {
    let fake = Fake::start(1, 1_100).await;
    let client = fake.client().await;
    fake.change(|state| state.groups.delay = 2 * SECOND);
    let mut member = group(&client).start(Position::End).open().await.unwrap();
    assert!(matches!(next(&mut member).await, Event::Assigned(_)));
}
