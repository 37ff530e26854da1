//! Names a missing table or right at the start, before any work depends on it.

use crate::driver::{Sql, literal};
use crate::error::{Error, Result};

/// Checks that the search path has the table, and that the role has these rights on it. `remedy` says how to create it.
pub(crate) async fn require(
    sql: &mut dyn Sql,
    table: &str,
    rights: &[&str],
    remedy: &str,
) -> Result<()> {
    let (name, rights) = (literal(table), literal(&rights.join(",")));
    let missing = format!(
        "SELECT current_user, current_database(), current_setting('search_path'), to_regclass({name}),
            (SELECT string_agg(name, ', ') FROM unnest(string_to_array({rights}, ',')) name
            WHERE NOT has_table_privilege(to_regclass({name}), name))"
    );
    for mut row in sql.script_rows(&missing).await? {
        let role: String = row.take()?;
        let database: String = row.take()?;
        let path: String = row.take()?;
        if row.take::<Option<String>>()?.is_none() {
            return Err(Error::Setup(format!(
                "the role {role} finds no table {table} in the database {database} (search path: {path}): {remedy}"
            )));
        }
        if let Some(missing) = row.take::<Option<String>>()? {
            return Err(Error::Setup(format!(
                "the role {role} lacks rights on the table {table}: GRANT {missing} ON {table} TO \"{role}\""
            )));
        }
    }
    Ok(())
}
