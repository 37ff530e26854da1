//! `qute redrive`: writes dead letters back to the topics that they came from.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join_all;
use qute_client::{
    Batch, Client, ConsumedRecord, Consumer, ErrorKind, Event, Position, Producer, ProducerConfig,
    Topics,
};
use serde::Serialize;
use tokio::time::timeout;

use crate::args::{Global, Redrive};
use crate::connection::{connect, explained, failure};
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::{self, Report, say};
use crate::text::counted;

/// Errors often name their record, so only so many get a row of their own.
const ROWS_MAX: usize = 100;
/// The last commit and leaving the group take this long at most.
const LEAVE_LIMIT: Duration = Duration::from_secs(10);

/// Dead letters with the same destination and error.
#[derive(Debug, Serialize)]
struct Cause {
    topic: String,
    error: String,
    records: u64,
}

/// What is printed. Scripts depend on the JSON shape.
#[derive(Debug, Serialize)]
pub(super) struct Redriven {
    executed: bool,
    /// Records without the headers of a dead letter.
    skipped: u64,
    causes: Vec<Cause>,
}

impl Report for Redriven {
    fn headings(&self) -> Vec<&'static str> {
        vec!["TOPIC", "RECORDS", "ERROR"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |it: &Cause| vec![it.topic.clone(), it.records.to_string(), it.error.clone()];
        self.causes.iter().map(row).collect()
    }
}

struct Redriving<'a> {
    args: &'a Redrive,
    client: Client,
    patience: Duration,
    checks_destinations: bool,
    /// Destinations that are known to exist.
    topics: BTreeSet<String>,
    counts: BTreeMap<(String, String), u64>,
    skipped: u64,
}

/// Runs the command.
///
/// # Errors
/// An unknown topic, a record that cannot be written, a timeout, or a signal. What was written before is committed.
pub async fn run(
    args: Redrive,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    let client = tokio::select! {
        client = connect(global) => client?,
        () = interrupt.wait() => return Err(interrupted()),
    };
    let report = redrive(&args, client, global.delivery_timeout(), true, interrupt).await?;
    if report.skipped > 0 {
        let records = counted(report.skipped, "record");
        say(format_args!(
            "warning: skipped {records} without the headers of a dead letter"
        ));
    }
    output::print(&report, global.output)?;
    let letters = counted(
        report.causes.iter().map(|it| it.records).sum::<u64>(),
        "dead letter",
    );
    match args.execute {
        true => say(format_args!("wrote {letters} back")),
        false => say(format_args!("dry run: --execute writes {letters} back")),
    }
    Ok(Exit::Done)
}

/// `patience` limits each wait for records and each write. Without `checks_destinations`, a dry run lists all dead letters
/// that are not back in their own topic.
pub(super) async fn redrive(
    args: &Redrive,
    client: Client,
    patience: Duration,
    checks_destinations: bool,
    interrupt: &Interrupt,
) -> Result<Redriven, CommandError> {
    let mut redriving = Redriving {
        args,
        client,
        patience,
        checks_destinations: checks_destinations || args.execute,
        topics: BTreeSet::new(),
        counts: BTreeMap::new(),
        skipped: 0,
    };
    let mut member = None;
    let ended = tokio::select! {
        ended = redriving.read_all(&mut member) => ended,
        () = interrupt.wait() => Err(interrupted()),
    };
    let left = match member {
        Some(member) => member
            .close(LEAVE_LIMIT)
            .await
            .map_err(|error| failure(&error)),
        None => Ok(()),
    };
    let letters = counted(redriving.counts.values().sum::<u64>(), "dead letter");
    if let Err(mut error) = ended.and(left) {
        if args.execute {
            error.message = format!("{} (after {letters})", error.message);
        }
        return Err(error);
    }
    let causes = redriving.counts.into_iter();
    Ok(Redriven {
        executed: args.execute,
        skipped: redriving.skipped,
        causes: causes
            .map(|((topic, error), records)| Cause {
                topic,
                error,
                records,
            })
            .collect(),
    })
}

fn interrupted() -> CommandError {
    CommandError::error("interrupted").hint("another run goes on from here")
}

