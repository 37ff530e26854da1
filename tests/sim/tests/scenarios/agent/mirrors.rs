//! A mirror among several agents.

use qute_client::{ProducerConfig, Record};

use super::*;

const MIRROR: &str = "qute-mirror-far";

async fn copy(client: &Client, topic: &str, offset: u64) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    producer
        .send(Record::to(topic).value(offset.to_string()))
        .await?;
    commits(client, MIRROR, topic, offset + 1).await
}

#[test]
fn mirror_keeps_its_owner_until_that_stops_and_warns_of_a_restored_source() -> Result<()> {
    scenario(async |world| {
        let (cluster, store) = (Cluster::prepare(&world, 2), Store::default());
        let [source, far] = [0, 1].map(|it| &cluster.machines[it]);
        source.set_seeds(&[], None);
        far.set_seeds(&[], None);
        cluster.start_some(0..2).await?;
        let mut agents = Vec::new();
        for _ in 0..3 {
            let mut agent = Agent::new(&cluster, Some(&store))?;
            agent
                .options
                .mirrors
                .push(MirrorTask::new("far", config(far)?));
            agents.push(agent);
        }
        let saying = |text: &str| {
            Vec::from_iter((0..3).filter(|it: &usize| agents[*it].said.lock().contains(text)))
        };
        beside(&agents, async {
            let client = Client::connect(&source.address).await?;
            for topic in ["a", "b", "c", "t"] {
                create(&client, topic, &[]).await?;
                copy(&client, topic, 0).await?;
            }
            let owners = saying("created topic");
            ensure!(owners.len() == 1, "{owners:?}");
            agents[owners[0]].stop.cancel();
            agents[owners[0]].process.ended().await;
            copy(&client, "t", 1).await?;
            commits(&client, ARCHIVE, "t", 2).await?;
            sleep(3 * EVERY).await;
            let warning = "also have records of cluster";
            ensure!(saying(warning).is_empty());

            source.replace_disk();
            cluster.start_some(0..1).await?;
            sleep(3 * AT_ONCE).await;
            let line = format!("qute -b {} cluster restore --archive store", source.address);
            let (exit, printed) = qute_cli::restore_captured(&line, store.sound()).await;
            ensure!(exit as i32 == 0, "{printed:?}");
            copy(&Client::connect(&source.address).await?, "t", 2).await?;
            ensure!(!saying(warning).is_empty());
            let copied = Client::connect(&far.address)
                .await?
                .describe_topic("t")
                .await?;
            ensure!(copied.partitions[0].high_watermark == Some(3), "{copied:?}");
            Ok(())
        })
        .await
    })
}
