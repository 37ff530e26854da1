//! Advice for an agent, which has settings where the commands have flags. Pure.

use qute_client::raw::tasks::{Outcome, Report};

/// Each phrase has a space, so no name of a topic can match it.
const PHRASES: [(&str, &str); 9] = [
    ("pass --allow-gaps", "set allow_gaps = true"),
    ("--allow-gaps goes on", "allow_gaps = true goes on"),
    ("pass --instance-role", "set instance_role = true"),
    ("--with-access needs", "with_access = true needs"),
    (
        "a new group with -o end leaves those out, and --copy-back copies them",
        "`exclude` leaves the topic out, and copy_back = true copies it",
    ),
    ("names with --prefix", "names with `prefix`"),
    ("own group (-g)", "own `group`"),
    ("the same command goes on", "the mirror goes on"),
    ("; --timeout allows more time", ""),
];

/// The message with an agent's settings in place of flags.
#[must_use]
pub fn reworded(message: &str) -> String {
    PHRASES
        .iter()
        .fold(message.to_owned(), |text, &(flag, setting)| {
            text.replace(flag, setting)
        })
}

/// The same for the errors in a report.
pub(crate) fn reword(report: &mut Report) {
    if let Outcome::Failed(error) = &mut report.outcome {
        *error = reworded(error);
    }
    for failure in &mut report.failures {
        failure.error = reworded(&failure.error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_setting_and_keeps_the_topic() {
        assert_eq!(
            reworded("topic a--allow-gaps: pass --allow-gaps"),
            "topic a--allow-gaps: set allow_gaps = true"
        );
    }
}
