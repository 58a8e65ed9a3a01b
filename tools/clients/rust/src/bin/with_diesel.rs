//! Compatibility test for Diesel: embedded migrations (up and down), the query builder, nested
//! transactions and ON CONFLICT. `with_sqlx` runs afterwards on the same tables.

use std::env;

use diesel::dsl::count_star;
use diesel::pg::{Pg, PgConnection};
use diesel::prelude::*;
use diesel::result::{DatabaseErrorKind, Error};
use diesel::upsert::excluded;
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};

const MIGRATIONS: EmbeddedMigrations = embed_migrations!("diesel");

diesel::table! {
    author (id) {
        id -> Int4,
        name -> Text,
        tags -> Array<Text>,
    }
}

diesel::table! {
    book (id) {
        id -> Int8,
        author_id -> Int4,
        title -> Varchar,
        pages -> Nullable<Int4>,
    }
}

diesel::joinable!(book -> author (author_id));
diesel::allow_tables_to_appear_in_same_query!(author, book);

#[derive(Debug, PartialEq, Queryable, Selectable)]
#[diesel(table_name = author, check_for_backend(Pg))]
struct Author {
    id: i32,
    name: String,
    tags: Vec<String>,
}

#[derive(Debug, PartialEq, Queryable, Selectable)]
#[diesel(table_name = book, check_for_backend(Pg))]
struct Book {
    title: String,
    pages: Option<i32>,
}

#[derive(Insertable)]
#[diesel(table_name = book)]
struct NewBook<'a> {
    author_id: i32,
    title: &'a str,
    pages: Option<i32>,
}

fn main() {
    let url = env::var("DATABASE_URL").expect("DATABASE_URL is set");
    let connection = &mut PgConnection::establish(&url).expect("the connection succeeds");
    connection.run_pending_migrations(MIGRATIONS).expect("the migration runs");
    connection.revert_last_migration(MIGRATIONS).expect("the migration is reverted");
    assert_eq!(connection.run_pending_migrations(MIGRATIONS).expect("the migration runs again").len(), 1);
    assert!(!connection.has_pending_migration(MIGRATIONS).expect("the migration state is readable"));

    let ann: i32 = diesel::insert_into(author::table)
        .values((author::name.eq("Ann"), author::tags.eq(vec!["new", "tall"])))
        .returning(author::id)
        .get_result(connection)
        .expect("the insert succeeds");
    let books = vec![
        NewBook { author_id: ann, title: "One", pages: Some(100) },
        NewBook { author_id: ann, title: "Two", pages: None },
    ];
    assert_eq!(diesel::insert_into(book::table).values(&books).execute(connection), Ok(2));

    let taken = diesel::insert_into(book::table).values(&books[..1]).execute(connection);
    let Err(Error::DatabaseError(DatabaseErrorKind::UniqueViolation, info)) = taken else {
        panic!("expected a unique violation: {taken:?}")
    };
    assert_eq!((info.table_name(), info.constraint_name()), (Some("book"), Some("book_title_key")));

    let left = connection.transaction::<i64, Error, _>(|connection| {
        let one = book::table.filter(book::title.eq("One"));
        diesel::update(one).set(book::pages.eq(book::pages + 1)).execute(connection)?;
        let inner = connection.transaction::<(), Error, _>(|connection| {
            diesel::delete(book::table).execute(connection)?;
            Err(Error::RollbackTransaction)
        });
        assert_eq!(inner, Err(Error::RollbackTransaction));
        book::table.select(count_star()).get_result(connection)
    });
    assert_eq!(left, Ok(2));

    let renamed = (author::id.eq(ann), author::name.eq("Anne"), author::tags.eq(Vec::<String>::new()));
    diesel::insert_into(author::table)
        .values(renamed)
        .on_conflict(author::id)
        .do_update()
        .set(author::name.eq(excluded(author::name)))
        .execute(connection)
        .expect("the upsert succeeds");
    let found: Vec<(Author, Option<Book>)> = author::table
        .left_join(book::table)
        .filter(author::tags.contains(vec!["tall"]))
        .order(book::title)
        .select((Author::as_select(), Option::<Book>::as_select()))
        .load(connection)
        .expect("the join succeeds");
    let anne = || Author { id: ann, name: "Anne".into(), tags: vec!["new".into(), "tall".into()] };
    let book = |title: &str, pages| Some(Book { title: title.into(), pages });
    assert_eq!(found, [(anne(), book("One", Some(101))), (anne(), book("Two", None))]);

    let locked = connection.build_transaction().serializable().run(|connection| {
        author::table.select(author::name).for_update().skip_locked().load::<String>(connection)
    });
    assert_eq!(locked, Ok(vec!["Anne".to_owned()]));
}
