//! The samples of a scrape, for names of topics that need no escapes.

use std::collections::BTreeMap;

/// One line of the text format.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sample {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    value: f64,
}

/// All samples of one broker.
#[derive(Clone, Debug, Default)]
pub struct Samples(pub(crate) Vec<Sample>);

impl Samples {
    /// Reads the text format.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        Self(lines.filter_map(parse_line).collect())
    }

    /// The sum of the series that have all `labels`; `None` without any.
    #[must_use]
    pub fn sum(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let has = |it: &Sample, (key, value): &(&str, &str)| {
            it.labels.get(*key).is_some_and(|it| it == value)
        };
        let matching = self
            .0
            .iter()
            .filter(|it| it.name == name && labels.iter().all(|label| has(it, label)));
        matching.map(|it| it.value).reduce(|sum, value| sum + value)
    }
}

fn parse_line(line: &str) -> Option<Sample> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let labels = labels
        .trim_end_matches('}')
        .split(',')
        .filter_map(|it| it.split_once('='));
    let labels = labels.map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned()));
    Some(Sample {
        name: name.to_owned(),
        labels: labels.collect(),
        value: value.parse().ok()?,
    })
}
