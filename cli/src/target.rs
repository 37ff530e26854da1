//! Which cluster a command talks to, and who said so.
//!
//! Flags go before the environment, the environment before the file, and in each the brokers before
//! the name of a context: `-b`, `--context`, `QUTE_BOOTSTRAP`, `QUTE_CONTEXT`, the context in use,
//! the default address.

use std::fmt;
use std::path::Path;

use qute_client::Bootstrap;

use crate::args::{Credentials, DEFAULT_BOOTSTRAP, Global};
use crate::contexts::{self, Contexts};
use crate::exit::CommandError;

/// The brokers that are asked first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Their addresses.
    pub bootstrap: Bootstrap,
    /// What connections to them are encrypted with.
    pub credentials: Credentials,
    /// Who named them.
    pub source: TargetOrigin,
}

/// Who named the brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetOrigin {
    /// `-b`.
    Flag,
    /// `QUTE_BOOTSTRAP`.
    Environment,
    /// A saved context, by its name.
    Context(String),
    /// Nobody: a broker that runs with its defaults.
    Default,
}

impl fmt::Display for TargetOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag => f.write_str("-b"),
            Self::Environment => f.write_str("QUTE_BOOTSTRAP"),
            Self::Context(name) => write!(f, "context '{name}'"),
            Self::Default => f.write_str("default"),
        }
    }
}

impl TargetOrigin {
    /// ` in context 'prod'` where one decided: for messages about changes, so that a change in the
    /// wrong cluster is seen at once.
    #[must_use]
    pub fn place(&self) -> String {
        match self {
            Self::Context(_) => format!(" in {self}"),
            _ => String::new(),
        }
    }
}

/// What the environment says about it.
#[derive(Clone, Debug, Default)]
struct Variables {
    bootstrap: Option<String>,
    context: Option<String>,
}

impl Variables {
    /// Those of this process. A variable that is set to nothing asks for nothing.
    fn read() -> Self {
        let read = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self {
            bootstrap: read("QUTE_BOOTSTRAP"),
            context: read("QUTE_CONTEXT"),
        }
    }
}

impl Target {
    /// The cluster that the command is to talk to.
    ///
    /// # Errors
    /// Both flags are given, the context does not exist, or the file of contexts, if it has to be
    /// looked at, is broken.
    pub fn resolve(global: &Global) -> Result<Self, CommandError> {
        let variables = Variables::read();
        let target = match contexts::path() {
            Ok(path) => Self::resolve_with(global, &variables, Some(&path)),
            // Nowhere to keep contexts: then there are none.
            Err(_) if global.context.is_none() && variables.context.is_none() => {
                Self::resolve_with(global, &variables, None)
            }
            Err(failure) => Err(failure),
        }?;
        Ok(Self {
            credentials: global.credentials.clone().or(&target.credentials),
            ..target
        })
    }

    fn resolve_with(
        global: &Global,
        variables: &Variables,
        file: Option<&Path>,
    ) -> Result<Self, CommandError> {
        match (&global.bootstrap, &global.context, &variables.bootstrap) {
            (Some(_), Some(_), _) => {
                return Err(CommandError::usage(
                    "-b and --context both say which cluster is meant",
                )
                .hint("give one of them"));
            }
            (Some(bootstrap), None, _) => {
                return Ok(Self {
                    bootstrap: bootstrap.clone(),
                    credentials: Credentials::default(),
                    source: TargetOrigin::Flag,
                });
            }
            (None, None, Some(bootstrap)) => {
                let bootstrap: Result<Bootstrap, _> = bootstrap.parse();
                return Ok(Self {
                    bootstrap: bootstrap.map_err(|error| {
                        CommandError::usage(format!("QUTE_BOOTSTRAP: {}", error.message()))
                    })?,
                    credentials: Credentials::default(),
                    source: TargetOrigin::Environment,
                });
            }
            (None, _, _) => {}
        }
        let Some(file) = file else {
            return Self::fallback();
        };
        let contexts = Contexts::load(file)?;
        let named = global.context.as_ref().or(variables.context.as_ref());
        match named.map(String::as_str).or(contexts.current()) {
            Some(name) => Ok(Self {
                bootstrap: contexts.get(name)?.bootstrap.clone(),
                credentials: contexts.get(name)?.credentials.clone(),
                source: TargetOrigin::Context(name.to_owned()),
            }),
            None => Self::fallback(),
        }
    }

