//! Commits, and how they meet those of Qute's own clients.

use qute_client::Position;
use qute_client::group::{OffsetCommit, ResetPlan, ResetTo};
use tokio::time::{Instant, sleep, timeout};

use super::*;

#[test]
fn last_commit_holds_with_and_without_a_member_even_if_it_goes_back() -> Result<()> {
    setup().run(async |rig| {
        let mut kafka = prepare(rig).await?;
        let tool = Member::standalone("g");
        for (sent, kafka_reads, rust_reads) in [(7, 7, 7), (3, 3, 3), (-2, 0, 0), (-1, -1, 10)] {
            kafka.commit(&tool.commit(sent)).await?;
            assert_eq!(kafka.committed("g", "t", 0).await?.0, kafka_reads);
            let group = rig.client.groups().describe("g").await?;
            assert_eq!(
                (group.offsets[0].offset, group.members.len()),
                (rust_reads, 0)
            );
        }
        let member = Member::join(&mut kafka, "g").await?;
        let mut pipelined = Vec::new();
        for offset in [5, 9, 2, 8, 4] {
            pipelined.push(kafka.send(8, &member.commit(offset)).await?);
        }
        for pending in pipelined {
            check(kafka.receive(pending).await?.topics[0].partitions[0].error_code)?;
        }
        assert_eq!(
            error_of(&kafka.commit(&tool.commit(6)).await),
            Some(ResponseError::UnknownMemberId)
        );
        assert_eq!(
            error_of(&kafka.commit(&member.commit(-3)).await),
            Some(ResponseError::OffsetOutOfRange)
        );
        assert_eq!(kafka.committed("g", "t", 0).await?.0, 4);
        Ok(())
    })
}

#[test]
fn member_goes_on_when_its_topic_grows_or_is_recreated() -> Result<()> {
    setup().run(async |rig| {
        let mut kafka = prepare(rig).await?;
        let member = Member::join(&mut kafka, "g").await?;
        let both =
            requests::offset_commit("g", &member.id, member.generation, "t", &[(0, 5), (2, 1)]);
        assert_eq!(
            error_of(&kafka.commit(&both).await),
            Some(ResponseError::UnknownTopicOrPartition)
        );
        assert_eq!(kafka.committed("g", "t", 0).await?.0, 5);
        rig.client.grow_topic("t", 3).await?;
        kafka.commit(&both).await?;
        assert_eq!(kafka.committed("g", "t", 2).await?.0, 1);
        kafka.produce("t", 2, &Batch::of(["x"; 3])).await?;
        let lags = rig.client.groups().lag("g").await?;
        assert!(lags.iter().all(|it| it.waits_for.is_none()));
        assert_eq!(
            Vec::from_iter(lags.iter().map(|it| it.lag)),
            [Some(5), Some(10), Some(2)]
        );

        rig.client.delete_topic("t").await?;
        rig.create_topic("t", 1).await?;
        assert_eq!(kafka.committed("g", "t", 0).await?.0, -1);
        kafka.commit(&member.commit(0)).await?;
        assert_eq!(
            error_of(&tools::delete_offset(&mut kafka, "g", "t").await),
            Some(ResponseError::GroupSubscribedToTopic)
        );
        assert_eq!(kafka.committed("g", "t", 0).await?.0, 0);
        member.beat(&mut kafka).await
    })
}

#[test]
fn subscribed_partitions_have_lag_before_their_first_commit() -> Result<()> {
    setup().run(async |rig| {
        let (mut kafka, groups) = (prepare(rig).await?, rig.client.groups());
        let lags = async || {
            let all = groups.lag("g").await?;
            anyhow::Ok(Vec::from_iter(all.iter().map(|it| it.lag)))
        };
        let member = Member::join(&mut kafka, "g").await?;
        let waited = Duration::from_secs(20);
        sleep(waited).await;
        assert_eq!(lags().await?, [Some(10); 2]);
        for it in groups.lags(&["g"]).await?.remove(0)?.partitions {
            assert!(
                it.committed.is_none() && it.age > Some(waited / 2),
                "{it:?}"
            );
        }
        assert_eq!(kafka.committed("g", "t", 0).await?.0, -1);

        rig.gateways[0].start().await?;
        let mut kafka = return_to(rig, 0, &member).await?;
        kafka.commit(&member.commit(4)).await?;
        rig.client.grow_topic("t", 3).await?;
        kafka.produce("t", 2, &Batch::of(["x"; 3])).await?;
        assert_eq!(lags().await?, [Some(6), Some(10), Some(3)]);
        // A consumer that is no member may read partition 0 alone.
        member.leave(&mut kafka).await?;
        assert_eq!(lags().await?, [Some(6), None, None]);
        Ok(())
    })
}

