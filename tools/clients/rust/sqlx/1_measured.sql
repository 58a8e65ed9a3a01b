CREATE TYPE unit AS ENUM ('m', 's');
CREATE TABLE measured (id int PRIMARY KEY, value float8 NOT NULL, unit unit NOT NULL, more jsonb);
