# All builds use one target directory outside the checkout, so that a fresh CI clone and a
# developer's tree share the compiled dependencies.
SHELL := bash
export CARGO_TARGET_DIR ?= $(HOME)/.cache/cairn/target
STORE ?= cairn-data
# Directory of the binaries that the test suite builds.
BUILT := $(CARGO_TARGET_DIR)/debug

SIMULATE := $(BUILT)/cairn-jepsen preset check
BUILD_JEPSEN := .ci/cargo build --release -p cairn-jepsen --features injected-bugs

.PHONY: setup tools postgresql build release measure run test suite simulation jepsen jepsen-smoke bench bench-smoke clients crash fuzz check fmt clippy doc deny

setup: ## install missing build and test dependencies
	@.ci/setup

# Installs only the build dependencies, because the test dependencies take minutes.
tools:
	@.ci/setup build

.PHONY: setup-test
setup-test: ## as root: make run and test, or TARGETS, as a user of a fresh Debian 12; needs debootstrap
	.ci/fresh-debian $(TARGETS)

postgresql: ## install the pinned PostgreSQL release from conda-forge; needs micromamba
	@.ci/postgresql install > /dev/null

# The library builds first because it does not link RocksDB, so both can compile in parallel. The
# binary is copied to a directory that is fit for PATH.
build: tools
	.ci/cargo build -p cairn-server --lib
	.ci/cargo build -p cairn-server
	mkdir -p $(CARGO_TARGET_DIR)/bin
	install $(BUILT)/cairn $(CARGO_TARGET_DIR)/bin/cairn

run: build ## start a durable single node on 127.0.0.1:26432
	$(CARGO_TARGET_DIR)/bin/cairn start --store $(STORE)

release: tools ## build the binary for benchmarks: faster, but slower to compile
	.ci/release

measure: tools ## build an optimized binary that rebuilds quickly, to measure a change
	.ci/cargo build --profile measure -p cairn-server

.PHONY: dist dist-test console-test drill drill-smoke

dist: release ## write a tarball, a wheel and a Debian package to target/dist
	@.ci/setup dist
	tools/deploy/dist.sh $(CARGO_TARGET_DIR)/release/cairn target/dist

