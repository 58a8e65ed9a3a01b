//! Reads what `pg_dump` omits: roles, and the owner, privileges and settings of the database.

use std::collections::{BTreeMap, BTreeSet};

use cairn_sql_expr::func::quote_literal;
use cairn_sql_types::keyword::quote_identifier;

use super::Migration;
use super::schema::Definition;
use crate::error::Result;

/// Selects the member and the group of each direct membership: once with an empty third column, and
/// once with each of its options. Before PostgreSQL 16, the only stored option is ADMIN.
const MEMBERSHIPS: &str = "SELECT u.rolname, g.rolname, kind
    FROM pg_auth_members m JOIN pg_roles u ON u.oid = member JOIN pg_roles g ON g.oid = roleid,
    unnest(ARRAY['', 'ADMIN', 'INHERIT', 'SET'],
           ARRAY[true, admin_option, coalesce((to_jsonb(m) ->> 'inherit_option')::bool, u.rolinherit),
                 coalesce((to_jsonb(m) ->> 'set_option')::bool, true)]) o (kind, is_set)
    WHERE is_set";

impl Migration<'_> {
    pub(super) async fn can_read_passwords(&self) -> Result<bool> {
        Ok(self.source.is_superuser
            || self.source.exists("WHERE has_table_privilege('pg_authid', 'SELECT')").await?)
    }

    /// Reports the roles that exist on both sides and have more powerful attributes on the target.
    /// Their members and their SECURITY DEFINER functions would gain those attributes.
    pub(super) async fn role_problems(&self) -> Result<Vec<String>> {
        let sql = "SELECT rolname, attribute, rolsuper OR is_set FROM pg_roles,
            unnest(ARRAY['SUPERUSER', 'CREATEROLE', 'REPLICATION', 'BYPASSRLS'],
                   ARRAY[rolsuper, rolcreaterole, rolreplication, rolbypassrls]) a (attribute, is_set)";
        let source: BTreeSet<[String; 3]> = self.source.rows::<3>(sql).await?.into_iter().collect();
        let mut gained: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for [role, attribute, is_set] in self.target.rows::<3>(sql).await? {
            if is_set == "t" && source.contains(&[role.clone(), attribute.clone(), "f".to_owned()]) {
                gained.entry(format!("ROLE {role}")).or_default().push(attribute);
            }
        }
        gained.retain(|label, _| !self.options.skip.contains(label));
        let problems = gained.into_iter().map(|(label, attributes)| {
            format!(
                "\"{label}\": its members and functions would gain {} on the target. Rename one of the two \
                 roles, or accept this with --skip",
                attributes.join(", ")
            )
        });
        Ok(problems.collect())
    }

    /// Reports the memberships that only the target has, if the source has one of the two roles.
    /// Comparing direct memberships suffices, because each new path has such a membership.
    pub(super) async fn membership_problems(&self) -> Result<Vec<String>> {
        let roles = self.source.column("SELECT rolname FROM pg_roles WHERE rolname !~ '^pg_'").await?;
        let source: BTreeSet<[String; 3]> = self.source.rows::<3>(MEMBERSHIPS).await?.into_iter().collect();
        // A superuser gains nothing from a membership.
        let target = self.target.rows::<3>(&format!("{MEMBERSHIPS} AND NOT u.rolsuper")).await?;
        let mut problems = BTreeSet::new();
        for [member, group, _] in target.into_iter().filter(|row| !source.contains(row)) {
            let role = if roles.contains(&member) { &member } else { &group };
            let label = format!("ROLE {role}");
            if roles.contains(role) && !self.options.skip.contains(&label) {
                problems.insert(format!(
                    "\"{label}\": {member} is a member of {group} only on the target, or with more options \
                     there. Revoke the membership, rename the role, or accept this with --skip"
                ));
            }
        }
        Ok(problems.into_iter().collect())
    }

    pub(super) async fn role_definitions(&self) -> Result<Vec<Definition>> {
        let (table, password) = match self.can_read_passwords().await? {
            true => ("pg_authid", "rolpassword"),
            false => ("pg_roles", "NULL::text"),
        };
        let roles = format!(
            "SELECT rolname, {password}, concat_ws(' ', 'CREATE ROLE', quote_ident(rolname),
                 CASE WHEN rolsuper THEN 'SUPERUSER' END, CASE WHEN NOT rolinherit THEN 'NOINHERIT' END,
                 CASE WHEN rolcreaterole THEN 'CREATEROLE' END, CASE WHEN rolcreatedb THEN 'CREATEDB' END,
                 CASE WHEN rolcanlogin THEN 'LOGIN' END, CASE WHEN rolreplication THEN 'REPLICATION' END,
                 CASE WHEN rolbypassrls THEN 'BYPASSRLS' END, 'CONNECTION LIMIT', rolconnlimit,
                 'VALID UNTIL ' || quote_literal(rolvaliduntil::text),
                 format('; COMMENT ON ROLE %I IS ', rolname) || quote_literal(shobj_description(oid, 'pg_authid')))
             FROM {table} WHERE rolname !~ '^pg_' ORDER BY 1"
        );
        let mut all = Vec::new();
        for [name, verifier, sql] in self.source.rows(&roles).await? {
            all.push(Definition { label: format!("ROLE {name}"), sql, role: Some(name.clone()) });
            if !verifier.is_empty() {
                let sql =
                    format!("ALTER ROLE {} PASSWORD {}", quote_identifier(&name), quote_literal(&verifier));
                all.push(Definition { label: format!("PASSWORD OF {name}"), sql, role: Some(name) });
            }
        }
        // PostgreSQL 16 added two options. A target without them must reject the statement, because
        // it would otherwise grant more than the source does. The grants of several grantors are
        // merged.
        let memberships = "SELECT format('MEMBERSHIP %s IN %s', u.rolname, g.rolname),
                format('GRANT %I TO %I', g.rolname, u.rolname) || coalesce(' WITH ' || nullif(concat_ws(', ',
                    CASE WHEN bool_or(admin_option) THEN 'ADMIN OPTION' END,
                    'INHERIT ' || nullif(max(to_jsonb(m) ->> 'inherit_option'), u.rolinherit::text),
                    'SET ' || nullif(max(to_jsonb(m) ->> 'set_option'), 'true')), ''), '')
            FROM pg_auth_members m JOIN pg_roles u ON u.oid = member JOIN pg_roles g ON g.oid = roleid
            WHERE u.rolname !~ '^pg_' GROUP BY u.rolname, u.rolinherit, g.rolname ORDER BY 1";
        all.extend(
            self.source.rows(memberships).await?.into_iter().map(|[label, sql]| Definition::new(label, sql)),
        );
        Ok(all)
    }

    pub(super) async fn database_definitions(&self) -> Result<Vec<Definition>> {
        let database = &self.target.database;
        let current = "FROM pg_database WHERE datname = current_database()";
        let owner = self.source.value(&format!("SELECT datdba::regrole {current}")).await?;
        let mut sql = format!("ALTER DATABASE {database} OWNER TO {owner};");
        let grants = format!(
            "SELECT privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
                 CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END
             FROM (SELECT datacl {current}) d, aclexplode(datacl) ORDER BY 1, 2"
        );
        if self.source.exists(&format!("{current} AND datacl IS NOT NULL")).await? {
            sql += &format!("REVOKE ALL ON DATABASE {database} FROM PUBLIC;");
        }
        for [privilege, role, option] in self.source.rows(&grants).await? {
            sql += &format!("GRANT {privilege} ON DATABASE {database} TO {role} {option};");
        }
        let mut all = vec![Definition::new("DATABASE PRIVILEGES".into(), sql)];
        let settings = format!(
            "SELECT rolname, setdatabase, unnest(setconfig) FROM pg_db_role_setting
             LEFT JOIN pg_roles r ON r.oid = setrole WHERE setdatabase IN (0, (SELECT oid {current})) ORDER BY 2, 1"
        );
        for [role, scope, setting] in self.source.rows(&settings).await? {
            let Some((name, value)) = setting.split_once('=') else { continue };
            let set = format!("SET {} = {}", quote_identifier(name), setting_value(name, value));
            let (label, quoted) = (format!("SETTING {name} OF {role}"), quote_identifier(&role));
            all.push(match (role.is_empty(), scope == "0") {
                // The cutover sets this one.
                (true, _) if name == "default_transaction_read_only" => continue,
                (true, _) => {
                    Definition::new(format!("SETTING {name}"), format!("ALTER DATABASE {database} {set}"))
                }
                (false, true) => {
                    Definition { label, sql: format!("ALTER ROLE {quoted} {set}"), role: Some(role) }
                }
                (false, false) => {
                    Definition::new(label, format!("ALTER ROLE {quoted} IN DATABASE {database} {set}"))
                }
            });
        }
        Ok(all)
    }
}

/// Quotes a stored value for SET. A list of identifiers needs one literal per element.
fn setting_value(name: &str, value: &str) -> String {
    if !matches!(name, "search_path" | "temp_tablespaces") && !name.ends_with("_preload_libraries") {
        return quote_literal(value);
    }
    let mut in_quotes = false;
    let elements = value.split(|c: char| {
        in_quotes ^= c == '"';
        c == ',' && !in_quotes
    });
    let literal = |element: &str| match element.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quote_literal(&quoted.replace("\"\"", "\"")),
        None => quote_literal(&element.to_ascii_lowercase()),
    };
    elements.map(str::trim).map(literal).collect::<Vec<_>>().join(", ")
}
