//! A topic that is deleted and made again under a program.

use anyhow::{Context, Result, bail, ensure};
use qute_client::{Position, ProducerConfig, ReadError, Record};
use qute_proto::v1::cluster_client::ClusterClient;
use qute_proto::v1::{CreateTopicRequest, DeleteTopicRequest, ErrorCode};
use qute_testkit::{Call, Fault, Refusal};

use super::rig::{Rig, read_all};

const TOPIC: &str = "t";

/// Incarnations of a topic are never mixed up.
#[test]
fn topic_made_again_gives_typed_errors_and_mixes_nothing() -> Result<()> {
    let rig = Rig::start(1)?;
    rig.create_topic(TOPIC, 1)?;
    let client = rig.client()?;
    rig.run(async {
        let producer = client.producer(ProducerConfig::default())?;
        let record = |value: &'static str| Record::to(TOPIC).value(value);
        producer.send(record("old")).await?;
        let mut reader = client.consumer(TOPIC).start(Position::Start).open().await?;
        let old = reader.next().await.context("the stream has ended")??;
        ensure!(old.value.as_deref() == Some(&b"old"[..]));

        // Taken in for the old one, and held up until there is a new one: for this client it is gone
        // and back in one moment.
        let not_ready = Refusal::new(ErrorCode::NotReady);
        let held = rig.proxies[0].inject(Fault::refuse(Call::Produce, not_ready));
        let mut tickets = Vec::new();
        for _ in 0..10 {
            tickets.push(producer.enqueue(record("late")).await?);
        }
        super::rig::until("a refusal", || held.hits() > 0).await?;
        rig.proxies[0].pause(true);
        make_again(&rig).await?;
        held.stop();
        rig.proxies[0].pause(false);
        for ticket in tickets {
            let Err(error) = ticket.await else {
                bail!("a record of the old topic was written");
            };
            ensure!(error.cause().code() == "topic_recreated", "{error}");
        }
        // What comes now is for the new one.
        for (offset, value) in [(0, "new 0"), (1, "new 1")] {
            let written = producer.send(record(value)).await?;
            ensure!(written.offset == Some(offset), "{written:?}");
        }
        // The reader says so, and ends without a record of the new one.
        let Some(Err(ReadError::Fatal(error))) = reader.next().await else {
            bail!("the reader went on");
        };
        ensure!(error.code() == "topic_recreated", "{error}");
        ensure!(reader.next().await.is_none());
        let values: Vec<_> = read_all(&client, TOPIC).await?;
        let values: Vec<_> = values.into_iter().filter_map(|r| r.value).collect();
        ensure!(values == ["new 0", "new 1"], "{values:?}");
        Ok(())
    })?;
    rig.stop()
}

/// Deletes the topic and makes it again, behind the proxy's back.
async fn make_again(rig: &Rig) -> Result<()> {
    let address = format!("http://{}", rig.cluster.nodes[0].address());
    let mut direct = ClusterClient::connect(address).await?;
    let name = TOPIC.to_owned();
    let delete = DeleteTopicRequest {
        name: name.clone(),
        ..Default::default()
    };
    let deleted = direct.delete_topic(delete).await?.into_inner();
    ensure!(deleted.error.is_none(), "{deleted:?}");
    let create = CreateTopicRequest {
        name,
        partitions: 1,
        ..CreateTopicRequest::default()
    };
    let created = direct.create_topic(create).await?.into_inner();
    ensure!(created.error.is_none(), "{created:?}");
    Ok(())
}
