//! `qute cluster backup`: writes a [`backup`] to a file or to standard output.

use std::path::Path;

use qute_operations::backup::{self, document::SavedAccess};

use crate::args::Global;
use crate::commands::operation::Terminal;
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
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
    whole_file::replace(file, &text).map_err(|error| unwritable(file, &error))?;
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

/// The dry run takes the backup too, so that it fails where the command would.
pub(crate) async fn preview(
    file: Option<&Path>,
    with_access: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let (backup, _) = backup::for_file(&client, with_access, &Terminal).await?;
    let mut preview = Preview::new();
    let action = match file {
        None => "print".to_owned(),
        Some(file) => {
            whole_file::check_replaceable(file).map_err(|error| unwritable(file, &error))?;
            if file.exists() {
                preview.lose(Lost::File, file.display());
                format!("overwrite {} with", file.display())
            } else {
                format!("create {} with", file.display())
            }
        }
    };
    let effect = format!(
        "{action} a backup of {} and {}",
        counted(backup.topics.len(), "topic"),
        counted(backup.groups.len(), "group")
    );
    preview.finish(&effect, global.output)
}

fn unwritable(file: &Path, error: &std::io::Error) -> CommandError {
    CommandError::error(format!("can't write {}: {error}", file.display()))
        .hint("name another FILE, or none to have the backup on standard output")
}
