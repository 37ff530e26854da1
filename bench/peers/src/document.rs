//! `docs/PERFORMANCE.md` and its pictures, from the results of a run. The text around the figures is in `document.md`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use procfs::{CpuInfo, Current as _, Meminfo};
use serde::{Deserialize, Serialize};

use crate::cases::{FEW_PARTITIONS, LoadCase, Measured, SETUPS, Setup};
use crate::plot::{self, Bar, Panel};
use crate::servers::{Programs, System};

/// Where and how the figures were taken.
#[derive(Debug, Serialize, Deserialize)]
pub struct Machine {
    date: String,
    processor: String,
    cores: usize,
    memory_gb: u64,
    file_system: String,
    qute: String,
    nats: String,
    /// Those that are complete.
    pub rounds: u32,
    seconds: u64,
    /// What the disk has taken without any server, in each round.
    pub disk_mb_per_s: Vec<f64>,
}

impl Machine {
    /// Asks the system and the programs.
    pub fn of_this_run(programs: &Programs, data_dir: &Path, seconds: u64) -> Result<Self> {
        Ok(Self {
            date: jiff::Zoned::now().strftime("%-d %B %Y").to_string(),
            processor: CpuInfo::current()?
                .model_name(0)
                .unwrap_or("unknown processor")
                .to_owned(),
            cores: std::thread::available_parallelism()?.get(),
            memory_gb: Meminfo::current()?.mem_total.div_ceil(1 << 30),
            file_system: file_system(data_dir)?,
            qute: version(&programs.qute_broker)?,
            nats: version(&programs.nats_server)?,
            rounds: 0,
            seconds,
            disk_mb_per_s: Vec::new(),
        })
    }

    fn sentence(&self) -> String {
        let rounds = match self.rounds {
            1 => "one round".to_owned(),
            rounds => format!("{rounds} rounds"),
        };
        let quick = match self.rounds {
            1 | 2 => " **This was only a quick look: the figures are not to be relied on.**",
            _ => "",
        };
        format!(
            "Taken on {}: {}, {} cores, {} GB of memory, {}; Qute {}, nats-server {}; {rounds}, {} s for each load.{quick}",
            self.date,
            self.processor,
            self.cores,
            self.memory_gb,
            self.file_system,
            self.qute,
            self.nats,
            self.seconds,
        )
    }
}

/// The type of the file system that holds a directory.
fn file_system(dir: &Path) -> Result<String> {
    let dir = dir.canonicalize()?;
    let mounts = procfs::mounts()?.into_iter();
    // The last mount of the longest path is the one that is seen.
    let holds = mounts.filter(|it| dir.starts_with(&it.fs_file));
    let seen = holds.max_by_key(|it| it.fs_file.len());
    Ok(seen
        .context("no mount holds the data directory")?
        .fs_vfstype)
}

/// The word after the program's name in what `--version` prints.
fn version(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    let text = String::from_utf8(output.stdout)?;
    let word = text.split_whitespace().nth(1).context("no version")?;
    Ok(word.trim_start_matches('v').to_owned())
}

/// What a row of a table is about, in the order of the rows.
const VARIANTS: [(System, LoadCase, &str); 5] = [
    (System::Qute, LoadCase::Full, "Qute"),
    (System::NatsSynced, LoadCase::Full, "NATS, synced"),
    (
        System::NatsSynced,
        LoadCase::FullBatches,
        "NATS, synced, in batches",
    ),
    (System::NatsDefault, LoadCase::Full, "NATS, default"),
    (
        System::NatsDefault,
        LoadCase::FullBatches,
        "NATS, default, in batches",
    ),
];

/// A column of a table.
#[derive(Clone, Copy)]
struct Metric {
    name: &'static str,
    of: fn(&Measured) -> Option<f64>,
    more_is_better: bool,
}

