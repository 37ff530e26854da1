//! What a declaration consists of, and the macro that makes one.

use metrics::{Key, Label, Level, Metadata};

static METADATA: Metadata<'static> = Metadata::new("qute", Level::INFO, None);

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It only rises.
    Counter,
    /// It rises and falls.
    Gauge,
    /// Observations in buckets.
    Histogram,
    /// Quantiles of recent observations.
    Summary,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
            Self::Summary => "summary",
        }
    }
}

/// One metric.
#[derive(Debug)]
pub struct Declaration {
    /// The name in Prometheus.
    pub name: &'static str,
    /// The type in Prometheus.
    pub kind: Kind,
    /// The names of the labels.
    pub labels: &'static [&'static str],
    pub(crate) help: &'static str,
    pub(crate) is_sampled: bool,
}

impl Declaration {
    pub(crate) fn help(&self) -> &'static str {
        self.help.trim_start()
    }

    /// Gives the current recorder the help text, and the series at 0 if there are no labels.
    pub fn register(&self) {
        if self.is_sampled {
            return;
        }
        let key = self.labels.is_empty().then(|| self.key([]));
        metrics::with_recorder(|recorder| {
            let (name, help) = (self.name.into(), self.help().into());
            if self.kind == Kind::Gauge {
                recorder.describe_gauge(name, None, help);
            } else if self.kind == Kind::Counter {
                recorder.describe_counter(name, None, help);
                drop(key.map(|key| recorder.register_counter(&key, &METADATA)));
            } else {
                recorder.describe_histogram(name, None, help);
                drop(key.map(|key| recorder.register_histogram(&key, &METADATA)));
            }
        });
    }

    fn key<const N: usize>(&self, values: [&'static str; N]) -> Key {
        let labels = self.labels.iter().zip(values);
        let labels = labels.map(|(name, value)| Label::from_static_parts(name, value));
        Key::from_parts(self.name, labels.collect::<Vec<_>>())
    }
}

/// A counter of the recorder, with `N` labels.
#[derive(Debug)]
pub struct Counter<const N: usize> {
    /// Its name, and the rest.
    pub declaration: Declaration,
    /// Without labels. It keeps its hash.
    key: Key,
}

impl<const N: usize> Counter<N> {
    pub(crate) const IS_SAMPLED: bool = false;

    pub(crate) const fn new(declaration: Declaration) -> Self {
        let key = Key::from_static_name(declaration.name);
        Self { declaration, key }
    }

    /// The series with these values of the labels. It exists from now on.
    pub fn with(&self, values: [&'static str; N]) -> metrics::Counter {
        let key = self.declaration.key(values);
        metrics::with_recorder(|recorder| recorder.register_counter(&key, &METADATA))
    }
}

impl Counter<0> {
    /// Adds to the counter.
    pub fn increment(&self, count: u64) {
        let counter = metrics::with_recorder(|it| it.register_counter(&self.key, &METADATA));
        counter.increment(count);
    }
}

/// A gauge of the recorder, with `N` labels. It exists once it is set.
#[derive(Debug)]
pub struct Gauge<const N: usize> {
    /// Its name, and the rest.
    pub declaration: Declaration,
}

impl Gauge<0> {
    pub(crate) const IS_SAMPLED: bool = false;

    pub(crate) const fn new(declaration: Declaration) -> Self {
        Self { declaration }
    }

    /// Sets the gauge, whose unit is seconds.
    pub fn set(&self, value: std::time::Duration) {
        let key = self.declaration.key([]);
        metrics::with_recorder(|it| it.register_gauge(&key, &METADATA)).set(value);
    }
}

/// A histogram or a summary of the recorder, with `N` labels.
#[derive(Debug)]
pub struct Histogram<const N: usize> {
    /// Its name, and the rest.
    pub declaration: Declaration,
}

impl<const N: usize> Histogram<N> {
    pub(crate) const IS_SAMPLED: bool = false;

    pub(crate) const fn new(declaration: Declaration) -> Self {
        Self { declaration }
    }

    /// The series with these values of the labels. It exists from now on.
    pub fn with(&self, values: [&'static str; N]) -> metrics::Histogram {
        let key = self.declaration.key(values);
        metrics::with_recorder(|recorder| recorder.register_histogram(&key, &METADATA))
    }
}

/// A gauge or a counter with `N` labels that is read off for each [`Scrape`](crate::Scrape).
#[derive(Debug)]
pub struct Sampled<const N: usize> {
    /// Its name, and the rest.
    pub declaration: Declaration,
}

impl<const N: usize> Sampled<N> {
    pub(crate) const IS_SAMPLED: bool = true;

    pub(crate) const fn new(declaration: Declaration) -> Self {
        Self { declaration }
    }
}

/// Declares a static for each metric, and `SECTIONS` with all of them. The doc comment is the help text.
macro_rules! declare {
    ($($section:literal {$(
        $(#[doc = $help:literal])+
        $item:ident: $type:ident $kind:ident = $name:literal $([$($label:ident),+])?;
    )+})+) => {
        $($(
            $(#[doc = $help])+
            pub static $item: $crate::$type<{ <[&str]>::len(&[$($(stringify!($label)),+)?]) }> =
                $crate::$type::new($crate::Declaration {
                    name: $name,
                    kind: $crate::Kind::$kind,
                    labels: &[$($(stringify!($label)),+)?],
                    help: concat!($($help),+),
                    is_sampled: $crate::$type::<0>::IS_SAMPLED,
                });
        )+)+

        /// All metrics, by the headings of `docs/METRICS.md`.
        pub static SECTIONS: &[(&str, &[&$crate::Declaration])] =
            &[$(($section, &[$(&$item.declaration),+])),+];
    };
}
