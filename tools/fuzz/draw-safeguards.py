#!/usr/bin/env python3
"""Draws the safeguards that `cairn-jepsen safeguards` disables.

Usage, from the repository root: tools/fuzz/draw-safeguards.py [SEED]

The population consists of all places in raft and txn that refuse an operation:

- an `if` without a pattern whose block ends with `return Err(...)`;
- a statement `check_...(...)?;`, and likewise with confirm, validate or verify.

It omits tests, offline tools, places that already have a switch, and the checks in NOT_PROTOCOL.
Without a seed, the script lists the population. With one, it removes the previous sample from the
source, wraps a new one in `safeguard!`, and writes jepsen/safeguards.tsv. Run `cargo fmt` afterwards.
"""

import random
import re
import sys
from pathlib import Path

SAMPLE_SIZE = 50
LIST = Path("jepsen/safeguards.tsv")
MACRO = "cairn_kv::safeguard!"

# Checks of formats, sizes and the use of the API. No timing or fault of a correct node triggers them.
NOT_PROTOCOL = re.compile(
    r"malformed|[Cc]orrupt|[Ff]ormat\b(?!!)|WireVersion|TooLarge|Unsupported|ReadOnly|Canceled"
    r"|check_(header|running|size|may_lock|\w*writable)"
)
CONDITION = re.compile(r"^( +)(?:\} else )?if ([^;{]+?)\s\{\n(?=((?:\1 .*\n)+))", re.M)
CALL = re.compile(r"(?<=[;{}\n])\n(?: *//.*\n)* +([\w.()]*?\b((?:check|confirm|validate|verify)\w*)\([^;{}]*?)\?;$", re.M)


def population(sources):
    """Returns the file, start and end of the expression of each safeguard."""
    checks = set(re.findall(r"fn (\w+)\([^{]*?-> (?:\w+::)*Result<\(\)", "".join(sources.values())))
    found = []
    for path, text in sources.items():
        text = text.split("#[cfg(test)]\nmod tests")[0]
        places = [(call.span(1), call[1]) for call in CALL.finditer(text) if call[2] in checks]
        for test in CONDITION.finditer(text):
            if re.search(rf"^{test[1]}    return Err\(", test[3], re.M) and not re.search(r"\blet\b", test[2]):
                places.append(((test.start(2), test.start(2) + len(test[2].rstrip())), test[2] + test[3]))
        for span, code in sorted(places):
            if not NOT_PROTOCOL.search(code) and not re.search(r"injected!|safeguard!", code):
                found.append((path, *span))
    return found


def unwrap(text):
    """Removes the switches of an earlier sample."""
    while call := re.search(r"(?:cairn_kv::)?safeguard!\(\s*s\d+_\w+,", text):
        depth, end = 1, call.end()
        while depth:
            depth += {"(": 1, ")": -1}.get(text[end], 0)
            end += 1
        text = text[: call.start()] + text[call.end() : end - 1].strip() + text[end:]
    return text


def main():
    paths = sorted(path for crate in ("raft", "txn") for path in Path(crate, "src").rglob("*.rs"))
    sources = {path: unwrap(path.read_text()) for path in paths if not {"debug", "interleavings.rs"} & set(path.parts)}
    places = population(sources)
    if len(sys.argv) < 2:
        for path, start, end in places:
            print(f"{path}: {' '.join(sources[path][start:end].split())}")
        return
    sample, lines = sorted(random.Random(int(sys.argv[1])).sample(places, SAMPLE_SIZE)), []
    for number, (path, start, end) in reversed(list(enumerate(sample, 1))):
        text = sources[path]
        name = f"s{number:02}_" + re.findall(r"\bfn (\w+)", text[:start])[-1]
        sources[path] = f"{text[:start]}{MACRO}({name}, {text[start:end]}){text[end:]}"
        lines.insert(0, f"{name}\t{path}\n")
    for path, text in sources.items():
        if text != path.read_text():
            path.write_text(text)
    LIST.write_text(f"# {SAMPLE_SIZE} of {len(places)} safeguards, drawn with seed {sys.argv[1]}.\n" + "".join(lines))


main()
