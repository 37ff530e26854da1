//! Topics that change while rows wait.

use anyhow::Result;
use qute_client::{Record, TopicSpec};
use qute_testkit::{Call, Fault};

use super::Shop;
use crate::harness::until;

#[tokio::test(flavor = "multi_thread")]
async fn s36_batch_that_comes_after_the_fence_is_routed_again_in_order() -> Result<()> {
    let shop = Shop::open(1).await?;
    let lost = shop.inject(Fault::drop_request(Call::AppendIf));
    let relay = shop.relay();
    shop.commit_numbers(0..100).await?;
    until("the batch is in flight", async || Ok(lost.hits() > 0)).await?;
    shop.commit_numbers(100..200).await?;
    let grown = shop.client.admin().grow_topic("orders", 3).await?;
    shop.commit_numbers(200..300).await?;
    drop(relay);
    shop.end_lease().await?;
    let _relay = shop.relay();
    lost.stop();
    shop.expect_numbers(0..300).await?;
    for record in shop.read("orders").await? {
        assert_eq!(record.partition, grown.partition_of(&record.key.unwrap()));
    }
    let outdated = "SELECT count(*) FROM qute_outbox_lanes WHERE partitions IS DISTINCT FROM 3";
    until("the old lanes are gone", async || {
        Ok(shop.db.number(outdated).await? == 0)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_that_is_stored_before_the_fence_is_not_routed_again() -> Result<()> {
    let shop = Shop::open(1).await?;
    shop.commit_numbers(0..100).await?;
    let unanswered = shop.inject(Fault::drop_reply(Call::AppendIf));
    let relay = shop.relay();
    until("the batch is stored", async || Ok(unanswered.hits() > 0)).await?;
    drop(relay);
    unanswered.stop();
    shop.client.admin().grow_topic("orders", 2).await?;
    shop.commit_numbers(100..200).await?;
    shop.end_lease().await?;
    let _relay = shop.relay();
    shop.expect_numbers(0..200).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_follow_a_recreated_topic_and_its_partitioner() -> Result<()> {
    let shop = Shop::open(2).await?;
    let lost = shop.inject(Fault::drop_request(Call::AppendIf));
    let relay = shop.relay();
    shop.commit_numbers(0..100).await?;
    until("a batch is in flight", async || Ok(lost.hits() > 0)).await?;
    shop.commit_numbers(100..200).await?;
    relay.stop().await?;
    shop.client.admin().delete_topic("orders").await?;
    let spec = TopicSpec::new("orders").partitions(3);
    shop.create_topic(spec.config("partitioner", "murmur2"))
        .await?;
    shop.commit_numbers(200..300).await?;
    lost.stop();
    let _relay = shop.relay();
    shop.expect_numbers(0..300).await?;
    for record in shop.read("orders").await? {
        let expected = qute_proto::partition::murmur2_partition_of(&record.key.unwrap(), 3);
        assert_eq!(record.partition, expected);
    }

    shop.client.admin().delete_topic("orders").await?;
    shop.commit([Record::to("orders")]).await?;
    shop.until_rows(0).await?;
    let lanes = "SELECT count(*) FROM qute_outbox_lanes";
    until("the lanes are gone", async || {
        Ok(shop.db.number(lanes).await? == 0)
    })
    .await
}
