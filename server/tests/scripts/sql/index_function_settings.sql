-- An index on a function does not change the settings that queries call it with.
SET TimeZone = 'Asia/Tokyo';
CREATE FUNCTION day_of(timestamptz) RETURNS date LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN $1::date; END $$;
CREATE TABLE events (at timestamptz);
CREATE INDEX ON events (day_of(at));
INSERT INTO events VALUES ('2020-01-01 20:00+00');
SET enable_seqscan = off;
SELECT day_of(at) FROM events;
SELECT count(*) FROM events WHERE day_of(at) = '2020-01-02';
