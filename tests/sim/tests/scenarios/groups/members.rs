//! Members in raw gRPC: joining, sharing partitions, dying, taking places over.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use qute_proto::ids::MemberId;
use qute_proto::v1::session_request::Request;
use qute_proto::v1::{self, ErrorCode, GroupState};

use super::wire::{FOREVER_MS, Group, TOPIC_ID, WireMember, assignor, code, join, outcomes};
use crate::harness::*;

/// Commits on the session's stream, without waiting for the answer.
fn send_commit(member: &mut WireMember, offsets: Vec<v1::OffsetCommit>) -> u64 {
    member.begin(|correlation_id| {
        Request::Commit(v1::Commit {
            correlation_id,
            offsets,
        })
    })
}

async fn commit_result(member: &mut WireMember, id: u64) -> Result<v1::CommitOffsetsResponse> {
    let done = member.result(id).await?;
    Ok(v1::CommitOffsetsResponse {
        // With results, it is the error of one of them.
        error: done.error.filter(|_| done.offsets.is_empty()),
        results: done.offsets,
    })
}

#[test]
fn two_members_share_partitions_commit_and_leave() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut first = group.start(join("g", FOREVER_MS)).await?;
        let joined = first.joined.unwrap();
        assert!(joined.coordinator_epoch > 0);
        assert_eq!(joined.session_timeout_ms, FOREVER_MS);
        first.take_all().await?;
        let epochs: Vec<(u32, u64)> = (0..4).map(|partition| (partition, 1)).collect();
        assert_eq!(first.claims(), epochs);
        assert_eq!(first.update.assigned_generation, first.update.generation);
        let answer = first.commit(&[(0, 1, 10), (1, 1, 11), (2, 1, 12)]).await?;
        assert_eq!(outcomes(&answer), [Ok(10), Ok(11), Ok(12)]);
        // A commit never goes back, and is answered with what is in force.
        let answer = first.commit(&[(0, 1, 4), (3, 2, 1)]).await?;
        assert_eq!(outcomes(&answer), [Ok(10), Err(ErrorCode::ClaimFenced)]);

        // Nobody pauses: the first keeps its claims until it gives them up.
        let mut second = group.start(join("g", FOREVER_MS)).await?;
        let task = first.asked_about(2).await?;
        assert_eq!(task.assignor, Some(assignor(1)));
        assert_eq!(first.claims(), epochs);
        let ids = (first.join.member_id.clone(), second.join.member_id.clone());
        let stale = first
            .publish(task.generation - 1, &[(&ids.0, &[0])])
            .await?;
        assert_eq!(code(stale), Some(ErrorCode::StaleGeneration));
        let foreign = first
            .publish(task.generation, &[(&MemberId::random().to_wire(), &[0])])
            .await?;
        assert_eq!(code(foreign), Some(ErrorCode::InvalidArgument));
        let shares: [(&Bytes, &[u32]); 2] = [(&ids.0, &[0, 1]), (&ids.1, &[2, 3])];
        assert_eq!(first.publish(task.generation, &shares).await?, None);
        let again = first.publish(task.generation, &shares).await?;
        assert_eq!(code(again), Some(ErrorCode::StaleGeneration));
        first
            .until(|it| it.update.targets[0].partitions == [0, 1])
            .await?;
        assert_eq!(first.claims(), epochs);
        assert_eq!(second.claims(), []);
        let rebalancing = group.describe().await?.group.unwrap();
        assert_eq!(rebalancing.state(), GroupState::Rebalancing);

        // S27: released with their final offsets, claimed under new epochs.
        assert_eq!(
            first.release(&[(2, 1, Some(20)), (3, 1, None)]).await?,
            None
        );
        second.until_claims(&[(2, 2), (3, 2)]).await?;
        let claim = &second.update.claims[0];
        assert_eq!(claim.committed.as_ref().unwrap().offset, 20);
        assert_eq!(second.update.claims[1].committed, None);
        let fenced = first.commit(&[(2, 1, 21)]).await?;
        assert_eq!(outcomes(&fenced), [Err(ErrorCode::ClaimFenced)]);
        let described = group.describe().await?;
        assert_eq!(described.group.unwrap().state(), GroupState::Stable);
        assert_eq!(described.coordinator, group.broker_id().unwrap());
        assert_eq!(described.members.len(), 2);
        assert_eq!(described.claims.len(), 4);

        assert_eq!(
            first
                .leave(&[(0, 1, Some(100)), (1, 1, None)], false)
                .await?,
            None
        );
        second.asked_about(1).await?;
        second.take_all().await?;
        let offsets = group.committed().await?;
        assert_eq!((offsets[&0], offsets[&1], offsets[&2]), (100, 11, 20));
        assert_eq!(second.leave(&[], false).await?, None);
        let described = group.describe().await?;
        assert_eq!(described.group.unwrap().state(), GroupState::Empty);
        assert_eq!(described.offsets.len(), 3);
        cluster.stop().await
    })
}

