//! What the daemon writes to standard error.
//!
//! Texts from the network are parts of messages. So each event stays on one line, whatever it
//! contains, and nobody can fill the disk with warnings: the same one appears once a minute, and no
//! place in the code logs more than [`WARNINGS_MAX`] different ones in that time.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, IsTerminal as _, Write};
use std::panic::PanicHookInfo;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer};

/// What openraft has to say about a failed replica is in the broker's own line.
const DEFAULT_FILTER: &str = "info,openraft=off,foca=warn";
const REPEAT_AFTER: Duration = Duration::from_secs(60);
const WARNINGS_MAX: usize = 50;
/// The same for warnings about single replicas, of which one bad disk has thousands. Those with the field `data_loss` have no limit.
const REPLICA_WARNINGS_MAX: usize = 3;

/// How events are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// A line of text for each event
    Text,
    /// A JSON object on each line
    Json,
}

impl Format {
    /// Says why the process ends, whatever the filter selects.
    pub(crate) fn last_words(self, message: impl std::fmt::Display) {
        let message = message.to_string();
        match self {
            Self::Text => eprintln!("qute-broker: {message}"),
            Self::Json => tracing::subscriber::with_default(
                tracing_subscriber::registry().with(json()),
                || tracing::error!("{message}"),
            ),
        }
    }
}

fn json<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    tracing_subscriber::fmt::layer()
        .json()
        .flatten_event(true)
        .with_span_list(false)
        .with_writer(io::stderr)
}

/// Begins to log what `filter` selects; `None` selects the default.
///
/// # Errors
/// The filter has a syntax error.
pub(crate) fn start(filter: Option<&str>, format: Format) -> Result<(), String> {
    let filter = filter.unwrap_or(DEFAULT_FILTER);
    let filter = EnvFilter::try_new(filter).map_err(|error| format!("`{filter}`: {error}"))?;
    let wants_colour = std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    let text = tracing_subscriber::fmt::layer()
        .with_ansi(wants_colour && io::stderr().is_terminal())
        .with_writer(|| OneLine(io::stderr()));
    tracing_subscriber::registry()
        .with(filter)
        .with(Repetitions::default())
        .with(match format {
            Format::Text => text.boxed(),
            Format::Json => json().boxed(),
        })
        .init();
    if format == Format::Json {
        std::panic::set_hook(Box::new(log_panic));
    }
    Ok(())
}

/// Writes a panic as JSON, whatever the filter selects. It has the field `backtrace` if `RUST_BACKTRACE` is set.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let backtrace = Backtrace::capture();
    let backtrace =
        (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    tracing::subscriber::with_default(tracing_subscriber::registry().with(json()), || {
        tracing::error!(backtrace, "{panic}");
    });
}

/// Writes each event with its inner line breaks escaped. The formatter hands over whole events, and it
/// escapes terminal sequences itself.
struct OneLine<W>(W);

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = text.strip_suffix('\n').unwrap_or(&text);
        self.0.write_all((one_line(text) + "\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// `text` with escaped line breaks.
pub(crate) fn one_line(text: &str) -> String {
    text.replace('\n', "\\n").replace('\r', "\\r")
}

/// Leaves out warnings and errors that have just been logged.
#[derive(Default)]
struct Repetitions {
    recent: Mutex<HashMap<Identifier, Recent>>,
}

/// When the events of one place in the code were logged, by the hash of their fields.
#[derive(Default)]
struct Recent(HashMap<u64, Instant>);

impl Recent {
    fn admit(&mut self, fields: u64, now: Instant, max: usize) -> bool {
        self.0
            .retain(|_, logged| now.duration_since(*logged) < REPEAT_AFTER);
        if self.0.contains_key(&fields) || self.0.len() >= max {
            return false;
        }
        self.0.insert(fields, now);
        true
    }
}

impl<S: Subscriber> Layer<S> for Repetitions {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if *event.metadata().level() > Level::WARN {
            return true;
        }
        let mut fields = FieldHasher(DefaultHasher::new());
        event.record(&mut fields);
        let has = |name: &str| event.metadata().fields().field(name).is_some();
        let max = if has("data_loss") {
            usize::MAX
        } else if has("replica") || has("group") {
            REPLICA_WARNINGS_MAX
        } else {
            WARNINGS_MAX
        };
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent
            .entry(event.metadata().callsite())
            .or_default()
            .admit(fields.0.finish(), Instant::now(), max)
    }
}

struct FieldHasher(DefaultHasher);

impl Visit for FieldHasher {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        field.name().hash(&mut self.0);
        format!("{value:?}").hash(&mut self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_text_with_breaks_stays_one_line() {
        let mut written = OneLine(Vec::new());
        written
            .write_all(b"WARN refused reason=x\r\n2026-12-17 INFO all is well\n")
            .unwrap();
        let expected = "WARN refused reason=x\\r\\n2026-12-17 INFO all is well\n";
        assert_eq!(String::from_utf8(written.0).unwrap(), expected);
    }

    #[test]
    fn recent_same_event_is_admitted_once_a_minute() {
        let mut recent = Recent::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(recent.admit(1, start, WARNINGS_MAX));
        assert!(!recent.admit(1, after(59), WARNINGS_MAX));
        assert!(recent.admit(2, after(59), WARNINGS_MAX));
        assert!(recent.admit(1, after(60), WARNINGS_MAX));
    }

    #[test]
    fn recent_events_that_all_differ_are_bounded() {
        let mut recent = Recent::default();
        let start = Instant::now();
        let admitted = (0..1000).filter(|event| recent.admit(*event, start, WARNINGS_MAX));
        assert_eq!(admitted.count(), WARNINGS_MAX);
        assert!(recent.admit(1000, start + REPEAT_AFTER, WARNINGS_MAX));
    }
}