dist-test: setup dist ## as root: install, run and remove the package in a chroot; install the wheel
	python3 -m venv --clear target/wheel-test
	target/wheel-test/bin/pip install --no-index target/dist/*.whl
	target/wheel-test/bin/cairn version
	tools/deploy/test-package.sh target/dist/*.deb

# The binary that users get: the one in the tarball, unless CAIRN names another.
PACKAGED = $(or $(CAIRN),target/packaged/bin/cairn)
PACKAGED_FAULTS = real --cairn $(abspath $(PACKAGED)) $(if $(SEED),--seed $(SEED)) --out jepsen-out/packaged

.PHONY: unpack packaged-test
unpack: dist
	rm -rf target/packaged && mkdir target/packaged
	tar -xzf target/dist/$$(grep -o 'cairn-.*\.tar\.gz' target/dist/SHA256SUMS) -C target/packaged --strip-components=1

packaged-test: tools $(if $(CAIRN),,unpack) ## run the SQL scripts, kills, pauses and drains on clusters of the packaged binary, or of CAIRN
	$(MAKE) cluster-sql CAIRN=$(PACKAGED)
	.ci/cargo build --workspace --bins
	$(BUILT)/cairn-jepsen $(PACKAGED_FAULTS)

console-test: setup build ## test the web console in Chromium; writes screenshots to target/console
	npm install --no-save --prefix target/console playwright-core@1
	NODE_PATH=target/console/node_modules node server/tests/console/browser.cjs $(CARGO_TARGET_DIR)/bin/cairn target/console
	NODE_PATH=target/console/node_modules node server/tests/console/regions.cjs $(CARGO_TARGET_DIR)/bin/cairn target/console

drill: setup ## perform all runbooks but the upgrade, or those in RUNBOOKS, on real clusters under load
	$(BUILD_JEPSEN)
	$(CARGO_TARGET_DIR)/release/cairn-jepsen drill $(RUNBOOKS)

fmt:
	.ci/cargo fmt --all -- --check

clippy: setup
	.ci/cargo clippy --workspace --all-targets -- -D warnings

# Skips the advisories check, which needs network access to the advisory database.
deny: ## check the licenses and sources of all dependencies
	@.ci/setup deny
	.ci/cargo deny --locked --workspace check licenses sources

doc: setup ## build the API documentation, and fail on broken links
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" \
		.ci/cargo doc --workspace --no-deps --lib --document-private-items

.PHONY: manual
manual: ## build the manual as a searchable site in target/manual, and fail on broken links
	@.ci/setup manual
	PATH="$$PATH:$${CARGO_HOME:-$$HOME/.cargo}/bin" python3 docs/build.py

test: tools ## run the short tests that need no outside programs; `make suite` adds the others
	@.ci/setup test
	.ci/cargo test --workspace --no-fail-fast

suite: setup postgresql test ## also run the long tests, and those that need PostgreSQL, drivers or tools
	.ci/cargo nextest run --workspace --no-fail-fast --run-ignored only -E 'not test(store_latency::)'
	.ci/cargo nextest run --workspace --no-fail-fast --run-ignored all --lib \
		-E 'package(/^cairn-(server|sql(-ddl|-exec|-planner|-system)?)$$/)'

.PHONY: cluster-sql
cluster-sql: tools ## run all SQL scripts, or SCRIPTS, on a sharded cluster; also takes SETTINGS, SHARDS, PROTOCOL and CAIRN
	CAIRN_SCRIPT=$(or $(SCRIPTS),all) CAIRN_SETTINGS='$(SETTINGS)' $(if $(SHARDS),CAIRN_SHARDS=$(SHARDS)) \
		$(if $(PROTOCOL),CAIRN_PROTOCOL=$(PROTOCOL)) $(if $(CAIRN),CAIRN_BINARY=$(abspath $(CAIRN))) \
		.ci/cargo test --workspace --test golden -- --ignored --nocapture sharded_cluster_matches_recording

# Uses the test suite's binaries, because a release build takes longer than it would save.
simulation: test ## simulate 200 single-node seeds and 154 cluster seeds
	$(SIMULATE)

# Takes over 20 minutes on 2 cores, after a release build that takes about as long.
jepsen: setup $(if $(CAIRN),,unpack) ## run long simulations from SEED, then real clusters, also of the packaged binary or CAIRN; for SEARCH options see cairn-jepsen preset search --help
	$(BUILD_JEPSEN)
	$(CARGO_TARGET_DIR)/release/cairn-jepsen preset search $(if $(SEED),--seed $(SEED)) $(SEARCH)
	$(CARGO_TARGET_DIR)/release/cairn-jepsen $(PACKAGED_FAULTS)

.PHONY: search past-bugs safeguards

search: setup ## simulate new seeds, from SEED on, for MINUTES of CPU time, and add to the totals in jepsen-out/search.tsv
	$(BUILD_JEPSEN)
	$(CARGO_TARGET_DIR)/release/cairn-jepsen search --revision $$(git describe --always --dirty) $(SEED:%=--seed %) $(MINUTES:%=--cpu-minutes %)

.PHONY: coverage
coverage: setup ## report which lines the search executes in MINUTES (10) of CPU time; needs llvm-cov
	python3 tools/fuzz/coverage.py $(or $(MINUTES),10)

past-bugs safeguards: setup ## report which disabled safeguards the search detects in MINUTES of CPU time
	$(BUILD_JEPSEN)
	$(CARGO_TARGET_DIR)/release/cairn-jepsen $@ $(MINUTES:%=--cpu-minutes %)

jepsen-smoke: test ## run a real three-node cluster with a few kills and pauses
	$(BUILT)/cairn-jepsen real --cairn $(BUILT)/cairn --faults 4 --kinds kill,pause --workload bank --out $(CARGO_TARGET_DIR)/jepsen-smoke

RELEASES = --old $(or $(OLD),$(BUILT)/cairn) --new $(or $(NEW),$(BUILT)/examples/next_version)

# Selecting an example enables the same features as the test suite does, so its libraries are reused.
.PHONY: upgrade-drill
upgrade-drill: tools ## upgrade from the binary OLD to NEW; by default, from this tree to this tree with the next cluster version
	.ci/cargo build --workspace --bins --example next_version
	$(BUILT)/cairn-jepsen drill upgrade $(RELEASES)

SMOKE_DRILL = $(BUILT)/cairn-jepsen drill --think-ms 100 $(RELEASES) --out $(CARGO_TARGET_DIR)/drill-smoke

# The drills mostly wait, so three run at a time, the longest first. `full-disk` runs alone, because
# it measures the free space of the file system.
drill-smoke: test ## perform all runbooks under a light load
	echo restore upgrade lost-quorum corruption rolling-restart lost-store new-addresses \
		| xargs -n 1 -P 3 $(SMOKE_DRILL)
	$(SMOKE_DRILL) full-disk

bench: setup postgresql release ## compare with PostgreSQL 18; for BENCH options see tools/bench/bench.py --help
	python3 tools/bench/bench.py --cairn $(CARGO_TARGET_DIR)/release/cairn $(BENCH)

.PHONY: cliffs
cliffs: setup postgresql $(if $(CAIRN),,release) ## find queries that are far slower than on PostgreSQL; CAIRN is a binary to use; for CLIFFS options see tools/bench/cliffs.py --help
	python3 tools/bench/cliffs.py --cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) $(CLIFFS)

.PHONY: benchmarks
benchmarks: setup postgresql $(if $(CAIRN),,release) ## regenerate docs/benchmarks; CAIRN and JEPSEN are binaries to use; for PAGES see tools/bench/pages.py --help
	@.ci/setup benchmarks
	$(if $(JEPSEN),,$(BUILD_JEPSEN))
	clients=$$(.ci/clients benchmarks) && $$clients/py/bin/python tools/bench/pages.py \
		--cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) --jepsen $(or $(JEPSEN),$(CARGO_TARGET_DIR)/release/cairn-jepsen) $(PAGES)

.PHONY: regions
regions: setup $(if $(CAIRN),,release) ## check tablespaces on nine nodes in three regions: latency, moves and the loss of a region; CAIRN is a binary to use
	clients=$$(.ci/clients suite) && $$clients/py/bin/python tools/bench/regions.py --cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) $(ARGS)

.PHONY: bench-zones
bench-zones: setup postgresql $(if $(CAIRN),,release) ## compare with PostgreSQL under network delay; for ARGS see tools/bench/zones.py --help
	clients=$$(.ci/clients suite) && $$clients/py/bin/python tools/bench/zones.py --cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) $(ARGS)

.PHONY: bench-baseline
bench-baseline: setup postgresql $(if $(CAIRN),,release) ## compare with the release build in OLD on one node; for ARGS see tools/bench/baseline.py --help
	clients=$$(.ci/clients benchmarks) && $$clients/py/bin/python tools/bench/baseline.py --cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) --baseline "$(OLD)" $(ARGS)

.PHONY: bench-large bench-vectors
bench-large: setup postgresql $(if $(CAIRN),,release) ## load, index, back up and restore 12 GB under traffic; for ARGS see tools/bench/large.py --help
	clients=$$(.ci/clients suite) && $$clients/py/bin/python tools/bench/large.py --cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) $(ARGS)

bench-vectors: setup postgresql $(if $(CAIRN),,release) ## compare with pgvector on a million vectors; for ARGS see tools/bench/vectors.py --help
	clients=$$(.ci/clients benchmarks) && $$clients/py/bin/python tools/bench/vectors.py --clustered --rows 1000000 --cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) $(ARGS)

.PHONY: bench-spatial postgis
bench-spatial: setup $(if $(CAIRN),,release) ## compare with PostGIS on a million points; for ARGS see tools/bench/spatial.py --help
	python3 tools/bench/spatial.py --cairn $(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) $(ARGS)

postgis: setup build ## compare results with PostGIS: a golden script and random shapes; for ARGS see tools/fuzz/postgis.py --help
	CAIRN_POSTGRESQL_BIN=$$(.ci/postgis) CAIRN_SCRIPT=postgis .ci/cargo nextest run --workspace --run-ignored all --test golden postgresql_matches_recording
	PG_BIN=$$(.ci/postgis) $$(.ci/clients spatial)/py/bin/python tools/fuzz/postgis.py --cairn $(CARGO_TARGET_DIR)/bin/cairn $(ARGS)

bench-smoke: setup postgresql test
	python3 tools/bench/cliffs.py --cairn $(BUILT)/cairn --smoke
	python3 tools/bench/bench.py --cairn $(BUILT)/cairn --smoke
	python3 tools/bench/bench.py --cairn $(BUILT)/cairn --smoke --nodes 3
	python3 tools/bench/bench.py --cairn $(BUILT)/cairn --smoke --limits

clients: setup postgresql build ## run the client compatibility tests, or those in CLIENTS
	python3 tools/clients/run.py $(CARGO_TARGET_DIR)/bin/cairn $(CLIENTS)

# Tests of real nodes often wait. The simulation uses that time, and its result cannot depend on it.
check: override export CAIRN_ROCKSDB = bundled
check: postgresql fmt deny clippy doc ## everything that CI runs
	.ci/cargo test --workspace --no-run
	nice -n 19 $(SIMULATE) & trap 'kill $$! 2> /dev/null' EXIT; \
		$(MAKE) suite bench-smoke jepsen-smoke drill-smoke && wait $$!

crash: setup ## run the process crash tests for 1,000 rounds
	CAIRN_CRASH_ROUNDS=1000 .ci/cargo nextest run --workspace --run-ignored all --test crash

.PHONY: soak asan
soak: setup postgresql $(if $(CAIRN),,release) ## run five nodes under load and faults for MINUTES (60); writes target/soak; CAIRN is a binary to use; for SOAK options see tools/bench/soak.py --help
	$$(.ci/clients suite)/py/bin/python tools/bench/soak.py \
		$(or $(CAIRN),$(CARGO_TARGET_DIR)/release/cairn) $(if $(MINUTES),--minutes $(MINUTES)) $(SOAK)

asan: tools ## run the tests of the C++ iterator under AddressSanitizer
	.ci/asan

FUZZ_SECONDS ?= 600
fuzz: tools ## run every fuzz target, or those in FUZZ_TARGETS, for FUZZ_SECONDS each
	tools/fuzz/run $(FUZZ_SECONDS) $(FUZZ_TARGETS)

.PHONY: properties random-sql sqlsmith

# Each run of these searches takes a new seed, unless FIRST_SEED is given. The node's store is in
# memory, because waiting for the disk would only slow the search.
FIRST_SEED ?= $(shell date +%s)
IN_MEMORY := $(if $(wildcard /dev/shm),TMPDIR=/dev/shm)

properties: setup postgresql ## run every property test with ROUNDS (100) times its cases
	.ci/cargo test --workspace --no-run
	$(IN_MEMORY) python3 tools/fuzz/properties.py $(FIRST_SEED) $(or $(ROUNDS),100)

random-sql: setup postgresql ## compare STATEMENT_COUNT random statements with PostgreSQL; CAIRN is a binary to use
	.ci/cargo test --workspace --test golden --no-run
	$(IN_MEMORY) $(if $(CAIRN),CAIRN_BINARY=$(abspath $(CAIRN))) RUST_BACKTRACE=0 \
		CAIRN_RANDOM=$(FIRST_SEED):0:1000000 CAIRN_STATEMENTS=$(or $(STATEMENT_COUNT),50000) \
		.ci/cargo test --workspace --test golden -- --ignored --nocapture random_statements_match_postgresql

sqlsmith: $(if $(CAIRN),,build) ## run STATEMENT_COUNT statements of SQLsmith; CAIRN is a binary to use
	@.ci/setup sqlsmith
	$(IN_MEMORY) $$(.ci/clients suite)/py/bin/python tools/fuzz/sqlsmith.py \
		$(or $(CAIRN),$(CARGO_TARGET_DIR)/bin/cairn) --seed $(FIRST_SEED) --statements $(or $(STATEMENT_COUNT),100000)
