CREATE TABLE author (
    id serial PRIMARY KEY,
    name text NOT NULL,
    tags text[] NOT NULL DEFAULT '{}'
);

CREATE TABLE book (
    id bigserial PRIMARY KEY,
    author_id int NOT NULL REFERENCES author,
    title varchar(80) NOT NULL UNIQUE,
    pages int CHECK (pages > 0)
);
