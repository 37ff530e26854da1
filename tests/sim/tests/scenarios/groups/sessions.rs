//! Coordinators of consumer groups over raw gRPC: frozen, and spoken to in riddles.

use std::time::Duration;

use anyhow::{Result, ensure};
use qute_e2e::member::response;
use qute_proto::v1;
use tokio::time::timeout;
use tonic::codegen::http::uri::PathAndQuery;

use super::wire::{Group, TOPIC_ID, WireMember, join};
use crate::harness::*;

const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn coordinator_frozen_for_longer_than_sessions_last_expires_nobody_that_was_on_time() -> Result<()>
{
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut members = Vec::new();
        for _ in 0..3 {
            members.push(group.start(join("g", 2000)).await?);
        }
        for member in &mut members {
            member.beat(1);
            member.until(|it| it.acked == 1).await?;
        }
        cluster.machines[0].set_frozen(true);
        // On time, and heard only after the freeze.
        for sequence in 2..=6 {
            for member in &members {
                member.beat(sequence);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        cluster.machines[0].set_frozen(false);
        for member in &mut members {
            member.until(|it| it.acked == 6).await?;
            member.beat(7);
        }
        for member in &mut members {
            member.until(|it| it.acked == 7).await?;
            ensure!(member.update.generation == 3, "somebody has expired");
        }

        cluster.stop().await
    })
}

#[test]
fn bytes_that_are_no_message_end_their_stream_and_no_other() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "g").await?;
        let channel = channel(group.machine).await?;
        let client = v1::groups_client::GroupsClient::new(channel.clone());
        let mut member = WireMember::open(client, join("g", 60_000)).await?;
        member.until(|it| it.updates > 0).await?;
        // Its first field is a number, where a session has a join.
        let riddle = v1::Heartbeat { sequence: 7 };
        let codec = tonic_prost::ProstCodec::<v1::Heartbeat, v1::SessionResponse>::default();
        let mut raw = tonic::client::Grpc::new(channel);
        raw.ready().await?;
        let path = PathAndQuery::from_static("/qute.v1.Groups/Session");
        let requests = tonic::Request::new(futures::stream::iter([riddle]));
        let answers = raw.streaming(requests, path, codec).await;
        let refused = match answers {
            Ok(answers) => timeout(LIMIT, answers.into_inner().message()).await?.err(),
            Err(status) => Some(status),
        };
        ensure!(refused.is_some(), "nonsense was taken");
        member.beat(1);
        member.until(|it| it.acked == 1).await?;
        cluster.stop().await
    })
}

#[test]
fn s33_worker_that_a_late_join_brings_back_gets_no_loan_without_a_heartbeat() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let group = Group::find(&cluster, "q").await?;
        let join = v1::Join {
            queue: true,
            ..join("q", 60_000)
        };
        let mut worker = group.start(join.clone()).await?;
        worker.take_all().await?;
        worker.commit(&[(0, 1, 0)]).await?;
        let request = v1::ExchangeRequest {
            group: "q".into(),
            member_id: join.member_id.clone(),
            member_epoch: join.member_epoch,
            slots: 1,
            ends: vec![v1::PartitionEnd {
                topic_id: TOPIC_ID,
                claim_epoch: 1,
                high_watermark: 1,
                ..Default::default()
            }],
            ..Default::default()
        };
        let loans = async || {
            anyhow::Ok(
                response(group.client.clone().exchange(request.clone()))
                    .await?
                    .loans
                    .len(),
            )
        };
        ensure!(loans().await? == 1);
        worker.leave(&[], false).await?;
        sleep(Duration::from_secs(1)).await;
        let mut late = group.start(join.clone()).await?;
        ensure!(loans().await? == 0);
        late.beat(1);
        late.until(|it| it.acked == 1).await?;
        ensure!(loans().await? == 1);
        Ok(())
    })
}