    fn fallback() -> Result<Self, CommandError> {
        let bootstrap: Result<Bootstrap, _> = DEFAULT_BOOTSTRAP.parse();
        Ok(Self {
            bootstrap: bootstrap.map_err(|error| CommandError::error(error.to_string()))?,
            credentials: Credentials::default(),
            source: TargetOrigin::Default,
        })
    }

    /// What to do about an address at which something else than a broker listens.
    #[must_use]
    pub fn port_advice(&self) -> String {
        format!(
            "name the `listen` port of a broker (7700 by default); the list comes from {}",
            self.source
        )
    }

    /// What to look at when none of these brokers answers.
    #[must_use]
    pub fn advice(&self) -> String {
        match &self.source {
            TargetOrigin::Flag => "is a broker running there? -b HOST:PORT,.. has to name one that is".to_owned(),
            TargetOrigin::Environment => {
                "is a broker running there? QUTE_BOOTSTRAP named these; -b names others".to_owned()
            }
            TargetOrigin::Context(name) => format!(
                "is a broker running there? `qute context show` says where context '{name}' comes from; \
                 -b names others"
            ),
            TargetOrigin::Default => {
                "is a broker running there? start one with `qute dev`, or name others with -b HOST:PORT,.. (with TLS: -b qutes://HOST,..)"
                    .to_owned()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::tests::global;
    use crate::exit::Exit;

    const FILE: &str = "current = \"prod\"\n[contexts.prod]\nbootstrap = \"p:1\"\n[contexts.dev]\nbootstrap = \"d:1\"\n";

    fn resolved(
        flags: &[&str],
        variables: (&str, &str),
        text: &str,
    ) -> Result<(String, TargetOrigin), Exit> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("contexts.toml");
        std::fs::write(&file, text).unwrap();
        let value = |value: &str| (!value.is_empty()).then(|| value.to_owned());
        let variables = Variables {
            bootstrap: value(variables.0),
            context: value(variables.1),
        };
        let target = Target::resolve_with(&global(flags), &variables, Some(&file));
        let target = target.map_err(|failure| failure.exit)?;
        Ok((target.bootstrap.addresses().join(","), target.source))
    }

    #[test]
    fn flags_go_before_the_environment_and_that_before_the_file() {
        let context = |name: &str| TargetOrigin::Context(name.to_owned());
        let of = |flags: &[&str], variables, text| {
            let (address, source) = resolved(flags, variables, text).unwrap();
            (address, source)
        };
        let both = ("e:1", "dev");
        for (flags, variables, text, address, source) in [
            (&["-b", "f:1"][..], both, FILE, "f:1", TargetOrigin::Flag),
            (&["--context", "prod"], both, FILE, "p:1", context("prod")),
            (&[], both, FILE, "e:1", TargetOrigin::Environment),
            (&[], ("", "dev"), FILE, "d:1", context("dev")),
            (&[], ("", ""), FILE, "p:1", context("prod")),
            (&[], ("", ""), "", DEFAULT_BOOTSTRAP, TargetOrigin::Default),
            // A file that is not needed may be broken.
            (&["-b", "f:1"], ("", ""), "?", "f:1", TargetOrigin::Flag),
            (&[], ("e:1", ""), "?", "e:1", TargetOrigin::Environment),
        ] {
            let told = of(flags, variables, text);
            assert_eq!(
                told,
                (address.to_owned(), source),
                "{flags:?} {variables:?}"
            );
        }
    }

    #[test]
    fn contradictions_and_unknown_contexts_are_usage_errors() {
        let exit = |flags: &[&str], text| resolved(flags, ("", ""), text).unwrap_err();
        assert_eq!(exit(&["-b", "f:1", "--context", "prod"], FILE), Exit::Usage);
        assert_eq!(exit(&["--context", "prd"], FILE), Exit::Usage);
        assert_eq!(exit(&[], "current = \"gone\"\n"), Exit::Usage);
        assert_eq!(exit(&[], "?"), Exit::Error);
        let unclear = resolved(&[], ("nowhere:x", ""), FILE);
        assert_eq!(unclear.unwrap_err(), Exit::Usage);
    }
}