const MB_PER_S: Metric = Metric {
    name: "MB/s",
    of: |measured| Some(measured.mb_per_s),
    more_is_better: true,
};
const RECORDS_PER_S: Metric = Metric {
    name: "records/s",
    of: |measured| Some(measured.records_per_s),
    more_is_better: true,
};
const P50: Metric = Metric {
    name: "p50, ms",
    of: |measured| measured.p50,
    more_is_better: false,
};
const P99: Metric = Metric {
    name: "p99, ms",
    of: |measured| measured.p99,
    more_is_better: false,
};
const P99_9: Metric = Metric {
    name: "p99.9, ms",
    of: |measured| measured.p99_9,
    more_is_better: false,
};
const CPU: Metric = Metric {
    name: "CPU s per GB",
    of: |measured| Some(measured.cpu_s_per_gb),
    more_is_better: false,
};
const WRITTEN: Metric = Metric {
    name: "bytes written per byte",
    of: |measured| Some(measured.written_per_byte),
    more_is_better: false,
};
const MEMORY: Metric = Metric {
    name: "peak memory, MB",
    of: |measured| Some(measured.memory_mb),
    more_is_better: false,
};

/// A table: one load on all systems.
struct Table {
    partitions: u32,
    case: LoadCase,
    title: &'static str,
    metrics: &'static [Metric],
}

const TABLES: [Table; 8] = [
    Table {
        partitions: FEW_PARTITIONS,
        case: LoadCase::Full,
        title: "As fast as possible",
        metrics: &[MB_PER_S, P50, P99, P99_9, CPU, WRITTEN],
    },
    Table {
        partitions: 100,
        case: LoadCase::Full,
        title: "100 partitions, with keys",
        metrics: &[MB_PER_S, P50, P99, CPU, WRITTEN, MEMORY],
    },
    Table {
        partitions: 1000,
        case: LoadCase::Full,
        title: "1,000 partitions, with keys",
        metrics: &[MB_PER_S, P50, P99, CPU, WRITTEN, MEMORY],
    },
    Table {
        partitions: FEW_PARTITIONS,
        case: LoadCase::Rate,
        title: "5,000 records a second",
        metrics: &[RECORDS_PER_S, P50, P99, P99_9, CPU, WRITTEN],
    },
    Table {
        partitions: FEW_PARTITIONS,
        case: LoadCase::EndToEnd,
        title: "End to end, 5,000 records a second",
        metrics: &[RECORDS_PER_S, P50, P99, P99_9],
    },
    Table {
        partitions: FEW_PARTITIONS,
        case: LoadCase::Single,
        title: "One record in flight",
        metrics: &[RECORDS_PER_S, P50, P99, P99_9],
    },
    Table {
        partitions: FEW_PARTITIONS,
        case: LoadCase::Writers,
        title: "128 writers, each with its own connections and one record in flight",
        metrics: &[RECORDS_PER_S, P50, P99, CPU],
    },
    Table {
        partitions: FEW_PARTITIONS,
        case: LoadCase::Read,
        title: "Reading",
        metrics: &[MB_PER_S, CPU, MEMORY],
    },
];

/// A figure over all rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub lowest: f64,
    pub median: f64,
    pub highest: f64,
}

impl Spread {
    fn of(mut figures: Vec<f64>) -> Option<Self> {
        figures.sort_by(f64::total_cmp);
        let middle = figures.len() / 2;
        let upper = *figures.get(middle)?;
        let median = match figures.len() % 2 {
            0 => f64::midpoint(figures[middle - 1], upper),
            _ => upper,
        };
        Some(Self {
            lowest: figures[0],
            median,
            highest: figures[figures.len() - 1],
        })
    }
}

/// Three significant digits, and all those before the point.
pub fn short(figure: f64) -> String {
    match figure.abs() {
        size if size >= 99.95 => {
            let whole = format!("{figure:.0}");
            let split = whole.len().saturating_sub(3);
            match whole.split_at(split) {
                ("", rest) => rest.to_owned(),
                (thousands, rest) => format!("{thousands},{rest}"),
            }
        }
        size if size >= 9.995 => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    }
}

