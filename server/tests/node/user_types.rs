//! Tests that a driver can look up user-defined types and exchange their values in binary format,
//! before and after a restart.

use std::error::Error;

use bytes::{BufMut, BytesMut};
use tokio_postgres::types::{FromSql, IsNull, Kind, ToSql, Type, to_sql_checked};

use crate::connect;
use crate::process::Node;

/// A label of an enum type.
#[derive(Debug, PartialEq)]
struct Label(String);

fn label(name: &str) -> Label {
    Label(name.to_owned())
}

impl ToSql for Label {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.put_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(ty: &Type) -> bool {
        matches!(ty.kind(), Kind::Enum(_))
    }

    to_sql_checked!();
}

impl FromSql<'_> for Label {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Label, Box<dyn Error + Sync + Send>> {
        Ok(Label(std::str::from_utf8(raw)?.to_owned()))
    }

    fn accepts(ty: &Type) -> bool {
        matches!(ty.kind(), Kind::Enum(_))
    }
}

/// A value of a domain over `int`. As in PostgreSQL, a parameter is described as the domain.
#[derive(Debug)]
struct Small(i32);

impl ToSql for Small {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        self.0.to_sql(&Type::INT4, out)
    }

    fn accepts(ty: &Type) -> bool {
        *ty.kind() == Kind::Domain(Type::INT4)
    }

    to_sql_checked!();
}

/// A composite value `(int, mood)`.
#[derive(Debug, PartialEq)]
struct Pair(i32, Label);

impl ToSql for Pair {
    fn to_sql(&self, ty: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let Kind::Composite(fields) = ty.kind() else { return Err("not a composite type".into()) };
        out.put_i32(2);
        out.put_u32(fields[0].type_().oid());
        out.put_i32(4);
        out.put_i32(self.0);
        out.put_u32(fields[1].type_().oid());
        out.put_i32(self.1.0.len() as i32);
        out.put_slice(self.1.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(ty: &Type) -> bool {
        matches!(ty.kind(), Kind::Composite(_))
    }

    to_sql_checked!();
}

impl FromSql<'_> for Pair {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Pair, Box<dyn Error + Sync + Send>> {
        let number = i32::from_be_bytes(raw[12..16].try_into()?);
        Ok(Pair(number, Label(std::str::from_utf8(&raw[24..])?.to_owned())))
    }

    fn accepts(ty: &Type) -> bool {
        matches!(ty.kind(), Kind::Composite(_))
    }
}

#[tokio::test]
async fn user_defined_types_work_in_binary_format_across_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    client
        .batch_execute(
            "CREATE TYPE mood AS ENUM ('sad', 'happy');
             CREATE TYPE pair AS (n int, m mood);
             CREATE DOMAIN small AS int CHECK (VALUE < 10);
             CREATE TABLE t (m mood, n small, ms mood[], p pair, PRIMARY KEY (m, n));
             CREATE INDEX t_p ON t (p)",
        )
        .await
        .unwrap();
    let insert = client.prepare("INSERT INTO t VALUES ($1, $2, $3, $4)").await.unwrap();
    assert_eq!(insert.params()[0].kind(), &Kind::Enum(vec!["sad".into(), "happy".into()]));
    assert_eq!(insert.params()[1].kind(), &Kind::Domain(Type::INT4));
    assert_eq!(insert.params()[2].kind(), &Kind::Array(insert.params()[0].clone()));
    let moods = vec![label("happy"), label("sad")];
    client.execute(&insert, &[&label("happy"), &Small(1), &moods, &Pair(7, label("sad"))]).await.unwrap();
    let refused =
        client.execute(&insert, &[&label("happy"), &Small(11), &moods, &Pair(7, label("sad"))]).await;
    assert_eq!(refused.unwrap_err().code().unwrap().code(), "23514");
    client.batch_execute("ALTER TYPE mood ADD VALUE 'ok' BEFORE 'happy'").await.unwrap();
    client.execute(&insert, &[&label("ok"), &Small(2), &moods, &Pair(8, label("ok"))]).await.unwrap();
    client.execute(&insert, &[&label("sad"), &Small(3), &moods, &Pair(7, label("happy"))]).await.unwrap();
    client.batch_execute("ALTER TABLE t ADD COLUMN gone mood; ALTER TABLE t DROP COLUMN gone").await.unwrap();
    node.stop();

    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    let rows = client.query("SELECT m, n, ms, p FROM t ORDER BY m", &[]).await.unwrap();
    let found: Vec<Label> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(found, [label("sad"), label("ok"), label("happy")]);
    assert_eq!(rows[2].get::<_, Vec<Label>>(2), moods);
    assert_eq!(rows[1].get::<_, Pair>(3), Pair(8, label("ok")));
    let by_key = "SELECT n FROM t WHERE m = $1 AND n = 2";
    assert_eq!(client.query_one(by_key, &[&label("ok")]).await.unwrap().get::<_, i32>(0), 2);
    let pair = Pair(7, label("sad"));
    let by_pair = client.query_one("SELECT n FROM t WHERE p = $1::pair", &[&pair]).await.unwrap();
    assert_eq!(by_pair.get::<_, i32>(0), 1);
    let count = client.query_one("SELECT count(*) FROM t WHERE m > $1", &[&label("sad")]).await.unwrap();
    assert_eq!(count.get::<_, i64>(0), 2);
    node.stop();
}