#[test]
fn stopped_group_changes_between_kafka_and_rust_at_once_and_keeps_its_offsets() -> Result<()> {
    setup().run(async |rig| {
        const MISLEADING: &str = "done=0+3;writer=7;limit=9;out=";
        let mut kafka = prepare(rig).await?;
        let rust = || {
            rig.client
                .consumer("t")
                .group("g")
                .start(Position::End)
                .start_at(("t", 1), Position::End)
                .open()
        };
        let member = Member::join(&mut kafka, "g").await?;
        let mut commit = member.commit(4);
        commit.topics[0].partitions[0].committed_metadata = Some(text(MISLEADING));
        kafka.commit(&commit).await?;
        assert_eq!(kafka.committed("g", "t", 0).await?, (4, MISLEADING.into()));
        assert_eq!(
            rust().await.err().map(|it| it.code()),
            Some("inconsistent_assignor")
        );

        let began = Instant::now();
        member.leave(&mut kafka).await?;
        let mut consumer = rust().await?;
        let first = timeout(LONG, consumer.next()).await?.unwrap()?;
        assert_eq!(first.offset, 4);
        first.ack();
        assert_eq!(
            error_of(&Member::join(&mut kafka, "g").await),
            Some(ResponseError::InconsistentGroupProtocol)
        );
        consumer.close(LONG).await?;
        Member::join(&mut kafka, "g").await?;
        assert_eq!(kafka.committed("g", "t", 0).await?, (5, String::new()));
        assert_eq!(kafka.committed("g", "t", 1).await?, (10, String::new()));
        assert!(began.elapsed() < Duration::from_secs(2));
        Ok(())
    })
}

#[test]
fn stopped_queues_and_transforms_are_refused_and_stay_as_they_are() -> Result<()> {
    setup().run(async |rig| {
        let (mut kafka, groups) = (prepare(rig).await?, rig.client.groups());
        let mut worker = rig
            .client
            .consumer("t")
            .queue("queue")
            .start(Position::Start)
            .open()
            .await?;
        timeout(LONG, worker.next()).await?.unwrap()?.ack();
        worker.close(LONG).await?;
        let plan = OffsetCommit::new("t", 0, 2).metadata("writer=7;limit=9;out=");
        groups.commit("transform", [plan]).await?;
        for name in ["queue", "transform"] {
            let before = groups.offsets(name).await?;
            let commit = Member::standalone(name).commit(9);
            let errors = [
                error_of(&kafka.commit(&commit).await),
                error_of(&Member::join(&mut kafka, name).await),
                error_of(&kafka.commit(&commit).await),
                error_of(&tools::delete_offset(&mut kafka, name, "t").await),
            ];
            assert_eq!(
                errors,
                [Some(ResponseError::InconsistentGroupProtocol); 4],
                "{name}"
            );
            assert_eq!(groups.offsets(name).await?, before);
        }
        assert_eq!(
            error_of(&Member::join(&mut kafka, "kafka-gateways").await),
            Some(ResponseError::InvalidGroupId)
        );
        Ok(())
    })
}

#[test]
fn forced_reset_evicts_members_that_never_committed_and_outlasts_their_last_commit() -> Result<()> {
    simulate(async |rig| {
        let mut kafka = prepare(rig).await?;
        let member = Member::join(&mut kafka, "g").await?;
        let reset = rig
            .client
            .groups()
            .reset("g", ResetPlan::new(ResetTo::Start).topic("t"))
            .await?;
        assert_eq!(reset.execute().await.unwrap_err().code(), "group_not_empty");
        reset.force().execute().await?;
        assert!(kafka.commit(&member.commit(9)).await.is_err());
        member
            .beat_until(&mut kafka, ResponseError::UnknownMemberId)
            .await?;
        assert!(
            kafka
                .commit(&Member::standalone("g").commit(9))
                .await
                .is_err()
        );
        let member = Member::join(&mut kafka, "g").await?;
        assert_eq!(kafka.committed("g", "t", 0).await?.0, 0);
        kafka.commit(&member.commit(1)).await
    })
}

