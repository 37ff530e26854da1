//! One table of a TOML file. Each error has the whole name of its setting, which those of `serde` lack.

use std::fmt::Display;

use toml::{Table, Value};

use crate::exit::CommandError;

/// Settings are taken out as they are read, so what is left is unknown.
pub(super) struct Section {
    /// Empty, or the section's name and a dot.
    prefix: String,
    values: Table,
    known: Vec<&'static str>,
}

impl Section {
    /// The top of a file.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let values = toml::from_str::<Table>(text).map_err(|error| {
            let before = error.span().and_then(|it| text.get(..it.start));
            let number = before.unwrap_or_default().matches('\n').count();
            // The value is left out, since it can be a secret.
            let setting = text.lines().nth(number).and_then(|it| it.split_once('='));
            let key = setting.map_or(String::new(), |(key, _)| format!(", {}", key.trim()));
            format!("line {}{key}: {}", number + 1, error.message().trim_end())
        })?;
        Ok(Self::new(String::new(), values))
    }

    fn new(prefix: String, values: Table) -> Self {
        let known = Vec::new();
        Self {
            prefix,
            values,
            known,
        }
    }

    pub(super) fn wrong(&self, key: &str, cause: impl Display) -> CommandError {
        CommandError::usage(format!("{}{key}: {cause}", self.prefix))
    }

    fn take(&mut self, key: &'static str) -> Option<Value> {
        self.known.push(key);
        self.values.remove(key)
    }

    /// Reads a string, or the digits of a number.
    pub(super) fn get<T>(
        &mut self,
        key: &'static str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, CommandError> {
        let text = match self.take(key) {
            None => return Ok(None),
            Some(Value::String(text)) => text,
            Some(Value::Integer(number)) => number.to_string(),
            Some(_) => return Err(self.wrong(key, "it has to be a string in quotes")),
        };
        parse(&text).map(Some).map_err(|it| self.wrong(key, it))
    }

    /// Replaces a default, if the setting is there.
    pub(super) fn set<T>(
        &mut self,
        key: &'static str,
        place: &mut T,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<(), CommandError> {
        if let Some(value) = self.get(key, parse)? {
            *place = value;
        }
        Ok(())
    }

    pub(super) fn flag(&mut self, key: &'static str, default: bool) -> Result<bool, CommandError> {
        Ok(self.given_flag(key)?.unwrap_or(default))
    }

    pub(super) fn given_flag(&mut self, key: &'static str) -> Result<Option<bool>, CommandError> {
        let Some(value) = self.take(key) else {
            return Ok(None);
        };
        let value = value.as_bool().map(Some);
        value.ok_or_else(|| self.wrong(key, "it has to be true or false, without quotes"))
    }

    /// As [`Self::set`], for a list of regular expressions.
    pub(super) fn set_patterns(
        &mut self,
        key: &'static str,
        place: &mut Vec<String>,
    ) -> Result<(), CommandError> {
        let Some(value) = self.take(key) else {
            return Ok(());
        };
        let no_list = || {
            self.wrong(
                key,
                "it has to be a list of patterns that are not empty, such as ['^orders$']",
            )
        };
        place.clear();
        for item in value.as_array().ok_or_else(no_list)? {
            let pattern = item
                .as_str()
                .filter(|it| !it.is_empty())
                .ok_or_else(no_list)?;
            qute_operations::text::regex(pattern).map_err(|it| self.wrong(key, it))?;
            place.push(pattern.to_owned());
        }
        Ok(())
    }

    /// It is empty if the file lacks it.
    pub(super) fn section(&mut self, key: &'static str) -> Result<Self, CommandError> {
        let value = self.take(key).unwrap_or(Value::Table(Table::new()));
        self.child(key, value).ok_or_else(|| {
            self.wrong(
                key,
                "it has to be a section, with its name in single brackets",
            )
        })
    }

    /// Adds an empty section, unless there is one.
    pub(super) fn ensure(&mut self, name: &str) {
        self.values
            .entry(name)
            .or_insert(Value::Table(Table::new()));
    }

    /// The sections within this one, with the names that the user has chosen.
    pub(super) fn named(mut self) -> Result<Vec<(String, Self)>, CommandError> {
        let mut sections = Vec::new();
        for (name, value) in std::mem::take(&mut self.values) {
            let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_".contains(it);
            if !(1..=64).contains(&name.len()) || !name.chars().all(is_allowed) {
                return Err(self.wrong(&name, "a name has 1 to 64 letters, digits, `-` and `_`"));
            }
            let misplaced = || {
                self.wrong(
                    &name,
                    format!("it belongs into a section [{}NAME]", self.prefix),
                )
            };
            let section = self.child(&name, value).ok_or_else(misplaced)?;
            sections.push((name, section));
        }
        Ok(sections)
    }

    fn child(&self, name: &str, value: Value) -> Option<Self> {
        match value {
            Value::Table(values) => Some(Self::new(format!("{}{name}.", self.prefix), values)),
            _ => None,
        }
    }

    /// Refuses what was not read.
    pub(super) fn finish(&self) -> Result<(), CommandError> {
        let Some(key) = self.values.keys().next() else {
            return Ok(());
        };
        let known = format!("the settings here are {}", self.known.join(", "));
        Err(self.wrong(key, "there is no such setting").hint(known))
    }
}
