//! `qute archive --verify`.

use qute_archive::{Archive, VerifiedPartition};
use qute_operations::restore::{backup_problems, is_retired};
use serde::Serialize;

use crate::args::{ArchiveCommand, Global};
use crate::exit::{CommandError, Exit};
use crate::output::{Report, print, say};
use crate::progress::RecordProgress;
use crate::text::counted;

const REPAIR: &str = "put the named objects back from a copy, or move damaged ones away and let the archiver store the records that the cluster still has; \
                      `qute cluster restore --archive URL --accept-loss --dry-run` shows what a new cluster would lack";

#[derive(Serialize)]
struct Verified {
    partitions: Vec<Partition>,
    backups: u64,
    problems: Vec<String>,
}

#[derive(Serialize)]
struct Partition {
    topic: String,
    topic_id: String,
    partition: u32,
    start: u64,
    end: u64,
    gaps: Vec<std::ops::Range<u64>>,
    objects: u64,
    records: u64,
    bytes: u64,
}

impl From<VerifiedPartition> for Partition {
    fn from(it: VerifiedPartition) -> Self {
        Self {
            topic: it.topic,
            topic_id: it.topic_id.to_string(),
            partition: it.partition,
            start: it.offsets.start,
            end: it.offsets.end,
            gaps: it.gaps,
            objects: it.objects,
            records: it.records,
            bytes: it.bytes,
        }
    }
}

impl Report for Verified {
    fn headings(&self) -> Vec<&'static str> {
        vec![
            "TOPIC",
            "ID",
            "PARTITION",
            "START",
            "END",
            "OBJECTS",
            "BYTES",
        ]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |it: &Partition| {
            let numbers = [it.partition.into(), it.start, it.end, it.objects, it.bytes];
            let names = [it.topic.clone(), it.topic_id.clone()];
            names
                .into_iter()
                .chain(numbers.iter().map(u64::to_string))
                .collect()
        };
        self.partitions.iter().map(row).collect()
    }
}

pub(super) async fn run(
    args: &ArchiveCommand,
    archive: &Archive,
    global: &Global,
) -> Result<Exit, CommandError> {
    let progress = RecordProgress::records("verifying", None);
    let found = archive
        .verify(&args.topics, |records, bytes| progress.add(records, bytes))
        .await?;
    drop(progress);
    let mut problems = Vec::from_iter(found.problems.iter().map(ToString::to_string));
    for problem in backup_problems(archive).await? {
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    if args.allow_expired {
        for expired in &found.expired {
            warn(&expired.to_string());
        }
    } else {
        problems.extend(
            found
                .expired
                .iter()
                .map(|it| format!("{it}; if that is expiry, pass --allow-expired")),
        );
    }
    for (name, id) in &found.partial_tables {
        let problem = format!(
            "a restore cannot give the whole table {name} ({id}), because no archived snapshot covers what its log lacks"
        );
        match is_retired(archive, name, *id).await? {
            true => warn(&format!("{problem}; it has been deleted or replaced")),
            false => problems.push(format!(
                "{problem}; an archiver stores one if the cluster has it"
            )),
        }
    }
    if found.partitions.is_empty() && problems.is_empty() {
        problems.push(format!("{archive} has no topic"));
    }
    let verified = Verified {
        partitions: found.partitions.into_iter().map(Partition::from).collect(),
        backups: found.backups,
        problems,
    };
    print(&verified, global.output)?;
    for Partition {
        topic,
        partition,
        gaps,
        ..
    } in &verified.partitions
    {
        for gap in gaps {
            let offsets = format!("the offsets {} to {}", gap.start, gap.end - 1);
            warn(&format!(
                "topic {topic} partition {partition}: {offsets} were deleted before they were archived"
            ));
        }
    }
    verified.problems.iter().for_each(say);
    if let problems @ 1.. = verified.problems.len() {
        return Err(CommandError::error(format!(
            "the archive has {}",
            counted(problems, "problem")
        ))
        .hint(REPAIR));
    }
    if verified.backups == 0 {
        say(
            "note: the archive has no backup, so a restore needs a file from `qute cluster backup`, or --accept-loss",
        );
    }
    let records = verified
        .partitions
        .iter()
        .map(|it| it.records)
        .fold(0, u64::saturating_add);
    say(format_args!(
        "the archive is intact: {} and {}",
        counted(records, "record"),
        counted(verified.backups, "backup")
    ));
    Ok(Exit::Done)
}

fn warn(warning: &str) {
    say(format_args!("warning: {warning}"));
}
