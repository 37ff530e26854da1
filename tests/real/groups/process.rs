//! Members that are processes: `qute consume -g`, killed, frozen and stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::TopicPartition;
use qute_e2e::cluster::Cluster;
use qute_e2e::groups::{Crew, Writer};
use qute_e2e::poll::{self, LONG};
use qute_e2e::process::Process;
use rustix::process::Signal;

use crate::bins;

const TOPIC: &str = "t";
const GROUP: &str = "g";
const PARTITIONS: u32 = 4;
const PACE: Duration = Duration::from_millis(20);
const STOP: Duration = Duration::from_secs(30);

/// A member and where it prints to.
struct Reader(Process);

/// What it has printed: partition and offset, in order.
type Printed = Vec<(TopicPartition, u64)>;

impl Reader {
    fn start(cluster: &Cluster, name: &str) -> Result<Self> {
        let bootstrap = cluster.bootstrap();
        let words = [
            "-b", &bootstrap, "consume", TOPIC, "-g", GROUP, "-f", r"%p %o\n",
        ];
        let mut line = vec![bins().qute.to_string_lossy().into_owned()];
        line.extend(words.map(str::to_owned));
        let log = cluster.dir().join(format!("{name}.printed"));
        Ok(Self(Process::start(&line, &log)?))
    }

    /// Whole lines; what is none of a record's is from standard error.
    fn printed(&self) -> Result<Printed> {
        let text = self.0.output()?;
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        let record = |line: &str| {
            let (partition, offset) = line.split_once(' ')?;
            let place = TopicPartition::new(TOPIC, partition.parse().ok()?);
            Some((place, offset.parse().ok()?))
        };
        Ok(whole.lines().filter_map(record).collect())
    }

    fn partitions(&self) -> Result<BTreeSet<TopicPartition>> {
        Ok(self
            .printed()?
            .into_iter()
            .map(|(place, _)| place)
            .collect())
    }

    /// SIGTERM: it commits, leaves, and ends with 0.
    fn stop(mut self) -> Result<Printed> {
        self.0.signal(Signal::TERM)?;
        let status = self.0.wait(STOP)?;
        ensure!(
            status.code() == Some(0),
            "ended with {status}: {}",
            self.0.output()?
        );
        self.printed()
    }
}

/// How often each offset was printed, by place.
fn times<'a>(
    all: impl IntoIterator<Item = &'a Printed>,
) -> BTreeMap<TopicPartition, BTreeMap<u64, usize>> {
    let mut times: BTreeMap<TopicPartition, BTreeMap<u64, usize>> = BTreeMap::new();
    for (place, offset) in all.into_iter().flatten() {
        *times
            .entry(place.clone())
            .or_default()
            .entry(*offset)
            .or_default() += 1;
    }
    times
}

/// Waits until every offset was printed by one of them.
async fn wait_printed(crew: &Crew, readers: &[&Reader]) -> Result<()> {
    let written = crew.ends(TOPIC, PARTITIONS).await?;
    poll::until_true("every record to be printed", LONG, async || {
        let printed = readers.iter().map(|reader| reader.printed());
        let printed = printed.collect::<Result<Vec<Printed>>>()?;
        let times = times(&printed);
        for (place, offsets) in &written {
            let have = times.get(place).map_or(0, |of_place| of_place.len() as u64);
            ensure!(have == offsets.end, "{place}: {have} of {}", offsets.end);
        }
        Ok(true)
    })
    .await
}

/// Waits until all that is written is committed.
async fn wait_committed(crew: &Crew) -> Result<()> {
    let written = crew.ends(TOPIC, PARTITIONS).await?;
    crew.wait_committed(&written).await.map(drop)
}

struct Scene {
    cluster: Cluster,
    crew: Crew,
    readers: Vec<Reader>,
}

/// Two processes that share the partitions, with something printed of each.
async fn two_readers() -> Result<Scene> {
    let cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic(TOPIC, PARTITIONS, 1)?;
    let crew = Crew::new(&cluster.bootstrap(), GROUP).await?;
    let readers = vec![
        Reader::start(&cluster, "first")?,
        Reader::start(&cluster, "second")?,
    ];
    crew.wait_stable(2, PARTITIONS as usize).await?;
    let scene = Scene {
        cluster,
        crew,
        readers,
    };
    scene.write(20).await?;
    for reader in &scene.readers {
        poll::until_true("records of two partitions", LONG, async || {
            Ok(reader.partitions()?.len() == 2)
        })
        .await?;
    }
    Ok(scene)
}

