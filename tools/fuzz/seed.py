"""Writes the initial fuzzing corpus, mostly from the SQL test scripts, into corpus/TARGET/."""

import hashlib
import re
from pathlib import Path

HERE = Path(__file__).resolve().parent
SCRIPTS = HERE.parents[1] / "server" / "tests" / "scripts" / "sql"
DEFINITION = re.compile(r"(?i)CREATE (?:TABLE|TYPE|VIEW|FUNCTION|DOMAIN|SEQUENCE) (\w+)")
# Inputs share one node, so they should neither commit nor wait.
SKIPPED = re.compile(r"(?i)^\s*(COMMIT|ROLLBACK|END|ABORT)|pg_sleep|timeout|password|terminate")

# In the order of PATTERN_EXPRESSIONS.
PATTERNS = [
    r"^(a|b)+?(?=b)\1[[:alpha:]x-z]{1,3}\y(?<!c)" "\nababb",
    "a%b_#%\nabbb%",
    '%#"(a|b)+[0-9]#"_\nab12',
    "FMDay, DDth Mon IYYY HH24:MI:SS.US TZH RM J",
    "YYYY-MM-DD HH12:MI:SS.MS AM TZH IW\n2001-02-03 04:05:06.7 PM +01",
    "FMS9G999D99V9EEEE RN TH PR\n12.5",
    "S9,999.99L\n-1,234.50",
    "%1$-*2$s %I %L %%",
    'strict $.a[0 to last] ? (@ > 1 && @.type() like_regex "n").**{1}.abs()\n{"a": [1, 2]}',
    "cat:*A <2> !(rat | dog) & fat\nfat cats ate <b>rats</b> a@example.com",
    '"fat cat" or -dog\nfat cats',
    r"\1\&\\",
    "POLYGON((0 0,9 0,9 9,0 9,0 0),(1 1,2 1,2 2,1 1))\nGEOMETRYCOLLECTION(POINT(1 2),LINESTRING(-1 1,5 5))",
    '{"type":"Polygon","coordinates":[[[170,0],[-170,0],[180,9],[170,0]]]}\nSRID=4326;LINESTRING(175 -1,-175 5)',
]
COPY = [
    b'\0\7' b'3\ta\\x41\\101\\n\t1.5\t{"a": 1}\t{1,NULL}\n4\t\\N\t\\N\t\\N\t\\N\n\\.\n',
    b'\1\7' b'3,"a""\n",1.5,[],"{1,2}"\r\n',
    b"\2\7PGCOPY\n\xff\r\n\0" + bytes(8) + b"\0\5\0\0\0\4\0\0\0\3\0\0\0\1a" + b"\xff" * 14,
    b'\3\7a,b,c,d,e\n3,"\\"",,,\n',
    b"\4\7" b"3|\xe4|||\n",
]
WIRE = [
    b"0\0\0\0\x27\0\3\0\0user\0fuzzer\0database\0postgres\0\0",
    b"0\0\0\0\x08\x04\xd2\x16\x2f",
    b"1Q\0\0\0\x0dSELECT 1\0",
    b"2Ps\0SELECT * FROM fuzz WHERE a >= $1\0\0\1\0\0\0\x17\nDSs\0\n"
    b"Bp\0s\0\0\1\0\1\0\1\0\0\0\4\0\0\0\1\0\1\0\1\nDPp\0\nEp\0\0\0\0\1\nH\nCPp\0\nS",
    b"2QCOPY fuzz (a) FROM STDIN\0\nd5\nc\nfstop\0\nF\0\0\3\xbd\0\0\0\1\0\0\0\1" b"1\0\0",
]


def add(target, data):
    folder = HERE / "corpus" / target
    folder.mkdir(parents=True, exist_ok=True)
    (folder / hashlib.sha1(data).hexdigest()).write_bytes(data)


for script in sorted(SCRIPTS.glob("*.sql")):
    definitions = {}
    for statement in re.sub(r"(?m)^--.*\n", "", script.read_text()).split(";\n"):
        if SKIPPED.search(statement):
            continue
        words = set(re.findall(r"\w+", statement))
        needed = [sql for name, sql in definitions.items() if name in words]
        add("sql_text", ";".join([*needed, statement]).encode())
        if created := DEFINITION.search(statement):
            definitions[created[1]] = statement
        for literal in re.findall(r"'([^']{1,80})'::", statement):
            add("type_input", literal.encode())
for selector, pattern in enumerate(PATTERNS):
    add("patterns", bytes([selector]) + pattern.encode())
for data in COPY:
    add("copy_data", data)
for data in WIRE:
    add("wire_protocol", data)
