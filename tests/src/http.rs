//! `GET` against a broker's HTTP port, and its metrics as numbers.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const LIMIT: Duration = Duration::from_secs(5);

/// An answer.
#[derive(Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// What follows the header.
    pub body: String,
}

/// Gets `path` from `address` (`127.0.0.1:port`).
///
/// # Errors
/// When nothing answers within five seconds.
pub fn get(address: &str, path: &str) -> Result<Answer> {
    let url = format!("http://{address}{path}");
    let request = ureq::get(&url)
        .config()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_connect(Some(LIMIT))
        .timeout_per_read(Some(LIMIT))
        .timeout_per_write(Some(LIMIT));
    let answer = request.build().call().with_context(|| url.clone())?;
    let status = answer.status().as_u16();
    let body = std::io::read_to_string(answer.into_body().into_reader()).context(url)?;
    Ok(Answer { status, body })
}

/// All samples of `/metrics`, labels included in the name.
///
/// # Errors
/// When the broker doesn't answer.
pub fn metrics(address: &str) -> Result<Metrics> {
    let answer = get(address, "/metrics")?;
    ensure!(answer.status == 200, "/metrics answered {}", answer.status);
    Ok(Metrics::parse(&answer.body))
}

/// Samples by name with labels, as in the text format.
#[derive(Clone, Debug, Default)]
pub struct Metrics(pub BTreeMap<String, f64>);

impl Metrics {
    fn parse(text: &str) -> Self {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        Self(
            samples
                .filter_map(|line| line.rsplit_once(' '))
                .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
                .collect(),
        )
    }

    /// The sum over all labels of one metric; 0 if it is absent.
    #[must_use]
    pub fn sum(&self, name: &str) -> f64 {
        let of_name = |key: &str| {
            key.strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('{'))
        };
        let samples = self.0.iter().filter(|(key, _)| of_name(key));
        samples.map(|(_, value)| value).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_text_sums_over_labels() {
        let metrics = Metrics::parse("# HELP a\na{x=\"1\"} 2\na{x=\"2\"} 3.5\nab 7\n");
        assert!((metrics.sum("a") - 5.5).abs() < 1e-9);
        assert!((metrics.sum("ab") - 7.0).abs() < 1e-9);
    }
}
