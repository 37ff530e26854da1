//! Offsets and groups from outside of sessions, in raw gRPC.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use qute_e2e::member::response;
use qute_proto::ids::TopicId;
use qute_proto::partition::partition_of;
use qute_proto::v1::{self, ErrorCode, GroupState};

use super::wire::{FOREVER_MS, Group, TOPIC_ID, code, join, outcomes};
use crate::harness::*;

/// Names of groups that are stored in this partition of `__groups`.
fn names_in(found: &v1::FindCoordinatorResponse) -> impl Iterator<Item = String> {
    let names = (0..).map(|number| format!("g-{number}"));
    names.filter(|it| partition_of(it.as_bytes(), found.partitions) == found.partition)
}

#[test]
fn program_without_membership_commits_while_there_are_no_members() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let answer = group.commit(&[(0, 0, 5), (1, 0, 6)]).await?;
        assert_eq!(outcomes(&answer), [Ok(5), Ok(6)]);
        let listing = group.describe().await?.group.unwrap();
        assert_eq!((listing.state(), listing.offsets), (GroupState::Empty, 2));

        // Only those asked for, and none of an unknown group.
        let partitions = vec![v1::TopicPartitions {
            topic_id: TOPIC_ID,
            partitions: vec![1, 3],
        }];
        let request = v1::FetchOffsetsRequest {
            group: "g".to_owned(),
            partitions,
        };
        let answer = response(group.client.clone().fetch_offsets(request)).await?;
        assert_eq!(answer.offsets.len(), 1);
        assert_eq!(answer.offsets[0].offset, 6);
        assert!(answer.offsets[0].time_ms > 0);
        let elsewhere = Group::find(&cluster, "nobody").await?;
        assert!(elsewhere.committed().await?.is_empty());

        let mut member = group.start(join("g", FOREVER_MS)).await?;
        let refused = group.commit(&[(0, 0, 7)]).await?;
        assert_eq!(code(refused.error), Some(ErrorCode::GroupNotEmpty));
        assert_eq!(code(group.delete().await?), Some(ErrorCode::GroupNotEmpty));
        let task = member.asked_about(1).await?;
        let id = member.join.member_id.clone();
        assert_eq!(member.publish(task.generation, &[(&id, &[0])]).await?, None);
        member.until_claims(&[(0, 1)]).await?;
        assert_eq!(
            member.update.claims[0].committed.as_ref().unwrap().offset,
            5
        );

        // Reset: not under a live claim, unless by force; then its holder begins anew.
        let refused = group.reset(&[(0, Some(1)), (1, None)], false).await?;
        assert_eq!(code(refused), Some(ErrorCode::GroupNotEmpty));
        assert_eq!(group.committed().await?[&1], 6, "whole or not at all");
        assert_eq!(group.reset(&[(0, Some(1)), (1, None)], true).await?, None);
        member.until_claims(&[(0, 2)]).await?;
        assert_eq!(
            member.update.claims[0].committed.as_ref().unwrap().offset,
            1
        );
        let fenced = member.commit(&[(0, 1, 9)]).await?;
        assert_eq!(outcomes(&fenced), [Err(ErrorCode::ClaimFenced)]);
        assert_eq!(group.committed().await?, [(0, 1)].into());

        assert_eq!(member.leave(&[], false).await?, None);
        assert_eq!(group.delete().await?, None);
        assert_eq!(code(group.delete().await?), Some(ErrorCode::UnknownGroup));
        assert_eq!(
            code(group.describe().await?.error),
            Some(ErrorCode::UnknownGroup)
        );
        cluster.stop().await
    })
}

#[test]
fn reset_creates_a_group_only_if_it_sets_an_offset() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let refused = group.reset(&[(0, None)], false).await?;
        assert_eq!(code(refused), Some(ErrorCode::UnknownGroup));
        let refused = group
            .reset(&[(0, Some(3)), (1, Some(u64::MAX))], false)
            .await?;
        assert_eq!(code(refused), Some(ErrorCode::InvalidArgument));
        assert!(group.committed().await?.is_empty());

        let offsets = [(0, Some(3)), (1, None), (2, Some(0))];
        assert_eq!(group.reset(&offsets, false).await?, None);
        assert_eq!(group.committed().await?, [(0, 3), (2, 0)].into());
        let listing = group.describe().await?.group.unwrap();
        assert_eq!((listing.state(), listing.offsets), (GroupState::Empty, 2));
        cluster.stop().await
    })
}

