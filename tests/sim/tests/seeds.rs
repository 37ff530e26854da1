//! A fixed set of seeds. `docs/RELIABILITY.md` has the commands for many more.

use std::num::NonZero;
use std::process::Command;

use qute_sim::batch::Batch;
use qute_sim::seed::{
    ARCHIVE_SEEDS, COPY_SEEDS, GROWTH_SEEDS, KAFKA_SEEDS, QUEUE_SEEDS, SeedReport, TABLE_SEEDS,
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_qute-sim");

#[test]
fn fixed_seeds_violate_nothing() {
    let totals = Batch {
        program: PROGRAM.into(),
        seeds: 1..5,
        jobs: NonZero::new(2).unwrap(),
        is_repeated: false,
        failures_max: 1,
    }
    .run();
    assert!(totals.failed.is_empty() && totals.seeds == 4, "{totals}");
    assert!(totals.counts["records.acknowledged"] > 0, "{totals}");
}

#[test]
fn queue_that_is_left_alone_does_its_good_jobs_and_counts_all() {
    let totals = Batch {
        program: PROGRAM.into(),
        seeds: QUEUE_SEEDS.start..QUEUE_SEEDS.start + 4,
        jobs: NonZero::new(2).unwrap(),
        is_repeated: false,
        failures_max: 1,
    }
    .run();
    assert!(
        totals.failed.is_empty() && totals.counts["jobs.finished"] > 0,
        "{totals}"
    );
}

#[test]
fn archive_outlasts_faults_and_restores_a_lost_cluster() {
    let totals = Batch {
        program: PROGRAM.into(),
        seeds: ARCHIVE_SEEDS.start + 1..ARCHIVE_SEEDS.start + 2,
        jobs: NonZero::new(2).unwrap(),
        is_repeated: false,
        failures_max: 1,
    }
    .run();
    assert!(
        totals.failed.is_empty() && totals.counts["archives.handled_from_the_archive"] > 0,
        "{totals}"
    );
}

#[test]
fn tables_equal_their_oracle_while_compactors_are_killed() {
    let totals = Batch {
        program: PROGRAM.into(),
        seeds: TABLE_SEEDS.start..TABLE_SEEDS.start + 2,
        jobs: NonZero::new(2).unwrap(),
        is_repeated: false,
        failures_max: 1,
    }
    .run();
    assert!(
        totals.failed.is_empty() && totals.counts["tables.compactors_killed"] > 0,
        "{totals}"
    );
}

#[test]
fn s36_keys_keep_their_order_while_a_topic_grows() {
    let totals = Batch {
        program: PROGRAM.into(),
        seeds: GROWTH_SEEDS.start..GROWTH_SEEDS.start + 1,
        jobs: NonZero::new(2).unwrap(),
        is_repeated: false,
        failures_max: 1,
    }
    .run();
    assert!(
        totals.failed.is_empty() && totals.counts["growth.sent"] > 0,
        "{totals}"
    );
}

#[test]
fn failover_to_a_copy_passes_no_unfinished_record() {
    let totals = Batch {
        program: PROGRAM.into(),
        seeds: COPY_SEEDS.start..COPY_SEEDS.start + 2,
        jobs: NonZero::new(2).unwrap(),
        is_repeated: false,
        failures_max: 1,
    }
    .run();
    assert!(
        totals.failed.is_empty() && totals.counts["copies.records"] > 0,
        "{totals}"
    );
}

#[test]
fn kafka_clients_lose_and_skip_nothing_while_gateways_fail() {
    let totals = Batch {
        program: PROGRAM.into(),
        seeds: KAFKA_SEEDS.start..KAFKA_SEEDS.start + 2,
        jobs: NonZero::new(2).unwrap(),
        is_repeated: false,
        failures_max: 1,
    }
    .run();
    assert!(
        totals.failed.is_empty()
            && totals.counts["kafka.acknowledged"] > 0
            && totals.reached.contains_key("kafka.batches_merged"),
        "{totals}"
    );
}

#[test]
fn seed_has_the_same_trace_with_and_without_its_log() {
    let [quiet, logged] = ["off", "info"].map(|filter| {
        let mut command = Command::new(PROGRAM);
        let output = command
            .args(["seed", "--json", "5"])
            .env("QUTE_LOG", filter)
            .output()
            .unwrap();
        assert_eq!(output.stderr.is_empty(), filter == "off");
        serde_json::from_slice::<SeedReport>(&output.stdout).unwrap()
    });
    assert!(
        quiet.violations.is_empty(),
        "{:?}\n{}",
        quiet.violations,
        qute_sim::seed::command(5)
    );
    assert_eq!(quiet.trace, logged.trace);
}

#[test]
fn closed_standard_output_is_an_error_and_no_violation() {
    let (_, closed) = std::io::pipe().unwrap();
    let output = Command::new(PROGRAM)
        .args(["scale", "--brokers", "5", "--partitions", "1"])
        .stdout(closed)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn small_cluster_heals_after_the_loss_of_a_rack() {
    let output = Command::new(PROGRAM)
        .args(["scale", "--brokers", "5", "--partitions", "5"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}
