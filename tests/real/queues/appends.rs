//! Conditional appends on bad days.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use qute_client::{Append, ProducerConfig, Record};
use qute_e2e::poll::LONG;
use qute_testkit::{Call, Cluster, Fault};
use tokio::sync::watch;
use tokio::time::timeout;

use super::suite::{read, values};

const WRITERS: usize = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s31_eight_writers_count_through_lost_answers_and_new_leaders() -> Result<()> {
    let count: u64 = qute_e2e::sized(200, 1000);
    let mut cluster = Cluster::start(3).await?;
    cluster.create_topic("count", 1).await?;
    let client = cluster.client().await?;
    let (reached, mut progress) = watch::channel(0);
    let writers = (0..WRITERS).map(async |writer| {
        let producer = client.producer(ProducerConfig::default())?;
        let (mut next, mut won) = (0, Vec::new());
        while next < count {
            let value = format!("{next} by {writer}");
            next = match producer
                .append_at(
                    ("count", 0),
                    next,
                    [Record::to("count").value(value.clone())],
                )
                .await?
            {
                Append::Stored { end } => {
                    won.push((next, value));
                    end
                }
                Append::Conflict { end } => end,
            };
            reached.send_modify(|reached| *reached = next.max(*reached));
        }
        anyhow::Ok(won)
    });
    let faults = async {
        let mut lost = Vec::new();
        for step in 0..9 {
            progress
                .wait_for(|reached| *reached >= step * count / 10)
                .await?;
            let leader = cluster.leader_of("count", 0).await?;
            lost.push(
                cluster
                    .proxy(leader)?
                    .inject(Fault::drop_reply(Call::AppendIf).times(12)),
            );
            if step % 3 == 1 {
                cluster.kill(leader).await?;
                cluster.start_again(leader).await?;
            }
        }
        anyhow::Ok(lost)
    };
    let (won, lost) = timeout(4 * LONG, async {
        tokio::try_join!(try_join_all(writers), faults)
    })
    .await??;
    ensure!(lost.iter().any(|it| it.hits() > 0));
    // Each writer knows exactly which numbers are its own.
    let mut won = won.concat();
    won.sort();
    assert_eq!(
        Vec::from_iter(won.iter().map(|it| it.0)),
        Vec::from_iter(0..count)
    );
    assert_eq!(
        values(&read(&client, "count").await?),
        Vec::from_iter(won.iter().map(|it| &*it.1))
    );
    cluster.stop().await;
    Ok(())
}
