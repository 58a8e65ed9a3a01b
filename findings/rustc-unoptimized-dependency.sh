#!/usr/bin/env bash
# rustc 1.95.0: a dependency at opt-level 0 removes optimizations from a crate at opt-level 1.
#
# Cargo's profile overrides suggest that a large dependency off the hot path can be left unoptimized
# at no cost to other crates. But at level 1 rustc reuses the generic instances of its dependencies,
# even those marked #[inline]. Below, a loop that never calls the dependency then calls its
# unoptimized slice iterator for each element. Level 2 is not affected.
#
# Observed:
#   dependency 1, crate 1: inlined
#   dependency 0, crate 1: calls the dependency's Iterator::next
#   dependency 0, crate 2: inlined
#
# Needs only the pinned compiler, and nm.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
if [[ $(rustc --version) != 'rustc 1.95.0 '* ]]; then
  export RUSTUP_HOME=$work/rustup RUSTUP_TOOLCHAIN=1.95.0
  rustup toolchain install --no-self-update --profile minimal 1.95.0
fi

echo 'pub fn parity(v: &[u64]) -> u64 { let mut p = 0; for x in v { p ^= *x } p }' > cold.rs
echo 'extern crate cold;
#[inline(never)]
pub fn sum(v: &[u64]) -> u64 { let mut s = 0; for x in v { s += *x } s }' > hot.rs
for levels in '1 1' '0 1' '0 2'; do
  read -r cold hot <<< "$levels"
  rustc --crate-type rlib -C opt-level="$cold" cold.rs
  rustc --crate-type rlib -C opt-level="$hot" -L . --emit obj hot.rs
  case $(nm --demangle --undefined-only hot.o) in
    *'Iterator>::next'*) result="calls the dependency's Iterator::next" ;;
    *) result=inlined ;;
  esac
  echo "dependency $cold, crate $hot: $result"
done | tee seen
diff - seen <<'END'
dependency 1, crate 1: inlined
dependency 0, crate 1: calls the dependency's Iterator::next
dependency 0, crate 2: inlined
END