impl Scene {
    async fn write(&self, rounds: u64) -> Result<()> {
        let writer = self.writer();
        writer.wait_more(rounds).await?;
        writer.stop().await
    }

    fn writer(&self) -> Writer {
        Writer::start(&self.cluster.bootstrap(), TOPIC, PARTITIONS, PACE)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn consume_killed_hands_its_partitions_over_and_loses_nothing() -> Result<()> {
    let mut scene = two_readers().await?;
    let writer = scene.writer();
    writer.wait_more(50).await?;
    let mut victim = scene.readers.remove(0);
    let committed = scene.crew.offsets().await?;
    victim.0.kill()?;
    writer.wait_more(50).await?;
    scene.crew.wait_stable(1, PARTITIONS as usize).await?;
    writer.stop().await?;
    let heir = scene.readers.remove(0);
    wait_printed(&scene.crew, &[&victim, &heir]).await?;
    let (of_victim, of_heir) = (victim.printed()?, heir.stop()?);
    for (place, times) in times([&of_victim, &of_heir]) {
        let committed = committed.get(&place).copied().unwrap_or(0);
        for (offset, times) in times {
            ensure!(
                times == 1 || (times == 2 && offset >= committed),
                "{place}: {offset} {times} times"
            );
        }
    }
    let own: Vec<_> = times([&of_heir]).into_values().flatten().collect();
    ensure!(
        own.iter().all(|(_, times)| *times == 1),
        "the heir repeats itself"
    );
    wait_committed(&scene.crew).await?;
    scene.cluster.stop()
}

/// It has committed everything when it freezes, so nothing may be printed twice; what others handle
/// meanwhile lies in its connections when it thaws.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn consume_frozen_past_its_session_prints_nothing_that_others_have_printed() -> Result<()> {
    let mut scene = two_readers().await?;
    wait_printed(&scene.crew, &[&scene.readers[0], &scene.readers[1]]).await?;
    wait_committed(&scene.crew).await?;
    let sleeper = scene.readers.remove(0);
    let awake = scene.readers.remove(0);
    sleeper.0.signal(Signal::STOP)?;
    // On their way to the one that sleeps, before others have its partitions.
    scene.write(20).await?;
    scene.crew.wait_stable(1, PARTITIONS as usize).await?;
    scene.write(20).await?;
    wait_printed(&scene.crew, &[&sleeper, &awake]).await?;
    let before = sleeper.printed()?.len();
    sleeper.0.signal(Signal::CONT)?;
    scene.crew.wait_stable(2, PARTITIONS as usize).await?;
    scene.write(20).await?;
    poll::until_true("the thawed one to print again", LONG, async || {
        Ok(sleeper.printed()?.len() > before)
    })
    .await?;
    wait_printed(&scene.crew, &[&sleeper, &awake]).await?;
    let printed = [sleeper.stop()?, awake.stop()?];
    for (place, times) in times(&printed) {
        let twice = times.iter().find(|(_, times)| **times != 1);
        ensure!(twice.is_none(), "{place}: {twice:?}");
    }
    wait_committed(&scene.crew).await?;
    scene.cluster.stop()
}

/// SIGTERM: nothing is printed twice, however often members come and go.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn consume_stopped_in_order_commits_what_it_printed() -> Result<()> {
    let mut scene = two_readers().await?;
    let writer = scene.writer();
    let mut printed = Vec::new();
    for i in 0..4 {
        writer.wait_more(20).await?;
        printed.push(scene.readers.remove(0).stop()?);
        scene
            .readers
            .push(Reader::start(&scene.cluster, &format!("next-{i}"))?);
        scene.crew.wait_stable(2, PARTITIONS as usize).await?;
    }
    writer.stop().await?;
    poll::until_true("all to be printed", LONG, async || {
        let lag = scene.crew.client.groups();
        let lag = lag.lag(GROUP).await?;
        Ok(lag.iter().all(|it| it.lag == Some(0)))
    })
    .await?;
    for reader in scene.readers {
        printed.push(reader.stop()?);
    }
    let written = scene.crew.ends(TOPIC, PARTITIONS).await?;
    let times = times(&printed);
    for (place, offsets) in written {
        let of_place = times.get(&place).context("nothing printed")?;
        ensure!(
            of_place.len() as u64 == offsets.end,
            "{place}: {} printed",
            of_place.len()
        );
        let twice = of_place.iter().find(|(_, times)| **times != 1);
        ensure!(twice.is_none(), "{place}: {twice:?}");
    }
    scene.cluster.stop()
}