#[test]
fn commits_on_the_stream_are_carried_out_in_order_with_a_result_for_each_offset() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut member = group.start(join("g", FOREVER_MS)).await?;
        member.take_all().await?;
        let commit = |partition, claim_epoch, offset, resets| v1::OffsetCommit {
            topic_id: TOPIC_ID,
            partition,
            claim_epoch,
            offset,
            metadata: "x".repeat(4096),
            resets,
            ..v1::OffsetCommit::default()
        };
        // The member waits for no answer.
        let mut sent = Vec::new();
        for offsets in [
            vec![commit(0, 1, 10, 0), commit(1, 2, 5, 0)],
            vec![commit(0, 1, 4, 1)],
            vec![commit(0, 1, 11, 0)],
        ] {
            sent.push(send_commit(&mut member, offsets));
        }
        assert_eq!(member.release(&[(1, 1, Some(7))]).await?, None);
        let mut results = Vec::new();
        for correlation_id in sent {
            results.push(outcomes(&commit_result(&mut member, correlation_id).await?));
        }
        let fenced = Err(ErrorCode::ClaimFenced);
        assert_eq!(results, [vec![Ok(10), fenced], vec![Ok(4)], vec![Ok(4)]]);
        let offsets = group.describe().await?.offsets;
        let stored: Vec<_> = offsets
            .iter()
            .map(|it| (it.partition, it.offset, it.metadata.len()))
            .collect();
        assert_eq!(stored, [(0, 4, 4096), (1, 7, 0)]);

        let mut long = commit(0, 1, 5, 1);
        long.metadata.push('x');
        let refused = send_commit(&mut member, vec![long]);
        let refused = commit_result(&mut member, refused).await?.error;
        assert_eq!(code(refused), Some(ErrorCode::InvalidArgument));
        cluster.stop().await
    })
}

#[test]
fn silent_member_expires_its_commits_are_fenced_and_the_other_goes_on() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut silent = group.start(join("g", 1000)).await?;
        silent.take_all().await?;
        let mut other = group.start(join("g", FOREVER_MS)).await?;
        // Frozen: its stream is open, and nothing comes.
        let ended = silent.ended().await?.unwrap();
        assert_eq!(ended.code(), ErrorCode::UnknownMember);
        other.take_all().await?;
        assert_eq!(other.claims(), [(0, 2), (1, 2), (2, 2), (3, 2)]);
        let answer = silent.commit(&[(0, 1, 99)]).await?;
        assert_eq!(code(answer.error), Some(ErrorCode::UnknownMember));
        assert!(group.committed().await?.is_empty());

        // It comes back under a higher epoch: a new member.
        let back = v1::Join {
            member_epoch: 2,
            ..silent.join.clone()
        };
        let back = group.start(back).await?;
        assert_eq!(back.claims(), []);
        assert_eq!(group.describe().await?.members.len(), 2);
        cluster.stop().await
    })
}

#[test]
fn beating_member_outlives_its_timeout_many_times() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut member = group.start(join("g", 1000)).await?;
        let begun = Instant::now();
        let mut sequence = 0;
        while begun.elapsed() < Duration::from_secs(3) {
            sequence += 1;
            member.beat(sequence);
            member.until(|it| it.acked == sequence).await?;
            sleep(Duration::from_millis(300)).await;
        }
        assert_eq!(member.error, None);
        cluster.stop().await
    })
}

