# diesel and sqlx: migrations, nested transactions, and `query!`, which queries the node at compile
# time.
set -euo pipefail
cd "$(dirname "$0")/rust"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$HOME/.cache/cairn/target}/clients"
export DATABASE_URL="postgres://postgres@127.0.0.1:$1/postgres"
cargo run -q --locked --bin with_diesel
# Force a rebuild, so that `query!` is checked against this node.
touch src/bin/with_sqlx.rs
cargo run -q --locked --bin with_sqlx
