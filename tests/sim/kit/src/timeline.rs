//! The faults of a run and the errors of its workers, for the message of a failure.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::world::World;

const SHOWN_MAX: usize = 30;

#[derive(Clone, Default)]
pub(crate) struct Timeline(Arc<Mutex<Vec<String>>>);

impl Timeline {
    pub(crate) fn note(&self, world: &World, event: &str) {
        tracing::info!("{event}");
        self.0
            .lock()
            .push(format!("{:9.3} s  {event}", world.elapsed().as_secs_f64()));
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = self.0.lock();
        let hidden = events.len().saturating_sub(SHOWN_MAX);
        if hidden > 0 {
            write!(f, "\n  ({hidden} earlier events are in the log)")?;
        }
        events[hidden..]
            .iter()
            .try_for_each(|event| write!(f, "\n{event}"))
    }
}