#[test]
fn groups_are_listed_in_order_and_in_pages_by_their_coordinator_alone() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let group = Group::find(&cluster, "g").await?;
        let found = group.find_coordinator().await?;
        let mut names = Vec::from_iter(names_in(&found).take(5));
        for name in &names {
            let other = Group::at(group.machine, name).await?;
            let answer = other.commit(&[(0, 0, 1)]).await?;
            assert_eq!(outcomes(&answer), [Ok(1)]);
        }
        names.sort();
        let request = |after: &str, limit| v1::ListGroupsRequest {
            partition: found.partition,
            after: after.to_owned(),
            limit,
        };
        let all = group.list(request("", 0)).await?;
        let listed: Vec<String> = all.groups.iter().map(|it| it.group.clone()).collect();
        assert_eq!((listed, all.more), (names.clone(), false));
        let page = group.list(request(&names[1], 2)).await?;
        let listed: Vec<&str> = page.groups.iter().map(|it| &*it.group).collect();
        assert_eq!(listed, [&names[2], &names[3]]);
        assert!(page.more);

        let is_other = |it: &&Machine| it.name != group.machine.name;
        let elsewhere = Group::at(cluster.machines.iter().find(is_other).unwrap(), "g").await?;
        let refused = elsewhere.list(request("", 0)).await?.error.unwrap();
        assert_eq!(refused.code(), ErrorCode::NotLeader);
        assert_eq!(
            refused.leader_hint.unwrap().broker_id,
            group.broker_id().unwrap()
        );
        let refused = elsewhere.commit(&[(0, 0, 1)]).await?;
        assert_eq!(code(refused.error), Some(ErrorCode::NotLeader));
        let beyond = v1::ListGroupsRequest {
            partition: found.partitions,
            ..v1::ListGroupsRequest::default()
        };
        assert_eq!(
            code(group.list(beyond).await?.error),
            Some(ErrorCode::UnknownPartition)
        );
        cluster.stop().await
    })
}

#[test]
fn quotas_refuse_what_goes_beyond_them_and_nothing_else() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 1);
        cluster.set("groups_max", "1");
        cluster.set("group_members_max", "2");
        cluster.set("group_offsets_max", "2");
        cluster.start_all().await?;
        let group = Group::find(&cluster, "g").await?;
        let answer = group.commit(&[(0, 0, 1), (1, 0, 1)]).await?;
        assert_eq!(outcomes(&answer), [Ok(1), Ok(1)]);
        let refused = group.commit(&[(0, 0, 2), (2, 0, 1)]).await?;
        assert_eq!(code(refused.error), Some(ErrorCode::GroupLimit));
        let answer = group.commit(&[(0, 0, 2), (1, 0, 2)]).await?;
        assert_eq!(outcomes(&answer), [Ok(2), Ok(2)], "those that it has");
        let refused = group.reset(&[(3, Some(1))], false).await?;
        assert_eq!(code(refused), Some(ErrorCode::GroupLimit));

        let first = group.start(join("g", FOREVER_MS)).await?;
        let _second = group.start(join("g", FOREVER_MS)).await?;
        let mut third = group.open(join("g", FOREVER_MS)).await?;
        assert_eq!(code(third.ended().await?), Some(ErrorCode::GroupLimit));
        // A member that goes on is no other one.
        group.start(first.join.clone()).await?;
        let other = Group::find(&cluster, "other").await?;
        let refused = other.commit(&[(0, 0, 1)]).await?;
        assert_eq!(code(refused.error), Some(ErrorCode::GroupLimit));
        cluster.stop().await
    })
}

