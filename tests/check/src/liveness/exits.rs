//! A broker exits, or refuses to start, only for a cause that `docs/OPERATIONS.md` or ADR 0009 names. No crash and
//! no fault of the network is one.

use crate::report::Violation;
use crate::truth::MachineState;

/// What the operator does about an exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    Restart,
    ReplaceDisk,
}

pub(crate) fn check(
    machine: usize,
    message: &str,
    state: &MachineState,
) -> Result<Remedy, Violation> {
    let says = |words: &[&str]| words.iter().any(|it| message.contains(it));
    let disk = state.disk;
    // A new directory has no ballast yet, and a second filling can take what the ballast has given back.
    let may_lack_ballast = disk.times_full > u32::from(!disk.is_replacement);
    let is_passing = (state.had_eio_since_start && !says(&["panicked"]))
        || (state.was_delayed && says(&["has not ended for", "without waiting for the disk"]))
        || (may_lack_ballast && says(&["is full", "No space"]));
    if is_passing {
        Ok(Remedy::Restart)
    } else if disk.is_damaged
        && says(&[
            "IDENTITY",
            "VERSION",
            "format version",
            "meta log",
            "/meta/",
        ])
    {
        // S6: nothing can stand in for these files.
        Ok(Remedy::ReplaceDisk)
    } else {
        let message =
            format!("machine {machine} has exited without a cause: {message}\n  {state:?}");
        Err(Violation::new("exits", message))
    }
}

#[cfg(test)]
mod tests {
    use super::super::observation::assert_found;
    use super::*;

    #[test]
    fn damage_excuses_only_the_files_that_a_broker_cannot_do_without() {
        let mut state = MachineState::default();
        assert_found(check(0, "IDENTITY is broken", &state), "IDENTITY");
        state.disk.is_damaged = true;
        assert_eq!(
            check(0, "IDENTITY is broken", &state),
            Ok(Remedy::ReplaceDisk)
        );
        assert_found(check(0, "the journal is broken", &state), "journal");
    }

    #[test]
    fn eio_excuses_neither_a_later_process_nor_a_panic() {
        let mut state = MachineState {
            had_eio: true,
            ..MachineState::default()
        };
        assert_found(check(0, "fsync has failed", &state), "fsync");
        state.had_eio_since_start = true;
        assert_eq!(check(0, "fsync has failed", &state), Ok(Remedy::Restart));
        assert_found(check(0, "a task has panicked", &state), "panicked");
    }

    #[test]
    fn broker_with_its_ballast_has_to_start_on_a_full_disk() {
        let mut state = MachineState::default();
        state.disk.times_full = 1;
        assert_found(check(0, "the file system is full", &state), "is full");
        state.disk.is_replacement = true;
        assert_eq!(
            check(0, "the file system is full", &state),
            Ok(Remedy::Restart)
        );
    }
}
