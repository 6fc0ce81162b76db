# Everything a newcomer, a continuous integration and a release need.
#
# Slow things live outside the checkout, so that a clean clone starts warm: the RocksDB archive, the
# build directory and a Python environment are kept in HOLDFAST_CACHE (default ~/.cache/holdfast).
# The program is built with the `release` profile; tests and lints use `quick`, which compiles much faster.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

HOLDFAST_CACHE ?= $(HOME)/.cache/holdfast
export HOLDFAST_CACHE

# RocksDB is built once per version and set of features (.ci/setup-build.sh) and linked from then on.
ROCKSDB_VERSION := $(shell awk '/^name = "librocksdb-sys"$$/ { getline; gsub(/version = |"/, ""); print }' Cargo.lock)
ROCKSDB_LIB_DIR ?= $(HOLDFAST_CACHE)/rocksdb/$(ROCKSDB_VERSION)-lz4
# Tests and lints link a prebuilt RocksDB where the machine can install one (.ci/setup-rocksdb.sh).
TEST_ROCKSDB_DIR := $(HOLDFAST_CACHE)/rocksdb/$(ROCKSDB_VERSION)-tests
ROCKSDB_STATIC ?= 1
CARGO_TARGET_DIR ?= $(HOLDFAST_CACHE)/target
HOLDFAST_PYTHON ?= $(HOLDFAST_CACHE)/venv/bin/python
HOLDFAST_PYTHON_AZURE ?= $(HOLDFAST_CACHE)/venv-azure/bin/python
export ROCKSDB_LIB_DIR ROCKSDB_STATIC CARGO_TARGET_DIR HOLDFAST_PYTHON HOLDFAST_PYTHON_AZURE

export CARGO ?= cargo
FLAGS := --release --locked
RUNNER := $(HOLDFAST_PYTHON) .ci/tests.py $(if $(ONLY),--only '$(ONLY)') $(if $(LANES),--lanes $(LANES))
TESTS := ROCKSDB_LIB_DIR=$(TEST_ROCKSDB_DIR) $(RUNNER)

.PHONY: help setup setup-build setup-rocksdb build planted package names docs demo check test soak chaos fuzz bench verify fmt clippy python node console console-check pictures

help: ## show this
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

setup-build: ## check Rust and the C++ build tools, and build RocksDB once
	@.ci/setup-build.sh

setup-rocksdb:
	@.ci/setup-rocksdb.sh $(TEST_ROCKSDB_DIR)

setup: setup-rocksdb ## install what the tests need (as root), or say what is missing
	@.ci/setup.sh $(SETUP_MODE)

build: setup-build ## build the program into bin/holdfast
	$(CARGO) build $(FLAGS) -p holdfast
	@mkdir -p bin && cp -f $(CARGO_TARGET_DIR)/release/holdfast bin/holdfast.new && mv -f bin/holdfast.new bin/holdfast

# In a directory of its own: one built with the feature must not be taken for the other.
planted: setup-build ## build the program with planted bugs into bin/holdfast-planted, to try drills on
	CARGO_TARGET_DIR=$(HOLDFAST_CACHE)/target-planted $(CARGO) build $(FLAGS) -p holdfast --features planted
	@mkdir -p bin && cp -f $(HOLDFAST_CACHE)/target-planted/release/holdfast bin/holdfast-planted.new && mv -f bin/holdfast-planted.new bin/holdfast-planted

package: build ## pack the program into dist/ for other machines: a tarball, a .deb, checksums
	deploy/package.sh bin/holdfast dist

names: setup ## add today's public names to the lists in tests/names/, which no release may fall behind
	HOLDFAST_BLESS=1 $(TESTS) --only tests::lasting_names

docs: setup ## regenerate the CLI, configuration and metrics references in docs/reference/
	HOLDFAST_BLESS=1 $(TESTS) --only node/cli

demo: build ## three nodes, a fleet, a kill -9 in the middle, and a verdict
	bin/holdfast demo

check: fmt clippy setup ## while you work: format, lints, and the unit tests of what you changed
	$(TESTS) --changed -- --lib

test: setup ## run every test, each kind at least once
	$(TESTS)

soak: build setup ## run the long matrices too, with the program as it ships: kills, power cuts, catch-up
	HOLDFAST_SOAK=1 $(RUNNER) --shipped --program $(CURDIR)/bin/holdfast --ignored --lanes 1 --patience 14400

DRILLS := $(notdir $(basename $(wildcard chaos/drills/*.toml)))

chaos: build ## run every drill that ships, briefly; verdicts go to chaos-verdicts/
	@mkdir -p chaos-verdicts; failed=; for drill in $(DRILLS); do \
	  out=$$(mktemp -d "chaos-verdicts/$$drill-XXXX"); echo "== $$drill ($$out)"; \
	  bin/holdfast chaos run "$$drill" --brief --out "$$out" 2>"$$out/progress.log" | tail -n 1 \
	    || failed="$$failed $$drill"; \
	done; test -z "$$failed" || { echo "failed:$$failed"; exit 1; }

fuzz: setup-build ## mangle what parsers of outside bytes are given, a minute each
	HOLDFAST_FUZZ_SECONDS=60 $(CARGO) test $(FLAGS) -p node-base --test fuzz_parsers -- --nocapture
	PROPTEST_CASES=200000 $(CARGO) test $(FLAGS) -p node-mqtt --lib proto
	PROPTEST_CASES=20000 $(CARGO) test $(FLAGS) -p cluster --lib transport::tests::bad_input

bench: build ## measure, and print one table
	bin/holdfast bench

verify: SETUP_MODE := --complete
verify: fmt clippy python node console-check test ## what a change must pass: format, lints, tests

fmt:
	$(CARGO) fmt --all -- --check

clippy: setup-rocksdb
	ROCKSDB_LIB_DIR=$(TEST_ROCKSDB_DIR) $(CARGO) clippy --profile quick --locked --workspace --all-targets -- -D warnings

node: setup
	cd tests/node && NODE_PATH=$(HOLDFAST_CACHE)/node/node_modules $(HOLDFAST_CACHE)/node/node_modules/.bin/eslint .

# The page is committed, so that nobody needs Node to build the program.
console: setup ## build the console's page anew: console/dist/index.html
	cd console && npm ci --ignore-scripts --no-audit --no-fund --silent && npm run --silent build

pictures: build setup ## take the pictures of the documentation anew
	NODE_PATH=$(HOLDFAST_CACHE)/node/node_modules node tests/node/pictures.js $(CURDIR)/bin/holdfast docs/pictures

console-check: setup
	cd console && npm ci --ignore-scripts --no-audit --no-fund --silent && npm run --silent check
	cd console && npm run --silent build -- --outDir $(HOLDFAST_CACHE)/console --emptyOutDir
	cmp $(HOLDFAST_CACHE)/console/index.html console/dist/index.html || { echo 'the page is older than its sources: make console'; exit 1; }

python: setup
	$(dir $(HOLDFAST_PYTHON))ruff check .ci examples tests/python
	$(dir $(HOLDFAST_PYTHON))ruff format --check .ci examples tests/python
	$(dir $(HOLDFAST_PYTHON))mypy --ignore-missing-imports tests/python
	$(dir $(HOLDFAST_PYTHON))mypy --strict .ci examples
	$(HOLDFAST_PYTHON) .ci/jobs_test.py && $(HOLDFAST_PYTHON) .ci/building_test.py
