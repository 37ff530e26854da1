//! `qute cluster backup`: writes a [`backup`] to a file or to standard output.

use std::path::Path;

use qute_operations::backup::{self, document::SavedAccess};

use crate::args::Global;
use crate::commands::operation::Terminal;
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::output::{self, say};
use crate::text::counted;
use crate::whole_file;

pub(super) async fn run(
    file: Option<&Path>,
    with_access: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let (backup, text) = backup::for_file(&client, with_access, &Terminal).await?;
    let Some(file) = file else {
        return output::print_text(&text);
    };
    write(file, &text)?;
    say(format_args!(
        "saved {} and the offsets of {} to {}",
        counted(backup.topics.len(), "topic"),
        counted(backup.groups.len(), "group"),
        file.display()
    ));
    if let Some(SavedAccess {
        users,
        rules,
        quotas,
    }) = &backup.access
    {
        let (users, rules) = (counted(users.len(), "user"), counted(rules.len(), "rule"));
        say(format_args!(
            "saved {users}, {rules} and {}",
            counted(quotas.len(), "quota")
        ));
    }
    Ok(Exit::Done)
}

fn write(file: &Path, text: &str) -> Result<(), CommandError> {
    let shown = file.display();
    whole_file::replace(file, text).map_err(|error| {
        CommandError::error(format!("can't write {shown}: {error}"))
            .hint("name another FILE, or none to have the backup on standard output")
    })
}
