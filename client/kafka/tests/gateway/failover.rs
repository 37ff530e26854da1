//! A client that retries gets through each kind of failure.

use anyhow::Result;
use tokio::time::timeout;

use crate::harness::*;

#[test]
fn producer_and_reader_outlast_each_failure_of_their_gateway_and_leader() -> Result<()> {
    let setup = Setup {
        brokers: 3,
        gateways: 2,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("orders", 1).await?;
        let mut producer = Producer::new(&rig.bootstrap(), "orders", 0).await?;
        let mut reader = Reader::new(&rig.bootstrap(), "orders", 0, 0);
        let mut pass = async |value: &str| {
            let work = async {
                assert_eq!(
                    producer.send(&[vec![Record::new(value)]]).await?,
                    [reader.position]
                );
                let mut read = Vec::new();
                while read.is_empty() {
                    read.extend(reader.poll().await?.iter().map(Record::text));
                }
                assert_eq!(read, [value]);
                anyhow::Ok(())
            };
            timeout(LONG, work).await?
        };
        pass("calm").await?;
        let first = rig.gateway_at(&rig.connect(0).await?.leaders("orders").await?[0])?;
        rig.cut_off(&[first]);
        pass("cut off").await?;
        rig.cut_off(&[]);
        rig.gateways[1 - first].set_frozen(true);
        pass("frozen").await?;
        rig.gateways[1 - first].set_frozen(false);
        rig.gateways[first].stop().await?;
        pass("stopped").await?;
        rig.leader("orders", 0).await?.kill();
        pass("new leader").await?;
        assert_eq!(rig.read("orders").await?.len(), 5);
        Ok(())
    })
}

#[test]
fn consumer_hears_of_a_returned_gateway_before_its_own_one_stops() -> Result<()> {
    let setup = Setup {
        gateways: 2,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 1).await?;
        rig.gateways[1].stop().await?;
        rig.until_living(&[0]).await?;
        let mut kafka = crate::outages::connect_named(rig).await?;
        kafka.fetch("t", 0, 0).await?;
        rig.gateways[1].start().await?;
        let consuming = async {
            let mut fetched = Ok(Vec::new());
            while fetched.is_ok() {
                fetched = kafka.fetch("t", 0, 0).await;
            }
            assert_eq!(error_of(&fetched), Some(ResponseError::NotLeaderOrFollower));
            let metadata = kafka
                .call(12, &messages::MetadataRequest::default())
                .await?;
            assert_eq!(metadata.brokers.len(), 2);
            kafka.fetch("t", 0, 0).await
        };
        futures::future::try_join(rig.gateways[0].stop(), consuming).await?;
        Ok(())
    })
}