#[test]
fn rejoin_with_a_higher_epoch_keeps_claims_under_new_epochs_and_ends_the_old_stream() -> Result<()>
{
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut old = group.start(join("g", FOREVER_MS)).await?;
        old.take_all().await?;
        let generation = old.update.generation;
        // The same epoch: another stream of the same session.
        let mut resumed = group.start(old.join.clone()).await?;
        assert_eq!(resumed.claims(), old.claims());
        assert_eq!(code(old.ended().await?), Some(ErrorCode::UnknownMember));
        let lost = v1::Join {
            member_epoch: 2,
            ..resumed.join.clone()
        };
        let anew = group.start(lost).await?;
        assert_eq!(anew.claims(), [(0, 2), (1, 2), (2, 2), (3, 2)]);
        assert_eq!(
            anew.update.generation, generation,
            "nobody else is concerned"
        );
        assert_eq!(code(resumed.ended().await?), Some(ErrorCode::UnknownMember));
        let answer = resumed.commit(&[(0, 1, 9)]).await?;
        assert_eq!(code(answer.error), Some(ErrorCode::UnknownMember));
        let mut late = group.open(resumed.join.clone()).await?;
        assert_eq!(code(late.ended().await?), Some(ErrorCode::UnknownMember));
        cluster.stop().await
    })
}

#[test]
fn s27_stable_name_passes_on_when_its_session_is_closed_and_not_before() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let named = |session_timeout_ms| v1::Join {
            instance: "worker-1".to_owned(),
            ..join("g", session_timeout_ms)
        };
        let mut first = group.start(named(FOREVER_MS)).await?;
        first.take_all().await?;
        let generation = first.update.generation;
        let mut second = group.open(named(2000)).await?;
        // The first is there to be seen, and goes on; a stream that breaks closes nothing.
        let first_join = first.join.clone();
        drop(first);
        let mut first = group.start(first_join).await?;
        first.beat(1);
        first.until(|it| it.acked == 1).await?;
        let answer = tokio::time::timeout(Duration::from_secs(1), second.receive()).await;
        assert!(answer.is_err(), "{:?}", (second.joined, second.error));
        let finals: Vec<_> = (0..4).map(|partition| (partition, 1, Some(50))).collect();
        assert_eq!(first.leave(&finals, true).await?, None);
        second.until(|it| it.updates > 0).await?;
        assert_eq!(second.claims(), [(0, 2), (1, 2), (2, 2), (3, 2)]);
        assert_eq!(second.update.generation, generation, "nothing has moved");
        assert_eq!(
            second.update.claims[0].committed.as_ref().unwrap().offset,
            50
        );

        // It dies without a word: the third gets the place when its session has run out.
        let mut third = group.open(named(FOREVER_MS)).await?;
        drop(second);
        third.until(|it| it.updates > 0).await?;
        assert_eq!(third.claims(), [(0, 3), (1, 3), (2, 3), (3, 3)]);
        assert_eq!(third.update.generation, generation);
        assert_eq!(group.describe().await?.members.len(), 1);
        cluster.stop().await
    })
}

#[test]
fn s27_kept_place_is_given_up_when_nobody_comes() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let named = v1::Join {
            instance: "worker-1".to_owned(),
            ..join("g", 4000)
        };
        let mut first = group.start(named).await?;
        first.take_all().await?;
        let mut other = group.start(join("g", FOREVER_MS)).await?;
        assert_eq!(first.leave(&[], true).await?, None);
        assert_eq!(group.describe().await?.members.len(), 2);
        other.take_all().await?;
        assert_eq!(group.describe().await?.members.len(), 1);
        cluster.stop().await
    })
}

