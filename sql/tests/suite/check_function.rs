//! What `cairn_check_function` finds in the body of a routine.

use cairn_sql::session::{ClientInfo, Session};

use crate::nodes::{Client, with_nodes};

/// Statements of a trigger function, and the level and SQLSTATE of each finding.
const CASES: [(&str, &str); 12] = [
    ("INSERT INTO t VALUES (nextval('s')); NEW.id := length(TG_ARGV[0])", ""),
    ("IF false THEN PERFORM missing(); END IF; DELETE FROM missing", "error|42883,error|42P01"),
    ("RAISE NOTICE '%', NEW.missing", "error|42703"),
    ("PERFORM id FROM added", ""),
    ("FOR r IN SELECT * FROM t LOOP PERFORM r.id; PERFORM r.missing; END LOOP", "error|42703"),
    ("SELECT 1 AS a INTO r; PERFORM r.a; r := NEW; PERFORM r.id", ""),
    ("OPEN c FOR SELECT id FROM t; FETCH c INTO r; PERFORM r.id + 1", ""),
    ("CASE NEW.id WHEN 1 THEN NULL; END CASE", ""),
    ("EXECUTE 'SELECT 1 AS a' INTO r; PERFORM r.a", "unchecked|NULL,unchecked|55000"),
    ("CREATE TEMP TABLE own (a int); DELETE FROM own", "unchecked|NULL,unchecked|42P01"),
    ("BEGIN NULL; EXCEPTION WHEN OTHERS THEN PERFORM missing(); END", "error|42883"),
    ("PERFORM 1 FROM in_own_path", ""),
];

#[test]
fn bodies_are_planned_but_not_run() {
    with_nodes(1, async move |_, nodes| {
        let info =
            ClientInfo { user: "postgres".into(), database: "postgres".into(), ..ClientInfo::default() };
        let mut client = Client(Session::new(&nodes[0], 1, info).expect("a session"));
        client.script(
            "CREATE TABLE t (id int); CREATE SEQUENCE s; CREATE SCHEMA app; CREATE TABLE app.in_own_path ()
             CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'
             CREATE TRIGGER g AFTER INSERT ON t REFERENCING NEW TABLE AS added FOR EACH ROW EXECUTE FUNCTION f()",
        ).await;
        for (body, expected) in CASES {
            let create = format!(
                "CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql SET search_path = app, public
                 AS $$ DECLARE r record; c refcursor; BEGIN {body}; RETURN NEW; END $$"
            );
            client.sql(&create).await;
            let found = client.sql("SELECT level, sqlstate FROM cairn_check_function('f()')").await;
            assert_eq!(found.join(","), expected, "{body}");
        }
        client
            .script(
                "SELECT nextval('s'), count(*) FROM t => 1|0
             CREATE ROLE eve; SET ROLE eve
             SELECT * FROM cairn_check_function('f()') => 42501",
            )
            .await;
    });
}
