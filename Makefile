# The commands of README.md. Everything is built into one target directory outside the checkout,
# so that CI's fresh clone and a developer's tree share the compiled dependencies.
SHELL := /bin/bash
export CARGO_TARGET_DIR ?= $(HOME)/.cache/cairn/target
STORE ?= cairn-data
# Where the suite's binaries are.
BUILT := $(CARGO_TARGET_DIR)/debug

# What `make jepsen` simulates, how many faults it brings over real processes, and for how long these may then not answer.
SEED ?= 1000
SEEDS ?= 10000
CLUSTER_SEEDS ?= 1000
FAULTS ?= 100
GAP_MS ?= 1000

# Clients that catch errors, which no seed has by itself.
CATCH := --workload catch,catch,catch,catch,catch,catch

.PHONY: setup tools build release run test suite simulation jepsen jepsen-smoke bench bench-smoke clients crash fuzz check fmt clippy

setup: ## installs what is missing
	@.ci/setup

# The tests need more, which takes minutes to install.
tools:
	@.ci/setup build

# What is to be linked needs RocksDB, which is compiled beside the rest the first time.
build: tools
	.ci/cargo build --profile quick -p cairn-server --lib
	.ci/cargo build --profile quick -p cairn-server

run: build ## a durable single node on 127.0.0.1:26432
	$(CARGO_TARGET_DIR)/quick/cairn start --store $(STORE)

release: tools ## the binary that is measured: up to half as fast again, and longer in the making
	.ci/cargo build --release -p cairn-server

fmt:
	.ci/cargo fmt --all -- --check

clippy: setup
	.ci/cargo clippy --workspace --all-targets -- -D warnings

test: suite simulation bench-smoke jepsen-smoke ## the whole suite

suite: setup
	.ci/cargo test --doc --workspace
	.ci/cargo nextest run --workspace

# With the binaries that the suite has built: to optimize them whole takes longer than the seeds take with these.
simulation: suite ## 500 seeds of one node, each with at least 1,000 commits and 3 crashes; 140 of clusters, 43 of them with leases apart
	$(BUILT)/cairn-jepsen sim --seed 1 --seeds 500 --twice 50 --quiet
	$(BUILT)/cairn-jepsen cluster --seed 1 --seeds 40 --twice 4 --quiet
	$(BUILT)/cairn-jepsen cluster --seed 1 --seeds 13 --nodes 5 --twice 1 --quiet
	$(BUILT)/cairn-jepsen cluster --seed 1 --seeds 20 --spares 2 --twice 2 --quiet
	$(BUILT)/cairn-jepsen cluster --seed 1 --seeds 20 --resize --twice 2 --quiet
	$(BUILT)/cairn-jepsen cluster --apart --seed 1 --seeds 20 --twice 2 --quiet
	$(BUILT)/cairn-jepsen cluster --apart --seed 21 --seeds 7 --nodes 5 --twice 1 --quiet
	$(BUILT)/cairn-jepsen cluster --apart --seed 31 --seeds 10 --spares 2 --twice 1 --quiet
	$(BUILT)/cairn-jepsen cluster $(CATCH) --seed 1 --seeds 4 --twice 1 --quiet
	$(BUILT)/cairn-jepsen cluster $(CATCH) --apart --seed 1 --seeds 6 --twice 1 --quiet

jepsen: setup ## a long simulation (SEED=first SEEDS=number), then a cluster of processes (FAULTS=number GAP_MS=longest): jepsen-out
	.ci/cargo build --release -p cairn-jepsen
	$(CARGO_TARGET_DIR)/release/cairn-jepsen sim --seed $(SEED) --seeds $(SEEDS) --twice $(SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --seed $(SEED) --seeds $(CLUSTER_SEEDS) --nodes 5 --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --seed $(SEED) --seeds $(CLUSTER_SEEDS) --spares 2 --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --apart --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --apart --seed $(SEED) --seeds $(CLUSTER_SEEDS) --nodes 5 --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --apart --seed $(SEED) --seeds $(CLUSTER_SEEDS) --spares 2 --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --resize --nodes 5 --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --resize --apart --spares 2 --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --stragglers --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster --stragglers --apart --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster $(CATCH) --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen cluster $(CATCH) --apart --seed $(SEED) --seeds $(CLUSTER_SEEDS) --quiet
	$(CARGO_TARGET_DIR)/release/cairn-jepsen real --together --seed $(SEED) --faults $(FAULTS) --max-gap-ms $(GAP_MS) --out jepsen-out/together
	$(CARGO_TARGET_DIR)/release/cairn-jepsen real --seed $(SEED) --faults $(FAULTS) --max-gap-ms $(GAP_MS) --out jepsen-out/apart
	$(CARGO_TARGET_DIR)/release/cairn-jepsen real --nodes 5 --seed $(SEED) --faults $(FAULTS) --max-gap-ms $(GAP_MS) --out jepsen-out/five

jepsen-smoke: suite ## three processes, a few kills and pauses
	$(BUILT)/cairn-jepsen real --faults 4 --kinds kill,pause --workload bank --out $(CARGO_TARGET_DIR)/jepsen-smoke

bench: setup release ## Cairn beside PostgreSQL 15: docs/bench; options in BENCH, see server/bench/bench.py --help
	python3 server/bench/bench.py --cairn $(CARGO_TARGET_DIR)/release/cairn $(BENCH)

bench-smoke: suite
	python3 server/bench/bench.py --cairn $(BUILT)/cairn --smoke
	python3 server/bench/bench.py --cairn $(BUILT)/cairn --smoke --nodes 3
	python3 server/bench/bench.py --cairn $(BUILT)/cairn --smoke --limits

clients: setup build ## clients of every kind, each doing its work with the binary
	python3 server/clients/run.py $(CARGO_TARGET_DIR)/quick/cairn $(CLIENTS)

check: fmt clippy test

crash: setup ## real crashes, for longer than the suite has time
	CAIRN_CRASH_ROUNDS=1000 .ci/cargo nextest run --workspace -E 'binary(crash)'

FUZZ_SECONDS ?= 600
fuzz: tools ## every fuzz target, or those in FUZZ_TARGETS, for FUZZ_SECONDS each
	server/fuzz/run $(FUZZ_SECONDS) $(FUZZ_TARGETS)
