//! Groups that change their gateway, their broker or their token, and many groups at once.

use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::*;

#[test]
fn thawed_gateway_cannot_commit() -> Result<()> {
    Setup {
        gateways: 2,
        ..setup()
    }
    .run(async |rig| {
        let at = rig.gateway_at(&prepare(rig).await?.coordinator("g").await?)?;
        let (mut old, mut new) = (rig.connect(at).await?, rig.connect(1 - at).await?);
        let stale = Member::join(&mut old, "g").await?;
        old.commit(&stale.commit(2)).await?;
        assert_eq!(
            error_of(&Member::join(&mut new, "g").await),
            Some(ResponseError::NotCoordinator)
        );
        rig.gateways[at].set_frozen(true);
        let late = old.send(8, &stale.commit(9)).await?;
        rig.until_living(&[1 - at]).await?;
        return_to(rig, 1 - at, &stale).await?;
        stale.leave(&mut new).await?;
        let member = Member::join(&mut new, "g").await?;
        new.commit(&member.commit(3)).await?;
        member.leave(&mut new).await?;

        rig.gateways[at].set_frozen(false);
        assert_ne!(
            old.receive(late).await?.topics[0].partitions[0].error_code,
            0
        );
        rig.until_living(&[0, 1]).await?;
        stale
            .beat_until(&mut old, ResponseError::UnknownMemberId)
            .await?;
        assert!(old.commit(&stale.commit(9)).await.is_err());
        assert_eq!(new.committed("g", "t", 0).await?.0, 3);
        Ok(())
    })
}

#[test]
fn at_level_4_members_commit_before_their_group_moves() -> Result<()> {
    Setup {
        founding_level: Some(4),
        gateways: 2,
        ..setup()
    }
    .run(async |rig| {
        let at = rig.gateway_at(&prepare(rig).await?.coordinator("g").await?)?;
        let hand_over = async |kafka: &mut Connection, member: Member, offset| {
            member
                .beat_until(kafka, ResponseError::RebalanceInProgress)
                .await?;
            kafka.commit(&member.commit(offset)).await?;
            let join = requests::join_group("g", &member.id, "range", SUBSCRIPTION);
            assert_eq!(
                check(kafka.call(7, &join).await?.error_code),
                Err(ResponseError::NotCoordinator)
            );
            anyhow::Ok(())
        };
        let (mut first, mut second) = (rig.connect(at).await?, rig.connect(1 - at).await?);
        let (member, began) = (Member::join(&mut first, "g").await?, Instant::now());
        futures::try_join!(rig.gateways[at].stop(), hand_over(&mut first, member, 3))?;
        rig.until_living(&[1 - at]).await?;
        let member = Member::join(&mut second, "g").await?;
        assert!(
            began.elapsed() < Duration::from_secs(4),
            "it waited for a lease"
        );
        rig.gateways[at].start().await?;
        hand_over(&mut second, member, 6).await?;
        let mut first = rig.connect(at).await?;
        Member::join(&mut first, "g").await?;
        assert_eq!(first.committed("g", "t", 0).await?.0, 6);
        Ok(())
    })
}

#[test]
fn members_keep_their_generation_when_the_coordinating_broker_dies() -> Result<()> {
    Setup {
        brokers: 3,
        ..setup()
    }
    .run(async |rig| {
        let mut kafka = prepare(rig).await?;
        let member = Member::join(&mut kafka, "g").await?;
        kafka.commit(&member.commit(5)).await?;
        let broker = rig.client.groups().describe("g").await?.coordinator;
        rig.cluster.machines[rig.cluster.machine_of(broker).unwrap()].kill();
        kafka.commit(&member.commit(2)).await?;
        sleep(Duration::from_secs(7)).await;
        assert_eq!(kafka.committed("g", "t", 0).await?.0, 2);
        member.beat(&mut kafka).await
    })
}

#[test]
fn group_outlives_the_token_that_opened_it_and_lends_nobody_its_rights() -> Result<()> {
    Setup {
        tls: true,
        ..setup()
    }
    .run(async |rig| {
        let mut root = prepare(rig).await?;
        let token = rig
            .add_user("first", &[("read", "group:g"), ("read", "topic:t")])
            .await?;
        let member = Member::join(&mut rig.connect_as(0, &token).await?, "g").await?;
        let token = rig.add_user("viewer", &[("describe", "group:g")]).await?;
        let mut viewer = rig.connect_as(0, &token).await?;
        let refused = [
            Member::join(&mut viewer, "g").await.map(drop),
            viewer.commit(&member.commit(1)).await,
            member.beat(&mut viewer).await,
            member.leave(&mut viewer).await,
        ];
        assert_eq!(
            refused.each_ref().map(error_of),
            [Some(ResponseError::GroupAuthorizationFailed); 4]
        );
        assert_eq!(
            error_of(&viewer.committed("g", "t", 0).await),
            Some(ResponseError::TopicAuthorizationFailed)
        );
        sleep(Duration::from_secs(10)).await;
        member.beat(&mut root).await?;
        rig.client.remove_user("first").await?;
        sleep(Duration::from_secs(7)).await;
        root.commit(&member.commit(2)).await
    })
}

#[test]
fn thousand_groups_have_members_and_commit_through_one_gateway_and_broker() -> Result<()> {
    setup().run(async |rig| {
        let mut kafka = prepare(rig).await?;
        try_join_all((0..1000).map(async |number| {
            let mut kafka = rig.connect(0).await?;
            let member = Member::join(&mut kafka, &format!("g{number}")).await?;
            kafka.commit(&member.commit(1)).await
        }))
        .await?;
        let stable =
            messages::ListGroupsRequest::default().with_states_filter(vec![text("stable")]);
        assert_eq!(kafka.call(5, &stable).await?.groups.len(), 1000);
        Ok(())
    })
}
