//! Creates tables, and names a missing table or right at the start, before any work depends on it.

use crate::driver::{Sql, literal};
use crate::error::{Error, Result};

/// Applies the schema unless all these tables exist. Commas separate their names.
pub(crate) async fn create(sql: &mut dyn Sql, tables: &str, schema: &str) -> Result<()> {
    let missing = format!(
        "SELECT name FROM unnest('{{{tables}}}'::text[]) name WHERE to_regclass(name) IS NULL"
    );
    if !sql.script_rows(&missing).await?.is_empty() {
        // `IF NOT EXISTS` does not wait for a concurrent creation, but fails on it.
        let script = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL client_min_messages = warning;
            SELECT pg_advisory_xact_lock(hashtext('qute_outbox')); {schema} COMMIT"
        );
        sql.script(&script).await?;
    }
    Ok(())
}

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
