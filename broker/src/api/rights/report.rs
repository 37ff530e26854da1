//! What a caller is told about a refusal, and what the audit log is told about refusals and changes.

use qute_proto::access::{Resource, decide, text_of_operation, text_of_rule};
use qute_proto::v1::Operation;

use super::{Rights, Who};
use crate::api::audit::{AuditEvent, AuditResult};
use crate::api::outcome::{Cause, Failure};

/// The longest name that is repeated. Nothing has a longer one, but callers may ask for it.
const NAME_CHARS_MAX: usize = 255;
/// The longest object or error in the audit log. One call can name thousands of rules or partitions.
const TEXT_CHARS_MAX: usize = 4096;

impl Rights {
    /// Counts a refusal, writes it to the audit log, and returns the [reason](Self::denial).
    pub(in crate::api) fn refuse(&self, operation: Operation, resource: Resource<'_>) -> String {
        let reason = self.denial(operation, resource);
        // A caller whose connection is cut off for a new token does not get it.
        if !matches!(&self.who, Who::Named(named) if named.close.is_cancelled()) {
            qute_metrics::broker::CALLS_DENIED.increment(1);
            self.control.audit.write(|| AuditEvent {
                allowed: false,
                result: AuditResult::Denied,
                error: Some(reason.clone()),
                ..self.event(operation, resource)
            });
        }
        reason
    }

    /// Who may not do what, why, and what would change that.
    pub(in crate::api) fn denial(&self, operation: Operation, resource: Resource<'_>) -> String {
        let (name, table) = (self.name(), self.control.table());
        let what = match resource {
            Resource::Topic(topic) => format!("topic `{}`", shortened(topic, NAME_CHARS_MAX)),
            Resource::Group(group) => format!("group `{}`", shortened(group, NAME_CHARS_MAX)),
            Resource::Cluster => "the cluster".to_owned(),
        };
        // Clients look a topic or a group up before anything else, and every right includes that.
        let is_lookup = operation == Operation::Describe && resource != Resource::Cluster;
        let verb = if is_lookup {
            "use".to_owned()
        } else {
            text_of_operation(operation)
        };
        let inherited = self.denial_through_table(operation, resource);
        let decided = match &inherited {
            Some(rule) => (false, Some(rule)),
            None => decide(&table.rules, name, operation, resource),
        };
        let reason = match decided {
            _ if !self.is_known() => {
                "the user was removed, or the token or certificate has expired".to_owned()
            }
            (false, Some(rule)) => format!("the rule '{}' forbids it", text_of_rule(rule)),
            _ => {
                let operation = if is_lookup { "OPERATION" } else { &verb };
                let (name, resource) = (shell_word(name), shell_word(&text_of(resource)));
                let examples = if is_lookup {
                    ", with an operation such as read or write"
                } else {
                    ""
                };
                format!(
                    "no rule allows it; `qute acl add {name} {operation} {resource}` would{examples}"
                )
            }
        };
        format!("{name} may not {verb} {what}: {reason}")
    }

    /// Where the call comes from.
    pub(in crate::api) fn address(&self) -> Option<std::net::IpAddr> {
        self.address
    }

    /// Makes the call a change for the audit log.
    pub(in crate::api) fn note_change(&self, operation: Operation, resource: Resource<'_>) {
        if self.control.audit.is_on() {
            *self.change.lock() = Some(self.event(operation, resource));
        }
    }

    /// Keeps a call that only validates out of the audit log.
    pub(in crate::api) fn forget_change(&self) {
        *self.change.lock() = None;
    }

    /// Says more exactly than the resource what the allowed change is about.
    pub(in crate::api) fn name_object(&self, object: impl FnOnce() -> String) {
        if let Some(change) = &mut *self.change.lock() {
            change.object = shortened(&object(), TEXT_CHARS_MAX);
        }
    }

    /// The same with what follows the resource.
    pub(in crate::api) fn add_to_object(&self, more: impl FnOnce() -> String) {
        if let Some(change) = &mut *self.change.lock() {
            change.object += &more();
        }
    }

    /// Writes the change that the call was allowed to the audit log, unless the caller was only sent to another broker.
    pub(in crate::api) fn audit_change(&self, result: Result<(), Failure>) {
        let Some(mut change) = self.change.lock().take() else {
            return;
        };
        if let Err(failure) = result {
            change.error = Some(shortened(&failure.message, TEXT_CHARS_MAX));
            change.result = match failure.cause {
                // The other partitions of the call have their new leaders.
                Cause::Routing if self.call.ends_with("/TransferLeaders") => AuditResult::Unknown,
                Cause::Routing => return,
                Cause::Denied => AuditResult::Denied,
                Cause::Request | Cause::Server => AuditResult::Failed,
                Cause::Unknown => AuditResult::Unknown,
            };
        }
        self.control.audit.write(|| change);
    }

    fn event(&self, operation: Operation, resource: Resource<'_>) -> AuditEvent {
        AuditEvent {
            who: self.name().to_owned(),
            address: self.address,
            call: self.call,
            operation: text_of_operation(operation),
            resource: text_of(resource),
            object: text_of(resource),
            allowed: true,
            result: AuditResult::Ok,
            error: None,
            certificate: match &self.who {
                Who::Broker(names) => Some(names.to_string()),
                Who::Anybody | Who::Named(_) => None,
            },
        }
    }
}

fn text_of(resource: Resource<'_>) -> String {
    match resource {
        Resource::Topic(name) => format!("topic:{}", shortened(name, NAME_CHARS_MAX)),
        Resource::Group(name) => format!("group:{}", shortened(name, NAME_CHARS_MAX)),
        Resource::Cluster => "cluster".to_owned(),
    }
}

fn shortened(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}

/// The caller chooses the name, and an administrator may paste the command.
fn shell_word(text: &str) -> String {
    match text
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || "._-:/@".contains(it))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_in_a_suggested_command_stays_one_word() {
        assert_eq!(shell_word("group:billing-1"), "group:billing-1");
        assert_eq!(shell_word("group:a; it's $(b)"), r"'group:a; it'\''s $(b)'");
    }
}