#[test]
fn next_member_is_asked_when_the_first_publishes_nothing() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut lazy = group.start(join("g", FOREVER_MS)).await?;
        let mut keen = group.start(join("g", FOREVER_MS)).await?;
        lazy.until(|it| it.update.assign.is_some()).await?;
        let task = keen.asked_about(2).await?;
        let id = keen.join.member_id.clone();
        assert_eq!(keen.publish(task.generation, &[(&id, &[0])]).await?, None);
        keen.until_claims(&[(0, 1)]).await?;
        // More partitions are another generation (S27).
        assert_eq!(keen.subscribe(8).await?, None);
        keen.until(|it| it.update.generation > task.generation)
            .await?;
        assert_eq!(keen.claims(), [(0, 1)]);
        cluster.stop().await
    })
}

#[test]
fn member_without_a_common_assignor_is_refused_with_both_named() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let _first = group.start(join("g", FOREVER_MS)).await?;
        let newer = v1::Join {
            assignors: vec![assignor(2)],
            ..join("g", FOREVER_MS)
        };
        let mut refused = group.open(newer).await?;
        let error = refused.ended().await?.unwrap();
        assert_eq!(error.code(), ErrorCode::InconsistentAssignor);
        assert!(error.message.contains("version 2") && error.message.contains("version 1"));
        cluster.stop().await
    })
}

#[test]
fn garbage_on_a_session_stream_is_refused_and_harms_nobody() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut good = group.start(join("g", FOREVER_MS)).await?;
        let spoilt: [fn(&mut v1::Join); 5] = [
            |it| it.group = String::new(),
            |it| it.group = "x".repeat(250),
            |it| it.member_id = Bytes::from_static(b"no id"),
            |it| it.session_timeout_ms = 1,
            |it| it.assignors.clear(),
        ];
        for spoil in spoilt {
            let mut bad = join("g", FOREVER_MS);
            spoil(&mut bad);
            let error = group.open(bad).await?.ended().await?.unwrap();
            assert!(
                matches!(
                    error.code(),
                    ErrorCode::InvalidArgument
                        | ErrorCode::InvalidGroupName
                        | ErrorCode::InconsistentAssignor
                ),
                "{error:?}"
            );
        }
        // A second join, and commands that make no sense.
        let mut twice = group.start(join("g", FOREVER_MS)).await?;
        let fenced = twice.release(&[(0, 7, Some(1)), (9, 1, None)]).await?;
        assert_eq!(code(fenced), Some(ErrorCode::ClaimFenced));
        let beyond = twice.release(&[(u32::MAX, 1, None)]).await?;
        assert_eq!(code(beyond), Some(ErrorCode::InvalidArgument));
        let stale = twice.publish(u64::MAX, &[]).await?;
        assert_eq!(code(stale), Some(ErrorCode::StaleGeneration));
        twice.send(Request::Join(join("h", FOREVER_MS)));
        assert_eq!(code(twice.ended().await?), Some(ErrorCode::InvalidArgument));
        good.beat(1);
        good.until(|it| it.acked == 1).await?;
        assert_eq!(good.error, None);
        cluster.stop().await
    })
}

#[test]
fn burst_of_members_settles_on_one_assignment_that_all_are_told() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let starting = (0..20).map(|_| group.start(join("g", FOREVER_MS)));
        let mut members = futures::future::try_join_all(starting).await?;
        let ids: Vec<Bytes> = members.iter().map(|it| it.join.member_id.clone()).collect();
        // The oldest publishes, whoever that is.
        let oldest = group.describe().await?.members[0].member_id.clone();
        let publisher = ids.iter().position(|id| *id == oldest).unwrap();
        let task = members[publisher].asked_about(20).await?;
        assert_eq!(task.generation, 20);
        let numbers: Vec<u32> = (0..4).collect();
        let shares: Vec<(&Bytes, &[u32])> = ids.iter().zip(numbers.chunks(1)).collect();
        let published = members[publisher].publish(task.generation, &shares).await?;
        assert_eq!(published, None);
        for (nth, member) in members.iter_mut().enumerate() {
            member
                .until(|it| it.update.assigned_generation == 20)
                .await?;
            let claims = member.claims();
            match numbers.get(nth) {
                Some(partition) => assert_eq!(claims, [(*partition, 1)]),
                None => assert_eq!(claims, []),
            }
        }
        cluster.stop().await
    })
}
