//! `qute dev` as `clap` reads it.

use std::path::PathBuf;

use clap::Args;

/// `qute dev`
#[derive(Debug, Args)]
#[command(args = super::extended::flags_of::<DevOptions>())]
pub struct Dev {
    /// Number of brokers; broker i listens on PORT+i, HTTP on PORT+80+i
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub brokers: u16,

    /// Data directory [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// Port of the first broker
    #[arg(long, value_name = "PORT", default_value_t = 7700, value_parser = clap::value_parser!(u16).range(1..=65_300))]
    pub port: u16,

    /// Also serve the web console, on a free port
    #[arg(long)]
    pub console: bool,
}

#[derive(Debug, Default, Args)]
pub(crate) struct DevOptions {
    #[command(flatten)]
    pub kafka: super::DevKafka,

    /// Run no agent, so that tables are compacted only by hand
    #[arg(long)]
    pub no_agent: bool,
}

#[cfg(test)]
mod tests {
    use crate::args::tests::assert_usage_errors;

    #[test]
    fn wrong_values_are_usage_errors() {
        assert_usage_errors(&[&["dev", "--brokers", "0"]]);
    }
}
