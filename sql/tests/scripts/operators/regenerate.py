#!/usr/bin/env python3
"""Writes `binary.txt`: PostgreSQL 18's result for every binary operator and pair of types.

Usage: PGHOST=… PGPORT=… PGUSER=… ./regenerate.py

The file starts with one operand per type. Each following line has tab-separated fields: left type,
operator, right type, and either the result type and value or ERROR and the SQLSTATE. Combinations
that are not listed have no such operator (42883).
"""
import pathlib
import subprocess

VALUES = {
    "boolean": "true", "smallint": "5", "integer": "7", "bigint": "9", "real": "1.1", "double precision": "2.5",
    "numeric": "3.25", "oid": "3", "text": "b", "character varying": "c", "character": "b", "name": "n",
    '"char"': "a", "bytea": r"\x61", "date": "2024-02-29", "time": "10:20:30", "timestamp": "2024-02-28 01:02:03",
    "timestamp with time zone": "2024-02-27 04:05:06+00", "interval": "1 mon 2 days 03:00:00",
    "uuid": "00000000-0000-0000-0000-000000000001", "regclass": "99999", "integer[]": "{1,2}",
    "bigint[]": "{1,2}", "text[]": "{a,b}", "unknown": "1",
}
OPERATORS = ("+ - * / % ^ & | # << >> || = <> < > <= >= ~ ~* !~ !~* ~~ !~~ ~~* !~~* ^@ @> <@ &&").split()


def literal(ty):
    return f"'{VALUES[ty]}'" if ty == "unknown" else f"'{VALUES[ty]}'::{ty}"


def main():
    script = ["SET timezone = 'America/New_York'; SET client_min_messages = error; CREATE EXTENSION IF NOT EXISTS pg_trgm;", r"""
CREATE FUNCTION pg_temp.try(l text, o text, r text, expression text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE found text; kind text;
BEGIN
  EXECUTE format('SELECT pg_typeof(%s)::text, coalesce((%s)::text, ''NULL'')', expression, expression) INTO kind, found;
  RETURN concat_ws(E'\t', l, o, r, kind, found);
EXCEPTION WHEN undefined_function THEN RETURN NULL;
  WHEN others THEN RETURN concat_ws(E'\t', l, o, r, 'ERROR', sqlstate);
END $$;"""]
    quoted = lambda text: "'" + text.replace("'", "''") + "'"
    rows = [f"({quoted(l)}, {quoted(o)}, {quoted(r)}, {quoted(f'{literal(l)} {o} {literal(r)}')})"
            for l in VALUES for o in OPERATORS for r in VALUES]
    script.append("SELECT t FROM (SELECT pg_temp.try(l, o, r, e) t FROM (VALUES " + ",\n".join(rows)
                  + ") v (l, o, r, e)) x WHERE t IS NOT NULL;")
    run = subprocess.run(["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-d", "postgres"], input="\n".join(script),
                         stdout=subprocess.PIPE, text=True, check=True)
    operands = "".join(f"{ty}\t{literal(ty)}\n" for ty in VALUES)
    (pathlib.Path(__file__).parent / "binary.txt").write_text(operands + run.stdout)


if __name__ == "__main__":
    main()