#[test]
fn s29_entry_from_a_clock_that_was_ahead_expires_no_offsets_early() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 1);
        cluster.set("group_offsets_retention_ms", "3000");
        cluster.start_all().await?;
        let group = Group::find(&cluster, "g").await?;
        group.commit(&[(0, 0, 1)]).await?;
        // The first offset expires so much earlier, which causes a sweep.
        sleep(Duration::from_secs(2)).await;
        let committed = Instant::now();
        let answer = group.commit(&[(1, 0, 1)]).await?;
        assert_eq!(outcomes(&answer), [Ok(1)]);
        // Another group puts the entry into the same log. A broker reads its clock every 100 ms.
        let name = names_in(&group.find_coordinator().await?).next().unwrap();
        let other = Group::at(group.machine, &name).await?;
        group.machine.host.step_clock(3_600_000);
        sleep(Duration::from_millis(200)).await;
        other.commit(&[(0, 0, 1)]).await?;
        group.machine.host.step_clock(-3_600_000);
        let ahead_ms = other.describe().await?.offsets[0].time_ms;
        assert!(ahead_ms >= group.describe().await?.offsets[1].time_ms + 3_600_000);
        poll::until("the group to go", LONG, async || {
            Ok(group.describe().await?.error)
        })
        .await?;
        assert!(committed.elapsed() >= Duration::from_millis(2900));
        cluster.stop().await
    })
}

#[test]
fn deleted_topic_is_forgotten_by_its_groups_and_an_unknown_one_is_not() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic("t", 1, 3).await?;
        let deleted = cluster.describe_topic("t").await?.id;
        let group = Group::find(&cluster, "g").await?;
        let mut reader = join("g", FOREVER_MS);
        reader.topics[0].topic_id = deleted.to_wire();
        reader.topics[0].partitions = 1;
        let mut member = group.start(reader).await?;
        let generation = member.update.generation;
        let on = |topic_id: Bytes| v1::OffsetCommit {
            topic_id,
            offset: 3,
            ..v1::OffsetCommit::default()
        };
        let unknown = TopicId::random();
        // S22: a topic that nobody has heard of may only be unknown here.
        let request = v1::CommitOffsetsRequest {
            group: "h".to_owned(),
            offsets: vec![on(deleted.to_wire()), on(unknown.to_wire())],
            ..v1::CommitOffsetsRequest::default()
        };
        let other = Group::find(&cluster, "h").await?;
        let answer = response(other.client.clone().commit_offsets(request)).await?;
        assert_eq!(outcomes(&answer), [Ok(3), Ok(3)]);

        cluster.client().await?.delete_topic("t").await?;
        member.until(|it| it.update.generation > generation).await?;
        let left = poll::until("one offset to be left", LONG, async || {
            let left = other.describe().await?.offsets;
            Ok((left.len() == 1).then_some(left))
        })
        .await?;
        assert_eq!(left[0].topic_id, unknown.to_wire());
        cluster.stop().await
    })
}

/// S27: its offsets are gone, and a leader with stale metadata would serve it from the start.
#[test]
fn member_with_stale_metadata_gets_no_claim_on_a_deleted_topic() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic("t", 4, 3).await?;
        let mut reader = join("g", FOREVER_MS);
        reader.topics[0].topic_id = cluster.describe_topic("t").await?.id.to_wire();
        let id = reader.member_id.clone();
        let group = Group::find(&cluster, "g").await?;
        let mut member = group.start(reader).await?;
        member.take_all().await?;
        cluster.client().await?.delete_topic("t").await?;
        member.until_claims(&[]).await?;

        let generation = member.update.generation + 1;
        assert_eq!(member.subscribe(4).await?, None);
        member
            .until(|it| it.update.generation == generation && it.update.assign.is_some())
            .await?;
        assert_eq!(member.publish(generation, &[(&id, &[0, 1])]).await?, None);
        member.until(|it| it.update.assign.is_none()).await?;
        assert_eq!(member.claims(), []);

        member.join.topics[0].topic_id = TOPIC_ID;
        assert_eq!(member.subscribe(4).await?, None);
        member.take_all().await?;
        cluster.stop().await
    })
}
