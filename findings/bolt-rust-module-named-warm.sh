#!/usr/bin/env bash
# BOLT 22.1.8 with rustc 1.95: the name of a Rust module decides whether a program can be optimized.
#
# Compilers name the split-off parts of a function `f.cold` or `f.warm`. BOLT looks for these words
# anywhere in a symbol. Rust's default mangling writes the path `a::warm::b` of a type argument as
# `a..warm..b`, so BOLT takes an ordinary function for such a part, and reports an error.
#
# Observed, for the same program with the module named `mild` and `warm`:
#   mild: accepted
#   warm: parent function not found
set -euo pipefail
. "$(dirname "$0")/bolt.sh"

for module in mild warm; do
  cat > program.rs << END
mod $module { pub struct Item(pub String); }
fn main() { let item = $module::Item(1.to_string()); println!("{}", item.0); }
END
  rustc -Clink-arg=-Wl,--emit-relocs program.rs
  if bolt program -o output > log 2>&1; then
    echo "$module: accepted"
  else
    echo "$module: $(grep -m 1 -o 'parent function not found' log)"
  fi
done | tee seen
diff - seen << 'END'
mild: accepted
warm: parent function not found
END