impl Redriving<'_> {
    /// Leaves the group's consumer in `member`, so that the caller can commit whatever ends this.
    async fn read_all(&mut self, member: &mut Option<Consumer>) -> Result<(), CommandError> {
        let (args, client) = (self.args, self.client.clone());
        let topic = explained(&client, client.describe_topic(&args.topic).await).await?;
        if args.execute {
            let producer =
                client.producer(ProducerConfig::default().delivery_timeout(self.patience));
            let producer = producer.map_err(|error| failure(&error))?;
            let opening = client
                .consumer(&args.topic)
                .group(&args.group)
                .until(Position::End);
            let consumer = self.patiently(opening.open()).await?;
            return self.read(member.insert(consumer), Some(&producer)).await;
        }
        // A member would take partitions from a run that executes.
        let commits = match client.groups().offsets(&args.group).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            commits => commits.map_err(|error| failure(&error))?,
        };
        for partition in topic.partitions.iter().map(|it| it.partition) {
            let mut commits = commits.iter();
            let commit = commits.find(|it| {
                (it.partition.topic_id, it.partition.partition) == (topic.id, partition)
            });
            let opening = client
                .consumer(Topics::partitions([(&args.topic, partition)]))
                .start(commit.map_or(Position::Start, |it| Position::Offset(it.offset)))
                .until(Position::End);
            let mut consumer = self.patiently(opening.open()).await?;
            self.read(&mut consumer, None).await?;
        }
        Ok(())
    }

    async fn read(
        &mut self,
        consumer: &mut Consumer,
        producer: Option<&Producer>,
    ) -> Result<(), CommandError> {
        while let Some(event) = self
            .patiently(async { Ok(consumer.next_event().await.transpose()?) })
            .await?
        {
            match event {
                Event::Batch(batch) => self.redrive(batch, producer).await?,
                Event::Failed(_, error) if !error.is_retriable() => return Err(failure(&error)),
                _ => {}
            }
        }
        Ok(())
    }

    async fn redrive(
        &mut self,
        batch: Batch,
        producer: Option<&Producer>,
    ) -> Result<(), CommandError> {
        let letters = Vec::from_iter(
            batch
                .iter()
                .filter_map(|record| Some((record, self.destination(record)?))),
        );
        for (_, (topic, _)) in letters.iter().filter(|_| self.checks_destinations) {
            if *topic == self.args.topic {
                return Err(CommandError::error(format!(
                    "the dead letters of {topic} would go to {topic} itself"
                )));
            }
            // A producer could create a topic that was deleted on purpose.
            if self.topics.insert(topic.clone()) {
                let found = explained(&self.client, self.client.describe_topic(topic).await).await;
                found.map_err(|error| error.hint("create it, or name another one with --to"))?;
            }
        }
        if let Some(producer) = producer {
            let mut tickets = Vec::new();
            for (record, (topic, _)) in &letters {
                let ticket = producer.enqueue(record.copy_to(topic)).await;
                tickets.push(ticket.map_err(|error| failure(&error.into()))?);
            }
            try_join_all(tickets)
                .await
                .map_err(|error| failure(&error.into()))?;
        }
        self.skipped += u64::try_from(batch.len() - letters.len()).unwrap_or(0);
        for (_, mut row) in letters {
            if self.counts.len() >= ROWS_MAX && !self.counts.contains_key(&row) {
                "(other errors)".clone_into(&mut row.1);
            }
            *self.counts.entry(row).or_default() += 1;
        }
        batch.ack();
        Ok(())
    }

    /// The topic and the error of a dead letter.
    fn destination(&self, record: &ConsumedRecord) -> Option<(String, String)> {
        let origin = record.dead_letter_origin();
        let origin = origin.filter(|it| self.checks_destinations || it.topic != self.args.topic)?;
        Some((self.args.to.clone().unwrap_or(origin.topic), origin.error))
    }

    async fn patiently<T>(
        &self,
        work: impl Future<Output = qute_client::Result<T>>,
    ) -> Result<T, CommandError> {
        let Ok(done) = timeout(self.patience, work).await else {
            let patience = humantime::format_duration(self.patience);
            return Err(CommandError::timeout(format!(
                "nothing came from {} for {patience}",
                self.args.topic
            ))
            .hint("`qute doctor` says which broker is missing; --timeout allows more time"));
        };
        explained(&self.client, done).await
    }
}