/// The rows of a table: label and system, with the results of each.
fn rows(
    measured: &[Measured],
    setup: Setup,
    case: LoadCase,
) -> Vec<(&'static str, Vec<&Measured>)> {
    let mut rows = Vec::new();
    for (system, variant, label) in VARIANTS {
        let case = match (case, variant) {
            (LoadCase::Full, variant) => variant,
            (_, LoadCase::FullBatches) => continue,
            (case, _) => case,
        };
        let of_row = |one: &&Measured| {
            (one.system, one.case) == (system, case)
                && (one.servers, one.partitions) == (setup.servers, setup.partitions)
        };
        rows.push((label, measured.iter().filter(of_row).collect()));
    }
    rows
}

fn spread(results: &[&Measured], metric: Metric) -> Option<Spread> {
    Spread::of(results.iter().filter_map(|one| (metric.of)(one)).collect())
}

/// Writes the page and its pictures into `docs`.
pub fn write(docs: &Path, machine: &Machine, measured: &[Measured]) -> Result<()> {
    ensure!(!measured.is_empty(), "there are no results");
    let mut comparisons = String::new();
    let mut better = String::new();
    for (servers, heading) in [
        (3, "Three servers, three replicas"),
        (1, "One server, one replica"),
    ] {
        let picture = format!("performance/{servers}-servers.svg");
        std::fs::write(docs.join(&picture), plot::svg(&panels(measured, servers)))?;
        write!(comparisons, "## {heading}\n\n![{heading}]({picture})\n\n")?;
        for table in &TABLES {
            let setup = Setup {
                servers,
                partitions: table.partitions,
            };
            if !SETUPS.contains(&setup) || measured.iter().all(|it| it.case != table.case) {
                continue;
            }
            let rows = rows(measured, setup, table.case);
            comparisons += &table_text(table, &rows)?;
            better += &better_text(table, servers, &rows).unwrap_or_default();
        }
    }
    if better.is_empty() {
        better = "In none of these figures.".to_owned();
    }
    let text = include_str!("document.md")
        .replace("{machine}", &machine.sentence())
        .replace("{disk}", &disk_text(machine, measured)?)
        .replace("{comparisons}", comparisons.trim_end())
        .replace("{better}", better.trim_end());
    std::fs::write(docs.join("PERFORMANCE.md"), text)?;
    Ok(())
}

/// The limit of the disk, and how much of it Qute uses with three replicas.
fn disk_text(machine: &Machine, measured: &[Measured]) -> Result<String> {
    let disk = Spread::of(machine.disk_mb_per_s.clone()).context("the disk was not measured")?;
    let rows = rows(measured, SETUPS[0], LoadCase::Full);
    let qute = rows.first().and_then(|(_, qute)| spread(qute, MB_PER_S));
    let qute = qute.context("Qute was not measured")?;
    Ok(format!(
        "Without any server, the disk takes {} ({}-{}) MB/s, which is {} MB/s for three replicas. With six partitions, Qute reaches {:.2} of that.",
        short(disk.median),
        short(disk.lowest),
        short(disk.highest),
        short(disk.median / 3.0),
        qute.median / (disk.median / 3.0),
    ))
}

fn table_text(table: &Table, rows: &[(&str, Vec<&Measured>)]) -> Result<String> {
    let names: Vec<&str> = table.metrics.iter().map(|metric| metric.name).collect();
    let mut text = format!("| {} | {} |\n", table.title, names.join(" | "));
    writeln!(text, "|{}", " --- |".repeat(names.len() + 1))?;
    for (label, results) in rows {
        write!(text, "| {label} |")?;
        for metric in table.metrics {
            let cell = spread(results, *metric).map_or_else(String::new, |figure| {
                let median = short(figure.median);
                match results.len() {
                    1 => median,
                    _ => format!(
                        "{median} ({}-{})",
                        short(figure.lowest),
                        short(figure.highest)
                    ),
                }
            });
            write!(text, " {cell} |")?;
        }
        writeln!(text)?;
    }
    writeln!(text)?;
    Ok(text)
}

