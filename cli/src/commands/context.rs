//! `qute context add|use|list|show|remove`: saved clusters. Connects to nobody.

use qute_client::Bootstrap;
use serde::Serialize;

use crate::args::{self, Global, Output};
use crate::contexts::{self, Contexts, SavedCluster};
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
use crate::output::{self, Report, Tone, say};
use crate::target::{Target, TargetOrigin};

/// A saved cluster, as `context list` shows it.
#[derive(Clone, Debug, Serialize)]
struct Saved {
    name: String,
    bootstrap: Vec<String>,
    current: bool,
}

/// Whom commands talk to, as `context show` shows it.
#[derive(Clone, Debug, Serialize)]
struct Shown {
    /// Name of the context; null if none decides.
    name: Option<String>,
    bootstrap: Vec<String>,
    /// `flag`, `environment`, `context` or `default`.
    source: &'static str,
    /// The file of contexts, whether it exists or not; null if nothing leads to one.
    file: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// The file can't be read or written, or a context doesn't exist (or exists already).
pub fn run(command: args::ContextCommand, global: &Global) -> Result<Exit, CommandError> {
    match command {
        args::ContextCommand::Add {
            name,
            brokers,
            take_into_use,
            replace,
        } => {
            let current = Contexts::change(&contexts::path()?, |contexts| {
                let first = contexts.iter().next().is_none();
                let cluster = SavedCluster {
                    bootstrap: brokers,
                    credentials: global.credentials.absolute(),
                };
                contexts.add(&name, cluster, replace)?;
                if take_into_use || first {
                    contexts.take_into_use(Some(&name))?;
                }
                Ok(contexts.clone())
            })?;
            let used = match current.current() == Some(&name) {
                true => "it is in use".to_owned(),
                false => format!("`qute context use {name}` selects it"),
            };
            changed(
                &current,
                &name,
                global,
                &format!("saved context {name}; {used}"),
            )
        }
        args::ContextCommand::Use { name, .. } => {
            let contexts = Contexts::change(&contexts::path()?, |contexts| {
                contexts.take_into_use(name.as_deref())?;
                Ok(contexts.clone())
            })?;
            match name {
                Some(name) => {
                    let brokers = &contexts.get(&name)?.bootstrap;
                    changed(
                        &contexts,
                        &name,
                        global,
                        &format!("context {name} is in use: {brokers}"),
                    )
                }
                None => {
                    say("no context is in use");
                    Ok(Exit::Done)
                }
            }
        }
        args::ContextCommand::List => {
            output::print(&listed(&Contexts::load(&contexts::path()?)?), global.output)
        }
        args::ContextCommand::Show { name } => show(name.as_deref(), global),
        args::ContextCommand::Remove { name } => {
            let was_current =
                Contexts::change(&contexts::path()?, |contexts| contexts.remove(&name))?;
            let none = if was_current {
                "; none is in use now"
            } else {
                ""
            };
            say(format_args!("removed context {name}{none}"));
            Ok(Exit::Done)
        }
    }
}

/// The dry run of `add`. It changes the contexts only in memory.
pub(crate) fn preview_add(
    name: &str,
    bootstrap: Bootstrap,
    replace: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let mut contexts = Contexts::load(&contexts::path()?)?;
    let cluster = SavedCluster {
        bootstrap,
        credentials: global.credentials.absolute(),
    };
    let replaced = contexts
        .get(name)
        .ok()
        .filter(|it| **it != cluster)
        .cloned();
    contexts.add(name, cluster, replace)?;
    let mut preview = Preview::new();
    let Some(replaced) = replaced else {
        return preview.finish(&format!("save context {name}"), global.output);
    };
    preview.lose(Lost::Context, name);
    let effect = format!(
        "replace context {name}, which is for {}",
        replaced.bootstrap
    );
    preview.finish(&effect, global.output)
}

/// The dry run of `remove`.
pub(crate) fn preview_remove(name: &str, output: Output) -> Result<Exit, CommandError> {
    let contexts = Contexts::load(&contexts::path()?)?;
    let brokers = &contexts.get(name)?.bootstrap;
    let mut preview = Preview::new();
    preview.lose(Lost::Context, name);
    if contexts.current() == Some(name) {
        preview.warn("it is the current context, and none would be in use afterwards");
    }
    preview.finish(
        &format!("remove context {name}, which is for {brokers}"),
        output,
    )
}

/// Says what was done, or prints what there is now.
fn changed(
    contexts: &Contexts,
    name: &str,
    global: &Global,
    message: &str,
) -> Result<Exit, CommandError> {
    match global.output {
        Output::Json | Output::Jsonl => {
            let saved = listed(contexts)
                .into_iter()
                .find(|saved| saved.name == name);
            saved.map_or(Ok(Exit::Done), |saved| output::print(&saved, global.output))
        }
        Output::Table | Output::Raw => {
            say(message);
            Ok(Exit::Done)
        }
    }
}

fn listed(contexts: &Contexts) -> Vec<Saved> {
    let saved = contexts.iter().map(|(name, cluster)| Saved {
        name: name.to_owned(),
        bootstrap: cluster.bootstrap.addresses().to_vec(),
        current: contexts.current() == Some(name),
    });
    saved.collect()
}

fn show(name: Option<&str>, global: &Global) -> Result<Exit, CommandError> {
    let file = contexts::path().ok();
    let target = match name {
        Some(name) => {
            let contexts = Contexts::load(&contexts::path()?)?;
            let SavedCluster {
                bootstrap,
                credentials,
            } = contexts.get(name)?.clone();
            Target {
                bootstrap,
                credentials,
                source: TargetOrigin::Context(name.to_owned()),
            }
        }
        None => Target::resolve(global)?,
    };
    let (name, source) = match target.source {
        TargetOrigin::Flag => (None, "flag"),
        TargetOrigin::Environment => (None, "environment"),
        TargetOrigin::Context(name) => (Some(name), "context"),
        TargetOrigin::Default => (None, "default"),
    };
    let shown = Shown {
        name,
        bootstrap: target.bootstrap.addresses().to_vec(),
        source,
        file: file.map(|file| file.display().to_string()),
    };
    output::print(&shown, global.output)
}

impl Saved {
    fn row(&self) -> Vec<String> {
        let current = if self.current { "*" } else { "" };
        vec![
            current.to_owned(),
            self.name.clone(),
            self.bootstrap.join(","),
        ]
    }
}

impl Report for Saved {
    fn headings(&self) -> Vec<&'static str> {
        vec!["", "NAME", "BROKERS"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![self.row()]
    }
}

impl Report for Vec<Saved> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["", "NAME", "BROKERS"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        self.iter().map(Saved::row).collect()
    }

    fn tone(&self, row: usize, _column: usize) -> Tone {
        match self.get(row) {
            Some(saved) if saved.current => Tone::Good,
            _ => Tone::Plain,
        }
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}

impl Report for Shown {
    fn headings(&self) -> Vec<&'static str> {
        vec![]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let source = match self.source {
            "flag" => "-b",
            "environment" => "QUTE_BOOTSTRAP",
            other => other,
        };
        let dash = || "-".to_owned();
        [
            ("context", self.name.clone().unwrap_or_else(dash)),
            ("brokers", self.bootstrap.join(",")),
            ("named by", source.to_owned()),
            ("file", self.file.clone().unwrap_or_else(dash)),
        ]
        .map(|(name, value)| vec![name.to_owned(), value])
        .to_vec()
    }
}
