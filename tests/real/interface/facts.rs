//! Reduces what the programs print to words that are the same in every run.

use std::collections::{BTreeMap, BTreeSet};

use qute_e2e::command::Output;
use serde_json::Value;

pub(super) type Facts = BTreeSet<String>;

/// The subcommands and flags of each command, from the completion script for fish, which also has hidden flags: `--end`,
/// `-e,--end`, `--input=` for one that takes a value, and `--input=jsonl`. Flags that all commands take
/// are listed once, under `*`.
pub(super) fn of_completion(script: &str) -> BTreeMap<String, Facts> {
    let mut commands = BTreeMap::<String, Facts>::new();
    for (command, facts) in script.split("\ncomplete -c ").skip(1).filter_map(of_entry) {
        commands.entry(command).or_default().extend(facts);
    }
    let everywhere = commands
        .values()
        .cloned()
        .reduce(|all, own| &all & &own)
        .unwrap_or_default();
    let program = commands.keys().next().cloned().unwrap_or_default();
    commands.retain(|_, own| {
        *own = &*own - &everywhere;
        !own.is_empty()
    });
    commands.insert(format!("{program} *"), everywhere);
    commands
}

/// An entry is `PROGRAM -n "CONDITION" -s e -l end -d 'HELP' -r -f -a "VALUES"`.
fn of_entry(entry: &str) -> Option<(String, Vec<String>)> {
    let (program, rest) = entry.split_once(" -n \"")?;
    let (condition, rest) = rest.split_once('"')?;
    let path = condition.split("; and not").next()?.split([' ', ';']);
    let path = path.filter(|it| !["", "and"].contains(it) && !it.starts_with("__"));
    let command = Vec::from_iter([program].into_iter().chain(path)).join(" ");
    if command.contains(" help") {
        return None;
    }
    let rest = rest.replace("\\'", "");
    let without_help: String = rest.split('\'').step_by(2).collect();
    let words = || without_help.split_whitespace();
    let after = |option| words().skip_while(|it| *it != option).nth(1);
    let values = without_help.split('"').nth(1).unwrap_or_default().lines();
    let values = values.map(|it| it.trim_end_matches("\\t"));
    let Some(long) = after("-l") else {
        return Some((command, values.map(str::to_owned).collect()));
    };
    let takes = if words().any(|it| it == "-r") {
        "="
    } else {
        ""
    };
    let mut facts = vec![format!("--{long}{takes}")];
    facts.extend(after("-s").map(|short| format!("-{short},--{long}")));
    facts.extend(values.map(|value| format!("--{long}={value}")));
    Some((command, facts))
}

/// `name:kind` for each metric, and `name{label}` for each of its labels.
pub(super) fn of_metrics(text: &str) -> Facts {
    let mut facts = Facts::new();
    for line in text.lines().filter(|it| !it.starts_with("# HELP")) {
        if let Some(metric) = line.strip_prefix("# TYPE ") {
            facts.insert(metric.replace(' ', ":"));
        } else if let Some((name, labels)) = line.split_once('{') {
            let labels = labels.split("\",").filter_map(|it| it.split_once('='));
            facts.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
    facts
}

/// The exit code, and `path:type` for each field of JSON or else the words of the output.
pub(super) fn of_output(output: &Output) -> Facts {
    let mut facts = Facts::from_iter(output.code.map(|code| format!("(exit={code})")));
    let documents = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    match documents.collect::<Result<Vec<Value>, _>>() {
        Ok(documents) => facts.extend(documents.iter().flat_map(|it| of_json("", it))),
        Err(_) => facts.extend(output.text().split_whitespace().map(str::to_owned)),
    }
    facts
}

fn of_json(path: &str, value: &Value) -> Vec<String> {
    let (kind, mut facts) = match value {
        Value::Null => ("", vec![]),
        Value::Bool(_) => (":bool", vec![]),
        Value::Number(_) => (":number", vec![]),
        Value::String(_) => (":string", vec![]),
        Value::Array(items) => {
            let inner = |item| of_json(&format!("{path}[]"), item);
            (":array", items.iter().flat_map(inner).collect())
        }
        Value::Object(fields) => {
            let inner = |(name, field)| of_json(&format!("{path}.{name}"), field);
            (":object", fields.iter().flat_map(inner).collect())
        }
    };
    facts.push(format!("{path}{kind}"));
    facts
}
