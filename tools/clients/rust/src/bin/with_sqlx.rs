//! Compatibility test for sqlx: migrations, nested transactions, COPY and notifications. Each
//! `query!` is also checked against the node at compile time, including the nullability of its
//! columns.

use std::env;

use serde_json::json;
use sqlx::postgres::{PgListener, PgPoolOptions};
use sqlx::{Connection, Error, Row};

#[derive(Debug, PartialEq, sqlx::Type)]
#[sqlx(type_name = "unit", rename_all = "lowercase")]
enum Unit {
    M,
    S,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = env::var("DATABASE_URL").expect("DATABASE_URL is set");
    let pool = PgPoolOptions::new().max_connections(4).connect(&url).await?;

    // These tables were created by `with_diesel`.
    let bob = sqlx::query!("INSERT INTO author (name) VALUES ($1) RETURNING id, tags", "Bob")
        .fetch_one(&pool)
        .await?;
    assert!(bob.tags.is_empty());
    let all =
        sqlx::query!("SELECT a.name, b.title, b.pages FROM author a LEFT JOIN book b ON b.author_id = a.id")
            .fetch_all(&pool)
            .await?;
    // This compiles only if the columns of the join's right side are inferred as nullable.
    let mut all: Vec<(String, Option<String>)> = all.into_iter().map(|row| (row.name, row.title)).collect();
    all.sort();
    let expected = [("Anne", Some("One")), ("Anne", Some("Two")), ("Bob", None)];
    assert_eq!(all, expected.map(|(name, title)| (name.to_owned(), title.map(str::to_owned))));

    let mut outer = pool.begin().await?;
    sqlx::query!("UPDATE author SET tags = array_append(tags, $1) WHERE id = $2", "late", bob.id)
        .execute(&mut *outer)
        .await?;
    let mut inner = outer.begin().await?;
    sqlx::query!("DELETE FROM book").execute(&mut *inner).await?;
    inner.rollback().await?;
    outer.commit().await?;
    let left =
        sqlx::query_scalar!(r#"SELECT count(*) AS "count!" FROM book WHERE pages IS NULL OR pages > $1"#, 50);
    assert_eq!(left.fetch_one(&pool).await?, 2);
    let tags = sqlx::query_scalar!("SELECT tags FROM author WHERE id = $1", bob.id).fetch_one(&pool).await?;
    assert_eq!(tags, ["late"]);

    let migrations = sqlx::migrate!("./sqlx");
    migrations.run(&pool).await?;
    migrations.run(&pool).await?;
    let mut connection = pool.acquire().await?;
    let mut copy = connection.copy_in_raw("COPY measured FROM STDIN").await?;
    copy.send(&b"1\t0.5\tm\t{\"by\": \"hand\"}\n2\t3\ts\t\\N\n"[..]).await?;
    assert_eq!(copy.finish().await?, 2);
    let row = sqlx::query("SELECT unit, more FROM measured WHERE more @> $1").bind(json!({"by": "hand"}));
    let row = row.fetch_one(&mut *connection).await?;
    assert_eq!((row.get::<Unit, _>(0), row.get::<serde_json::Value, _>(1)), (Unit::M, json!({"by": "hand"})));
    let twice = sqlx::query("INSERT INTO measured VALUES (2, 1, $1)").bind(Unit::S).execute(&pool).await;
    assert!(twice.unwrap_err().as_database_error().is_some_and(|error| error.is_unique_violation()));

    let mut listener = PgListener::connect_with(&pool).await?;
    listener.listen("news").await?;
    sqlx::query("SELECT pg_notify('news', 'all is well')").execute(&pool).await?;
    assert_eq!(listener.recv().await?.payload(), "all is well");
    Ok(())
}
