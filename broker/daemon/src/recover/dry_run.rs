//! The flags `--dry-run` and `--output`, which `recover`, `restore` and `truncate` share.

use std::sync::Arc;

use clap::{Args, ValueEnum};
use qute_log::fs::{Fs, RealFs};

use super::overlay::OverlayFs;

// A doc comment would replace the help of the commands that have these flags.
#[derive(Args)]
pub(crate) struct Mode {
    /// Show what would be left, and write nothing; this needs no --unsafe
    #[arg(long)]
    pub dry_run: bool,
    /// Output format: raw (tabs) or json
    #[arg(long, value_name = "FORM", value_enum, hide_possible_values = true, default_value_t = Output::Raw)]
    output: Output,
}

#[derive(Clone, Copy, ValueEnum)]
enum Output {
    Raw,
    Json,
}

/// What a command has found for one replica or partition.
pub(crate) struct Row {
    pub name: String,
    /// For people.
    pub text: String,
    /// For programs: the offsets by their field names. `None` is not known.
    pub offsets: Vec<(&'static str, Option<u64>)>,
}

/// The file system on which a command runs.
pub(crate) fn file_system(dry_run: bool) -> Arc<dyn Fs> {
    match dry_run {
        true => Arc::new(OverlayFs::default()),
        false => Arc::new(RealFs),
    }
}

impl Mode {
    pub(crate) fn is_json(&self) -> bool {
        matches!(self.output, Output::Json)
    }

    pub(crate) fn print(&self, rows: &[Row]) {
        match self.output {
            Output::Raw => {
                for row in rows {
                    println!("{}\t{}", row.name, row.text);
                }
            }
            Output::Json => println!("[{}]", Vec::from_iter(rows.iter().map(json)).join(",")),
        }
    }
}

fn json(row: &Row) -> String {
    let mut fields = vec![
        format!("\"name\":{}", quoted(&row.name)),
        format!("\"message\":{}", quoted(&row.text)),
    ];
    for (field, offset) in &row.offsets {
        let value = offset.map_or_else(|| "null".to_owned(), |offset| offset.to_string());
        fields.push(format!("\"{field}\":{value}"));
    }
    format!("{{{}}}", fields.join(","))
}

/// A string in JSON.
fn quoted(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' | '\0'..' ' => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    });
    format!("\"{}\"", String::from_iter(escaped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_escapes_a_reason_and_has_null_for_an_unknown_offset() {
        let row = Row {
            name: "t/0".to_owned(),
            text: "\"a\\\n".to_owned(),
            offsets: vec![("end_offset", None)],
        };
        let expected = r#"{"name":"t/0","message":"\u0022a\u005c\u000a","end_offset":null}"#;
        assert_eq!(json(&row), expected);
    }
}