#[test]
fn forced_reset_outlasts_a_member_that_learns_late_and_finishes_its_batch() -> Result<()> {
    setup().run(async |rig| {
        let mut kafka = prepare(rig).await?;
        let member = Member::join(&mut kafka, "g").await?;
        kafka.commit(&member.commit(5)).await?;
        let plan = ResetPlan::new(ResetTo::Start).topic("t");
        let reset = rig.client.groups().reset("g", plan).await?;
        reset.force().execute().await?;
        sleep(Duration::from_secs(40)).await;
        let unknown = Some(ResponseError::UnknownMemberId);
        assert_eq!(error_of(&member.beat(&mut kafka).await), unknown);
        sleep(Duration::from_secs(8)).await;
        let last = Member::standalone("g").commit(9);
        assert_eq!(error_of(&kafka.commit(&last).await), unknown);
        assert_eq!(kafka.committed("g", "t", 0).await?.0, 0);
        Ok(())
    })
}

#[test]
fn offset_fetch_during_an_outage_fails_for_the_group_and_each_partition() -> Result<()> {
    setup().run(async |rig| {
        let mut kafka = prepare(rig).await?;
        let member = Member::join(&mut kafka, "g").await?;
        kafka.commit(&member.commit(5)).await?;
        rig.cut_off(&[0]);
        let expected = ResponseError::NotCoordinator.code();
        for (version, topic) in [(1, "t"), (7, "never-looked-up")] {
            let answer = kafka
                .call(version, &requests::offset_fetch("g", topic, &[0]))
                .await?;
            assert_eq!(answer.topics[0].partitions[0].error_code, expected);
            assert!(version == 1 || answer.error_code == expected);
        }
        assert_eq!(
            error_of(&member.beat(&mut kafka).await),
            Some(ResponseError::NotCoordinator)
        );
        rig.cut_off(&[]);
        let mut kafka = return_to(rig, 0, &member).await?;
        assert_eq!(kafka.committed("g", "t", 0).await?.0, 5);
        kafka.commit(&member.commit(6)).await
    })
}

#[test]
fn commit_needs_read_for_each_topic_and_more_as_a_compactor() -> Result<()> {
    Setup {
        tls: true,
        ..setup()
    }
    .run(async |rig| {
        let mut root = prepare(rig).await?;
        rig.create_topic("secret", 1).await?;
        let rules = [
            ("describe", "topic:*"),
            ("read", "topic:t"),
            ("read", "group:*"),
        ];
        let token = rig.add_user("reader", &rules).await?;
        let mut kafka = rig.connect_as(0, &token).await?;
        let denied = ResponseError::TopicAuthorizationFailed.code();
        for (member, of_t, stored) in [
            (Member::standalone("alone"), 0, 5),
            (Member::join(&mut kafka, "g").await?, 0, 5),
            (Member::standalone("qute-compact"), denied, -1),
        ] {
            let mut request = member.commit(5);
            request
                .topics
                .extend(requests::offset_commit("", "", -1, "secret", &[(0, 5)]).topics);
            let answers = kafka.call(8, &request).await?.topics;
            let codes = Vec::from_iter(answers.iter().map(|it| it.partitions[0].error_code));
            assert_eq!(codes, [of_t, denied], "{}", member.group);
            assert_eq!(root.committed(&member.group, "t", 0).await?.0, stored);
            assert_eq!(root.committed(&member.group, "secret", 0).await?.0, -1);
        }
        Ok(())
    })
}

#[test]
fn offset_fetch_for_more_metadata_than_fit_into_memory_postpones_some_groups() -> Result<()> {
    let setup = Setup {
        configure: |it| it.limits.memory_bytes = 1 << 20,
        ..Setup::default()
    };
    setup.run(async |rig| {
        let mut kafka = prepare(rig).await?;
        let mut request = messages::OffsetFetchRequest::default();
        for number in 0..20 {
            let name = format!("g{number}");
            let mut commit = Member::standalone(&name).commit(3);
            commit.topics[0].partitions[0].committed_metadata = Some(text(&"m".repeat(4000)));
            kafka.commit(&commit).await?;
            let group = messages::offset_fetch_request::OffsetFetchRequestGroup::default();
            request
                .groups
                .push(group.with_group_id(text(&name)).with_topics(None));
        }
        for is_last in [false, true] {
            for group in kafka.call(8, &request).await?.groups {
                if check(group.error_code) != Err(ResponseError::CoordinatorLoadInProgress) {
                    assert_eq!(group.topics[0].partitions[0].committed_offset, 3);
                    request.groups.retain(|it| it.group_id != group.group_id);
                }
            }
            assert_eq!(request.groups.is_empty(), is_last);
        }
        Ok(())
    })
}
