CREATE TABLESPACE eu WITH (regions = 'eu');
CREATE TABLESPACE us WITH (regions = 'us');
CREATE TABLESPACE ap WITH (regions = 'ap');
CREATE TABLESPACE world WITH (regions = 'eu,us,ap', survive = 'region');
CREATE TABLE plans (name text PRIMARY KEY, price numeric NOT NULL);
INSERT INTO plans VALUES ('free', 0), ('team', 20);
CREATE TABLE users (
  region text DEFAULT cairn_region(),
  name text,
  plan text NOT NULL DEFAULT 'free' REFERENCES plans,
  PRIMARY KEY (region, name)
) PARTITION BY LIST (region);
CREATE TABLE users_eu PARTITION OF users FOR VALUES IN ('eu') TABLESPACE eu;
CREATE TABLE users_us PARTITION OF users FOR VALUES IN ('us') TABLESPACE us;
CREATE TABLE users_ap PARTITION OF users FOR VALUES IN ('ap') TABLESPACE ap;
INSERT INTO users VALUES ('eu', 'ada'), ('us', 'grace'), ('ap', 'yuki');
CREATE TABLE payments (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), amount numeric NOT NULL) TABLESPACE world;
