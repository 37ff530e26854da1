//! The loads of Qute's benchmarks on NATS JetStream. `bench/peers/nats` builds and fetches what this program needs.
//!
//! | module | holds |
//! | --- | --- |
//! | [`servers`] | the processes of the system under test |
//! | [`cases`] | one measurement for `bench/peers/compare` |
//! | [`nats`] | the load on NATS; `qute-load` has it for Qute |
//! | [`queues`] | work queues on Qute and NATS |

mod cases;
mod nats;
#[allow(dead_code)]
#[path = "../../../tests/src/procfs.rs"]
mod procfs;
mod queues;
mod servers;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::cases::LoadArgs;

/// Puts load on three servers of NATS JetStream, and prints JSON
#[derive(Parser)]
#[command(name = "bench/peers/nats")]
struct Args {
    /// The program nats-server
    #[arg(long, value_name = "FILE")]
    nats_server: PathBuf,
    /// Where servers keep their data meanwhile; its disk is what is measured
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure one load of bench/peers/compare
    Load(LoadArgs),
    /// Measure work queues, on Qute and NATS in turn
    Queues {
        /// The program qute-broker
        broker: PathBuf,
        /// How often each system is measured
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
        /// How long each measurement lasts at most
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
    },
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    std::fs::create_dir_all(&args.data_dir)?;
    match args.command {
        Command::Load(load) => {
            let report = cases::measure(&load, &args.nats_server, &args.data_dir).await?;
            println!("{report}");
            Ok(())
        }
        Command::Queues {
            broker,
            rounds,
            seconds,
        } => {
            let limit = Duration::from_secs(seconds);
            queues::measure(rounds, limit, &broker, &args.nats_server, &args.data_dir).await
        }
    }
}
