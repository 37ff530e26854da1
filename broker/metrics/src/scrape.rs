//! The samples of one scrape, in the text format of Prometheus.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write as _};

use crate::{Declaration, Sampled};

/// The `Content-Type` of the text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Collects samples in any order, and displays those of each metric together.
#[derive(Debug, Default)]
pub struct Scrape {
    /// The lines of each metric, by its name.
    metrics: BTreeMap<&'static str, String>,
    source: Option<(&'static str, String)>,
}

impl Scrape {
    /// Gives the following samples a further label, in a process that has the same metrics several times.
    pub fn set_source(&mut self, label: &'static str, value: &str) {
        self.source = Some((label, value.to_owned()));
    }

    /// Adds a sample. `value` is a number, and `labels` are new for this metric.
    pub fn add<const N: usize>(
        &mut self,
        metric: &Sampled<N>,
        labels: [&str; N],
        value: impl Display,
    ) {
        let declaration = &metric.declaration;
        let lines = self.metrics.entry(declaration.name);
        let lines = lines.or_insert_with(|| header(declaration));
        lines.push_str(declaration.name);
        let source = self.source.as_ref().map(|(name, it)| (*name, it.as_str()));
        let count = N + usize::from(source.is_some());
        let labels = declaration.labels.iter().copied().zip(labels);
        for (number, (name, value)) in labels.chain(source).enumerate() {
            lines.extend([if number == 0 { "{" } else { "," }, name, "=\""]);
            push_escaped(lines, value);
            lines.push_str(if number + 1 == count { "\"}" } else { "\"" });
        }
        // A string takes everything.
        let _ = writeln!(lines, " {value}");
    }
}

impl Display for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.metrics.values().try_for_each(|it| f.write_str(it))
    }
}

fn header(declaration: &Declaration) -> String {
    let (name, kind) = (declaration.name, declaration.kind.name());
    format!(
        "# HELP {name} {}\n# TYPE {name} {kind}\n",
        declaration.help()
    )
}

fn push_escaped(lines: &mut String, value: &str) {
    for character in value.chars() {
        match character {
            '\\' => lines.push_str("\\\\"),
            '"' => lines.push_str("\\\""),
            '\n' => lines.push_str("\\n"),
            other => lines.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    declare! {
        "Test" {
            /// Two lines
            /// of help.
            A: Sampled Gauge = "a" [x, y];
            /// No labels.
            B: Sampled Counter = "b_total";
        }
    }

    #[test]
    fn samples_of_a_metric_stand_together_and_labels_stay_text() {
        assert_eq!(SECTIONS[0].1.len(), 2);
        let mut scrape = Scrape::default();
        scrape.add(&A, ["1", "q\"} 9\n\\"], 1);
        scrape.add(&B, [], 0.5);
        scrape.add(&A, ["2", ""], 2);
        scrape.set_source("z", "s");
        scrape.add(&B, [], 3);
        let expected = r#"# HELP a Two lines of help.
# TYPE a gauge
a{x="1",y="q\"} 9\n\\"} 1
a{x="2",y=""} 2
# HELP b_total No labels.
# TYPE b_total counter
b_total 0.5
b_total{z="s"} 3
"#;
        assert_eq!(scrape.to_string(), expected);
    }
}
