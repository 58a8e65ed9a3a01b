#!/usr/bin/env python3
"""Regenerates the tables in this directory from the catalog of a PostgreSQL 18 server.

`mod.rs` describes the format.

Usage: PGHOST=… PGPORT=… PGUSER=… ./regenerate.py
"""
import collections
import json
import pathlib
import subprocess

# Columns that rarely vary come last. Functions are referenced by OID. Objects created by initdb are
# excluded because their OIDs change between releases.
TABLES = {
    "functions": ("pg_proc WHERE oid < 10000", """oid proname proargtypes prorettype provolatile proleakproof proisstrict proparallel
        prokind procost proretset prorows prosupport::oid provariadic pronargdefaults proargnames proargmodes proallargtypes"""),
    "operators": ("pg_operator WHERE oid < 10000", """oid oprname oprleft oprright oprcode::oid oprresult oprcom oprnegate
        oprrest::oid oprjoin::oid oprcanmerge oprcanhash oprkind"""),
    "casts": ("pg_cast WHERE oid < 12000", "oid castsource casttarget castfunc castcontext castmethod"),
    "aggregates": ("pg_aggregate WHERE aggfnoid::oid < 10000", """aggfnoid::oid aggtransfn::oid aggtranstype aggfinalfn::oid
        aggcombinefn::oid aggsortop agginitval aggserialfn::oid aggdeserialfn::oid aggtransspace aggmtransfn::oid
        aggminvtransfn::oid aggmfinalfn::oid aggmtranstype aggmtransspace aggminitval aggfinalextra aggmfinalextra aggfinalmodify
        aggmfinalmodify aggkind aggnumdirectargs"""),
    "types": ("pg_type WHERE oid < 10000 AND typrelid = 0", """oid typname typinput::oid typoutput::oid typreceive::oid typsend::oid
        typsubscript::oid typanalyze::oid typmodin::oid typmodout::oid"""),
}


def encode(value):
    return {None: r"\N", "": r"\e", "true": "t", "false": "f"}.get(value, value)


for name, (source, columns) in TABLES.items():
    columns = columns.split()
    cells = ", ".join(f"{column}::text" for column in columns)
    query = f"SELECT to_json(ARRAY[{cells}]) FROM {source} ORDER BY {columns[0]}"
    lines = subprocess.check_output(["psql", "-XAtc", query], text=True).splitlines()
    rows = [[encode(value) for value in json.loads(line)] for line in lines]
    defaults = [collections.Counter(values).most_common(1)[0][0] for values in zip(*rows)]
    rows = [["" if value == other and place else value for place, (value, other) in enumerate(zip(row, defaults))] for row in rows]
    lines = [[column.removesuffix("::oid") for column in columns], defaults] + rows
    text = "".join("\t".join(line).rstrip("\t") + "\n" for line in lines)
    pathlib.Path(__file__).with_name(f"{name}.txt").write_text(text)