/// A line with all figures of a table in which a way to use NATS beats Qute by more than 5%.
fn better_text(table: &Table, servers: usize, rows: &[(&str, Vec<&Measured>)]) -> Option<String> {
    let ((_, qute), others) = rows.split_first()?;
    let figures = table.metrics.iter().filter_map(|metric| {
        let qute = spread(qute, *metric)?.median;
        let better = others.iter().filter_map(|(label, results)| {
            let other = spread(results, *metric)?.median;
            let beats = match metric.more_is_better {
                true => other > qute * 1.05,
                false => other < qute * 0.95,
            };
            beats.then(|| format!("{} ({label})", short(other)))
        });
        let better: Vec<String> = better.collect();
        let (name, better) = (metric.name, better.join(", "));
        (!better.is_empty()).then(|| format!("{name} {better}, Qute {}", short(qute)))
    });
    let figures: Vec<String> = figures.collect();
    let words = match servers {
        1 => "one server",
        _ => "three servers",
    };
    let (title, figures) = (table.title, figures.join("; "));
    (!figures.is_empty()).then(|| format!("- **{title}, {words}:** {figures}.\n"))
}

fn panels(measured: &[Measured], servers: usize) -> Vec<Panel> {
    let panel = |title, partitions, case, metric: Metric| {
        let bars = rows(
            measured,
            Setup {
                servers,
                partitions,
            },
            case,
        )
        .into_iter()
        .filter_map(|(label, results)| {
            let figure = spread(&results, metric)?;
            Some(Bar { label, figure })
        });
        Panel {
            title,
            bars: bars.collect(),
        }
    };
    let few = FEW_PARTITIONS;
    let mut panels = vec![
        panel(
            "Writing as fast as possible, MB/s",
            few,
            LoadCase::Full,
            MB_PER_S,
        ),
        panel(
            "100 partitions with keys, MB/s",
            100,
            LoadCase::Full,
            MB_PER_S,
        ),
        panel(
            "1,000 partitions with keys, MB/s",
            1000,
            LoadCase::Full,
            MB_PER_S,
        ),
        panel("Reading, MB/s", few, LoadCase::Read, MB_PER_S),
        panel(
            "p99 at 5,000 records a second, ms (less is better)",
            few,
            LoadCase::Rate,
            P99,
        ),
        panel(
            "p50 with one record in flight, ms (less is better)",
            few,
            LoadCase::Single,
            P50,
        ),
    ];
    panels.retain(|panel| !panel.bars.is_empty());
    panels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_of_an_even_number_has_the_middle_as_median() {
        let spread = Spread::of(vec![4.0, 1.0, 2.0, 8.0]).unwrap();
        assert_eq!(
            (spread.lowest, spread.median, spread.highest),
            (1.0, 3.0, 8.0)
        );
        assert_eq!(Spread::of(Vec::new()), None);
    }

    #[test]
    fn short_figures_have_three_digits_and_separated_thousands() {
        let figures = [0.123, 9.996, 12.34, 99.96, 1234.5].map(short);
        assert_eq!(figures, ["0.12", "10.0", "12.3", "100", "1,234"]);
    }

    fn measured(system: System, case: LoadCase, mb_per_s: f64) -> Measured {
        Measured {
            system,
            servers: 3,
            partitions: FEW_PARTITIONS,
            case,
            records: 1,
            records_per_s: 1.0,
            mb_per_s,
            p50: Some(1.0),
            p99: Some(1.0),
            p99_9: Some(1.0),
            cpu_s_per_gb: 1.0,
            written_per_byte: 1.0,
            memory_mb: 1.0,
        }
    }

    #[test]
    fn better_text_names_only_what_beats_qute_clearly() {
        let all = [
            measured(System::Qute, LoadCase::Full, 100.0),
            measured(System::NatsSynced, LoadCase::Full, 104.0),
            measured(System::NatsDefault, LoadCase::FullBatches, 120.0),
        ];
        let text = better_text(&TABLES[0], 3, &rows(&all, SETUPS[0], LoadCase::Full)).unwrap();
        assert_eq!(
            text,
            "- **As fast as possible, three servers:** MB/s 120 (NATS, default, in batches), Qute 100.\n"
        );
    }
}
