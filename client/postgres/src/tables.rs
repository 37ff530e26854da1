//! Names a missing table or right at the start, before any work depends on it.

use crate::driver::{Parameter, Sql};
use crate::error::{Error, Result};

const MISSING: &str = "
    SELECT current_user::text, current_database()::text, current_setting('search_path'), to_regclass($1) IS NOT NULL,
        (SELECT string_agg(name, ', ') FROM unnest($2) name WHERE NOT has_table_privilege(to_regclass($1), name))";

/// Checks that the search path has the table, and that the role has these rights on it. `remedy` says how to create it.
pub(crate) async fn require(
    sql: &mut dyn Sql,
    table: &str,
    rights: &[&str],
    remedy: &str,
) -> Result<()> {
    let parameters = [Parameter::Text(table), Parameter::Texts(rights)];
    for mut row in sql.query(MISSING, &parameters).await? {
        let role: String = row.take()?;
        let database: String = row.take()?;
        let path: String = row.take()?;
        if !row.take::<bool>()? {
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
