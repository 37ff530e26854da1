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

/// Checks that the search path has the tables, and that the role has these rights on them. `remedy` says how to create them.
pub(crate) async fn require(
    sql: &mut dyn Sql,
    tables: &[(&str, &[&str])],
    remedy: &str,
) -> Result<()> {
    let script = tables.iter().map(|(table, rights)| {
        let (name, rights) = (literal(table), literal(&rights.join(",")));
        format!(
            "SELECT {name}, quote_ident(current_user), current_database(), current_setting('search_path'), to_regclass({name}),
                (SELECT string_agg(relnamespace::regnamespace::text, ', ') FROM pg_class
                WHERE relname = {name} AND NOT has_schema_privilege(relnamespace, 'USAGE')),
                (SELECT string_agg(name, ', ') FROM unnest(string_to_array({rights}, ',')) name
                WHERE NOT has_table_privilege(to_regclass({name}), name));"
        )
    });
    let mut grants = Vec::new();
    for mut row in sql.script_rows(&String::from_iter(script)).await? {
        let table: String = row.take()?;
        let role: String = row.take()?;
        let database: String = row.take()?;
        let path: String = row.take()?;
        let is_found = row.take::<Option<String>>()?.is_some();
        let closed_schemas: Option<String> = row.take()?;
        if !is_found {
            let remedy = match closed_schemas {
                Some(schemas) => format!(
                    "if it is the one in the schema {schemas}, run GRANT USAGE ON SCHEMA {schemas} TO {role}; otherwise {remedy}"
                ),
                None => remedy.to_owned(),
            };
            return Err(Error::Setup(format!(
                "the role {role} finds no table {table} in the database {database} (search path: {path}): {remedy}"
            )));
        }
        if let Some(missing) = row.take::<Option<String>>()? {
            grants.push(format!("GRANT {missing} ON {table} TO {role}"));
        }
    }
    match grants.is_empty() {
        true => Ok(()),
        false => Err(Error::Setup(format!(
            "the role lacks rights in the database: {}",
            grants.join("; ")
        ))),
    }
}
