//! Reads the settings from the file, the environment and the flags.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Error, Settings, invalid};

/// Environment variables that begin with `QUTE_` and belong to other programs, to the daemon's log
/// and to the choice of the settings file.
const FOREIGN_VARIABLES: &[&str] = &[
    "QUTE_BOOTSTRAP",
    "QUTE_CONFIG",
    "QUTE_CONTEXT",
    "QUTE_CONTEXTS",
    "QUTE_LOG",
    "QUTE_LOG_FORMAT",
];
/// Programs that use the client read the variables with this prefix.
const CLIENT_PREFIX: &str = "QUTE_CLIENT_";

const FILE_BYTES_MAX: u64 = 1 << 20;

impl Settings {
    /// Reads the settings from all sources. `flags` are pairs of a setting's name and its value.
    ///
    /// # Errors
    /// The file is unreadable, a key is unknown, or a value has the wrong kind or is out of range.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        flags: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self, Error> {
        let settings: Self = read(file, environment, flags)?;
        settings.check()?;
        Ok(settings)
    }
}

/// The fields of `T` are the known keys.
pub(super) fn read<T: Default + Serialize + DeserializeOwned>(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    flags: impl IntoIterator<Item = (&'static str, String)>,
) -> Result<T, Error> {
    let mut table = match file {
        Some(path) => read_file::<T>(path)?,
        None => toml::Table::new(),
    };
    let kinds =
        toml::Table::try_from(T::default()).map_err(|e| invalid("defaults", e.to_string()))?;
    for (variable, value) in environment {
        // The names of all settings are ASCII.
        let Some(variable) = variable.to_str() else {
            continue;
        };
        let Some(key) = variable.strip_prefix("QUTE_") else {
            continue;
        };
        if FOREIGN_VARIABLES.contains(&variable) || variable.starts_with(CLIENT_PREFIX) {
            continue;
        }
        let Some(text) = value.to_str() else {
            return Err(invalid(variable, "the value is not valid UTF-8"));
        };
        if is_from_kubernetes(key, text) {
            continue;
        }
        set(
            &mut table,
            &kinds,
            &key.to_ascii_lowercase(),
            text,
            variable,
        )?;
    }
    for (key, text) in flags {
        let flag = format!("--{}", key.replace('_', "-"));
        set(&mut table, &kinds, key, &text, &flag)?;
    }
    table
        .try_into()
        .map_err(|e: toml::de::Error| invalid("settings", e.to_string()))
}

fn read_file<T: DeserializeOwned>(path: &Path) -> Result<toml::Table, Error> {
    let text = qute_input::file::read_text(path, FILE_BYTES_MAX).map_err(|source| Error::Read {
        path: path.to_owned(),
        source,
    })?;
    let wrong =
        |error: toml::de::Error| invalid(path.display().to_string(), error.to_string().trim_end());
    let values: BTreeMap<String, toml::Spanned<toml::Value>> =
        toml::from_str(&text).map_err(wrong)?;
    // Values with units are replaced in the text, from the last one on, because only errors of a text name their line.
    let mut values = Vec::from_iter(values);
    values.sort_by_key(|(_, value)| Reverse(value.span().start));
    let mut plain = text.clone();
    for (key, value) in values {
        if let (Some(read), Some(written)) = (unit_of(&key), value.get_ref().as_str()) {
            let number = read(written).map_err(|error| {
                invalid(
                    format!("{}: {key}", path.display()),
                    format!("`{written}`: {error}"),
                )
            })?;
            plain.replace_range(value.span(), &number.to_string());
        }
    }
    toml::from_str::<T>(&plain).map_err(wrong)?;
    toml::from_str(&plain).map_err(wrong)
}

type ReadNumber = fn(&str) -> Result<u64, String>;

/// How a setting is read whose name says that it is a size or a duration.
fn unit_of(key: &str) -> Option<ReadNumber> {
    if key.split('_').any(|word| word == "bytes") {
        Some(qute_input::size)
    } else if key.ends_with("_ms") {
        Some(qute_input::duration_ms)
    } else {
        None
    }
}

/// Kubernetes gives every pod the addresses of a service: `QUTE_SERVICE_HOST`, `QUTE_PORT` and
/// `QUTE_PORT_7700_TCP_ADDR` for a service called `qute`, `QUTE_HTTP_PORT` for `qute-http`.
/// `key` is the variable without `QUTE_`.
fn is_from_kubernetes(key: &str, value: &str) -> bool {
    let is_link = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|scheme| value.starts_with(scheme));
    let words: Vec<&str> = key.split('_').collect();
    let has = |pair: [&str; 2]| words.windows(2).any(|two| two == pair);
    let is_port_of_link = words.windows(3).any(|three| {
        three[0] == "PORT"
            && three[1].parse::<u16>().is_ok()
            && ["TCP", "UDP", "SCTP"].contains(&three[2])
    });
    has(["SERVICE", "HOST"])
        || has(["SERVICE", "PORT"])
        || is_port_of_link
        || (words.last() == Some(&"PORT") && is_link)
}

/// Puts `text` into the table in the kind that the key's default has.
fn set(
    table: &mut toml::Table,
    kinds: &toml::Table,
    key: &str,
    text: &str,
    origin: &str,
) -> Result<(), Error> {
    let value = match kinds.get(key) {
        Some(toml::Value::Integer(_)) => {
            let whole: ReadNumber = |text| {
                text.trim()
                    .parse()
                    .map_err(|_| "it is not a whole number".to_owned())
            };
            let number = unit_of(key).unwrap_or(whole)(text)
                .and_then(|it| i64::try_from(it).map_err(|_| "it is too large".to_owned()))
                .map_err(|error| invalid(origin, format!("`{text}`: {error}")))?;
            toml::Value::Integer(number)
        }
        Some(toml::Value::Boolean(_)) => match text.trim() {
            "true" | "1" => toml::Value::Boolean(true),
            "false" | "0" => toml::Value::Boolean(false),
            _ => {
                return Err(invalid(
                    origin,
                    format!("`{text}` is neither true nor false"),
                ));
            }
        },
        Some(toml::Value::Array(_)) => toml::Value::Array(
            text.split(',')
                .map(str::trim)
                .filter(|part| !part.is_empty())
                .map(|part| toml::Value::String(part.to_owned()))
                .collect(),
        ),
        Some(_) => toml::Value::String(text.to_owned()),
        None => {
            let known: Vec<&str> = kinds.keys().map(String::as_str).collect();
            return Err(invalid(
                origin,
                format!(
                    "no setting is called `{key}`; the settings are {}",
                    known.join(", ")
                ),
            ));
        }
    };
    table.insert(key.to_owned(), value);
    Ok(())
}
