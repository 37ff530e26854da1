//! `qute top` as `clap` reads it.

use std::time::Duration;

use clap::Args;

use crate::text::duration;

/// `qute top`
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Keys: q quits, tab goes to the next list, s sorts by the next column, r reverses the order, arrows \
                        and page keys scroll.\n\
                        Rates are the change in high watermarks and committed offsets between two samples. If \
                        standard output is not a terminal, or with --output json, jsonl or raw, one snapshot is \
                        printed after two samples."
)]
pub struct Top {
    /// Print a snapshot and exit
    #[arg(long)]
    pub once: bool,

    /// Refresh interval
    #[arg(long, visible_alias = "every", value_name = "DURATION", default_value = "1s", value_parser = interval)]
    pub interval: Duration,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = duration::parse(text)?;
    if interval < Duration::from_millis(100) {
        return Err("brokers are asked every 100ms at most".to_owned());
    }
    Ok(interval)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Command;
    use crate::args::tests::{assert_usage_errors, parse};

    #[test]
    fn top_looks_once_a_second_by_default() {
        let Command::Top(top) = parse(&["top"]).unwrap().command else {
            panic!("another command");
        };
        assert_eq!((top.once, top.interval), (false, Duration::from_secs(1)));
    }

    #[test]
    fn wrong_values_are_usage_errors() {
        assert_usage_errors(&[
            &["top", "--interval", "1"],
            &["top", "--interval", "0s"],
            &["top", "--interval", "99ms"],
            &["top", "orders"],
        ]);
    }
}
