.PHONY: test-tools test-ignored check-macos deny fix proto programs acceptance baseline bench bench-peers bench-counts bench-detection bench-detector-counts bench-fleet bench-kmip chaos power-cut sim sim-build sim-plants fuzz

# The profile of the one `chancery` binary that the suites, the faults, the benchmarks and the book use. PROFILE=dev
# reuses the `cargo test` build. Set CHANCERY_BIN to use an existing binary instead.
PROFILE ?= dist
BUILT = $(CURDIR)/target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
NODE = $(abspath $(or $(CHANCERY_BIN),$(BUILT)/chancery))
BENCH = $(or $(CHANCERY_BENCH_BIN),$(BUILT)/bench)

# Every build of a profile selects the same packages, so that cargo enables the same features and compiles each library
# once. Selecting an example gives the libraries the features of the `cargo test` build.
BUILD_DEV = cargo build --locked --workspace --example values
BUILD_OPTIMIZED = cargo build --locked --profile $(PROFILE) --package chancery-cli --package bench --package chaos
BUILD = $(if $(filter dev,$(PROFILE)),$(BUILD_DEV),$(BUILD_OPTIMIZED))
BUILD_NODE = $(if $(CHANCERY_BIN),,$(BUILD) --bin chancery)
BUILD_BENCH = $(if $(CHANCERY_BENCH_BIN),,$(BUILD) --bin bench)

# Debian's age has no hybrid recipients. Installs age from conda-forge if micromamba is available, otherwise with Go.
AGE_VERSION = 1.3.1
AGE_PREFIX = $(CURDIR)/target/tools/age-$(AGE_VERSION)
.PHONY: age
age: $(AGE_PREFIX)/bin/age
$(AGE_PREFIX)/bin/age:
	{ command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix $(AGE_PREFIX) -c conda-forge age=$(AGE_VERSION); } \
		|| GOBIN=$(@D) go install filippo.io/age/cmd/age@v$(AGE_VERSION) filippo.io/age/cmd/age-keygen@v$(AGE_VERSION)

# Runs every test that `cargo test` ignores: the slow ones, and those that need root or other programs. A missing
# prerequisite fails. Functions named `regenerate_*` overwrite fixtures, and `child_process_main` is run by other tests.
# NIGHTLY_TESTS need LONG_TESTS=1. They are one run of each benchmark, the longest third-party test, the secret scan that
# must first fill a Raft log, and variants of `leader_crashes_lose_no_acknowledged_writes` and
# `key_changes_apply_once_at_every_crash_point`.
NIGHTLY_TESTS = _benchmarks_run third_party_clients_work_with_real_cluster snapshots_contain_no_secrets \
	random_node_crashes_lose_no_acknowledged_writes key_versions_survive_crashes_and_retries \
	_applies_once_despite_leader_crashes
test-ignored: PROFILE = dev
test-ignored: test-tools age
	$(BUILD) --bin chancery
	disk=$$(mktemp -d) && mount -t tmpfs -o size=4m tmpfs $$disk && trap "umount -l $$disk; rmdir $$disk" EXIT && \
		CHANCERY_SMALL_DISK=$$disk $(TEST_ENV) cargo test --workspace --locked --no-fail-fast --tests -- \
		--ignored $(TEST) --skip ::regenerate_ --skip ::child_process_main $(if $(LONG_TESTS),,$(addprefix --skip ,$(NIGHTLY_TESTS)))

# Installs what the ignored tests and CI's fault scenarios need. Requires root, Debian or Ubuntu, and Python 3.
TEST_VENV = $(CURDIR)/target/tools/test-venv
TEST_ENV = CHANCERY_BIN=$(BUILT)/chancery PATH="$(TEST_VENV)/bin:$(AGE_PREFIX)/bin:$$PATH"
TEST_PACKAGES = default-jre-headless e2fsprogs faketime iproute2 iptables mount openssh-client openssl softhsm2 strace util-linux
test-tools: $(TEST_VENV)/installed
	test "$$(dpkg-query --show --showformat='$${db:Status-Status}\n' $(TEST_PACKAGES) 2>&1 | sort -u)" = installed || \
		{ apt-get update -qq && DEBIAN_FRONTEND=noninteractive \
		apt-get install -qq --yes --no-install-recommends --no-upgrade $(TEST_PACKAGES); }

$(TEST_VENV)/installed: tests/interop/requirements.txt
	python3 -m venv --clear $(TEST_VENV)
	$(TEST_VENV)/bin/pip install --quiet --requirement $<
	touch $@

# Tests the Go and Python SDKs, alone and against real nodes: the `sdk` acceptance suite without its slow tests. Set
# CHANCERY_BIN and CHANCERY_RUST_DRIVER to use existing programs. Needs OpenSSL, and installs the rest like `sdk-tools`.
.PHONY: test-sdks sdk-tools
test-sdks: PROFILE = dev
test-sdks:
	$(if $(and $(CHANCERY_BIN),$(CHANCERY_RUST_DRIVER)),,$(BUILD) --bin chancery --example json_driver)
	CHANCERY_BIN=$(NODE) \
		CHANCERY_RUST_DRIVER=$(or $(CHANCERY_RUST_DRIVER),$(BUILT)/examples/json_driver) python3 tests/acceptance/sdk_ci.py

# Installs the SDKs' Go modules and Python packages under target/, and Go itself with micromamba if it is missing. Does
# not run cargo.
sdk-tools:
	python3 tests/acceptance/sdk_ci.py install

# Checks dependency bans, licenses and sources against deny.toml. Installs cargo-deny under target/: from conda-forge if
# micromamba is available, otherwise from source.
DENY_VERSION = 0.19.0
DENY_PREFIX = $(CURDIR)/target/tools/cargo-deny-$(DENY_VERSION)
deny: $(DENY_PREFIX)/bin/cargo-deny
	$< check bans licenses sources

# Checks the dependencies against the RustSec advisory database, which it downloads.
.PHONY: advisories
advisories: $(DENY_PREFIX)/bin/cargo-deny
	$< check advisories

$(DENY_PREFIX)/bin/cargo-deny:
	{ command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix $(DENY_PREFIX) -c conda-forge cargo-deny=$(DENY_VERSION); } \
		|| cargo install --locked --debug --root $(DENY_PREFIX) cargo-deny --version $(DENY_VERSION)

# Lints the GitHub workflows, and checks that each action is pinned to a commit. Installs actionlint under target/: from
# conda-forge if micromamba is available, otherwise with Go.
ACTIONLINT_VERSION = 1.7.11
ACTIONLINT_PREFIX = $(CURDIR)/target/tools/actionlint-$(ACTIONLINT_VERSION)
.PHONY: lint-workflows
lint-workflows: $(ACTIONLINT_PREFIX)/bin/actionlint
	PATH="$(ACTIONLINT_PREFIX)/bin:$$PATH" $< .github/workflows/*
	@if grep -n 'uses:' .github/workflows/* | grep -Ev '@[0-9a-f]{40} # v[0-9.]+$$'; then \
		echo 'pin these actions to a commit: `uses: OWNER/NAME@HASH # vX.Y.Z`' >&2; exit 1; fi

$(ACTIONLINT_PREFIX)/bin/actionlint:
	{ command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix $(ACTIONLINT_PREFIX) -c conda-forge actionlint=$(ACTIONLINT_VERSION) shellcheck; } \
		|| GOBIN=$(@D) go install github.com/rhysd/actionlint/cmd/actionlint@v$(ACTIONLINT_VERSION)

# Runs every acceptance suite, the long simulations and faults, fuzzing, advisories and `bench-counts`, and ends with a
# table (docs/RELIABILITY.md). Run it again to resume. NIGHTLY_ARGS="fuzz 'suite-aws*'" selects steps, and
# NIGHTLY_ARGS=--restart discards the saved results.
.PHONY: nightly
nightly:
	@python3 tests/nightly/nightly.py $(NIGHTLY_ARGS)

# Checks that the Rust SDK and the client commands compile for macOS. It does not link or run them. Requires micromamba
# and Python's venv module, to install the target's standard library and a C cross-compiler under target/.
MACOS_TOOLS = $(CURDIR)/target/tools/macos
check-macos: $(MACOS_TOOLS)/zig/bin/cargo-zigbuild
	PATH="$(MACOS_TOOLS)/rust/bin:$(MACOS_TOOLS)/zig/bin:$$PATH" cargo-zigbuild check --locked --target-dir target/macos \
		--target aarch64-apple-darwin --package chancery-client --package chancery-cli --no-default-features

$(MACOS_TOOLS)/zig/bin/cargo-zigbuild:
	micromamba create --quiet --yes --prefix $(MACOS_TOOLS)/rust -c conda-forge rust=1.96.0 rust-std-aarch64-apple-darwin=1.96.0
	python3 -m venv $(MACOS_TOOLS)/zig
	$(MACOS_TOOLS)/zig/bin/pip install --quiet cargo-zigbuild==0.24.1 ziglang==0.17.1

# Regenerates code and applies automatic formatting and lint fixes.
fix: proto
	cargo fmt --all
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged

# Generates code from the .proto files and each feature's actions.toml. Does not require protoc.
proto:
	cargo run --quiet --package tidy --bin proto-gen

# Generates the Python SDK's message classes from the .proto files. Installs the compiler under target/.
GRPCIO_TOOLS_VERSION = 1.86.0
GRPCIO_TOOLS_PREFIX = $(CURDIR)/target/tools/grpcio-tools-$(GRPCIO_TOOLS_VERSION)
.PHONY: sdk-python-proto
sdk-python-proto:
	python3 -m venv $(GRPCIO_TOOLS_PREFIX)
	$(GRPCIO_TOOLS_PREFIX)/bin/pip install --quiet grpcio-tools==$(GRPCIO_TOOLS_VERSION)
	$(GRPCIO_TOOLS_PREFIX)/bin/python sdk/python/codegen/generate.py

# Runs the tier B simulation (docs/RELIABILITY.md): openraft and our adapters on a simulated network and disks, one
# process per seed. A failing seed prints the command that replays it: `make sim SEEDS=1 SEED=n`. With ten or more
# seeds, three are run again and must produce the same trace, tier A's `sites` scenario runs with 100 times as many, and
# its `years` scenario with as many.
# SIM_PROFILE=dev builds faster, runs slower, and disables openraft's internal state checks.
SEEDS ?= 30
SEED ?= 1
SIM_PROFILE ?= sim
SIM = target/$(if $(filter dev,$(SIM_PROFILE)),debug,$(SIM_PROFILE))/sim-raft
# Runs tier A's tests with the flags and features of `sim-build`, so that the libraries are optimized only once.
SIM_TEST = RUSTFLAGS='--cfg tokio_unstable' cargo test --locked --profile $(SIM_PROFILE) --package sim \
	--package sim-raft --features sim-raft/simulation --test it
sim: sim-build
	$(SIM) many $(SEEDS) $(SEED)
	test $(SEEDS) -lt 10 || $(SIM) scripts 1 $(SEED)
	test $(SEEDS) -lt 10 || $(SIM) twice 3 $(SEED)
	test $(SEEDS) -lt 10 || SEED=$(SEED) SEEDS=$$(($(SEEDS) * 100)) $(SIM_TEST) sites:: -- --nocapture
	test $(SEEDS) -lt 10 || SEED=$(SEED) SEEDS=$(SEEDS) DAILY=1 $(SIM_TEST) years:: -- --nocapture

# Runs many seeds of the tier A simulation, starting at SEED.
.PHONY: sim-state
sim-state:
	SEED=$(SEED) SEEDS=20000 LONG_SEEDS=500 $(SIM_TEST) seeds::

# Injects each deliberate bug in turn and checks that the simulation detects it within 100 seeds.
sim-plants: sim-build
	$(SIM) plants $(SEED)

# With SIM_PROFILE=dev, this has the flags and features of `.ci/run`, and reuses all its libraries except `raft`.
sim-build:
	RUSTFLAGS='--cfg tokio_unstable' cargo build --locked --profile $(SIM_PROFILE) --bin sim-raft \
		--features sim-raft/simulation $(if $(filter dev,$(SIM_PROFILE)),--workspace --example values,--package sim-raft)

# Checks the design of continuous backup with the model checker spin (tests/model/README.md). Requires a C compiler. If
# spin is missing, installs it, which requires root and Debian or Ubuntu.
.PHONY: model
model:
	command -v spin >/dev/null || { apt-get update -qq && DEBIAN_FRONTEND=noninteractive \
		apt-get install -qq --yes --no-install-recommends spin; }
	tests/model/run target/model

# Builds the chancery, bench and chaos binaries.
programs:
	$(BUILD) --bins

# Builds a tarball, a .deb, an OCI image named IMAGE, an SBOM and checksums in DIST_DIR (docs/operate/host.md).
# Requires Debian or Ubuntu and Python 3. Set CHANCERY_BIN to package an existing binary of this commit.
DIST_DIR ?= target/packages
IMAGE ?= chancery
.PHONY: dist
dist:
	$(if $(CHANCERY_BIN),,cargo build --locked --profile dist --package chancery-cli)
	SOURCE_DATE_EPOCH=$${SOURCE_DATE_EPOCH:-$$(git log -1 --format=%ct 2>/dev/null || echo 0)} \
		python3 deploy/package/dist.py $(or $(CHANCERY_BIN),target/dist/chancery) $(DIST_DIR) $(IMAGE)

# Builds the documentation as a book in target/book. Requires Python 3, and installs mdBook under target/: from
# conda-forge if micromamba is available, otherwise from source. Set CHANCERY_BIN to describe an existing binary.
MDBOOK_VERSION = 0.5.2
MDBOOK_PREFIX = $(CURDIR)/target/tools/mdbook-$(MDBOOK_VERSION)
.PHONY: docs
docs: $(MDBOOK_PREFIX)/bin/mdbook
	$(BUILD_NODE)
	CHANCERY_BIN=$(NODE) $< build docs/book

$(MDBOOK_PREFIX)/bin/mdbook:
	{ command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix $(MDBOOK_PREFIX) -c conda-forge mdbook=$(MDBOOK_VERSION); } \
		|| cargo install --locked --debug --root $(MDBOOK_PREFIX) mdbook --version $(MDBOOK_VERSION)

# Runs one end-to-end suite on real processes against third-party software (tests/acceptance/README.md). Set
# CHANCERY_BIN to use an existing binary, CHANCERY_BENCH_BIN for the load generator of `audit` and `soak`, and
# CHANCERY_RUST_DRIVER for the Rust SDK's driver in `sdk`.
RUST_DRIVER = $(or $(CHANCERY_RUST_DRIVER),$(CURDIR)/target/debug/examples/json_driver)
SIGMA_DRIVER = $(or $(CHANCERY_SIGMA_DRIVER),$(CURDIR)/target/debug/examples/match_rules)
acceptance:
	@test -f "tests/acceptance/suites/$(SUITE).py" || { echo "set SUITE to one of: $(basename $(notdir $(wildcard tests/acceptance/suites/[a-z]*.py)))" >&2; exit 2; }
	$(BUILD_NODE)
	$(if $(filter audit soak,$(SUITE)),$(BUILD_BENCH))
	$(if $(CHANCERY_RUST_DRIVER),,$(if $(filter sdk,$(SUITE)),$(BUILD_DEV) --example json_driver))
	$(if $(CHANCERY_SIGMA_DRIVER),,$(if $(filter sigma,$(SUITE)),$(BUILD_DEV) --example match_rules))
	CHANCERY_BIN=$(NODE) CHANCERY_BENCH_BIN=$(BENCH) CHANCERY_RUST_DRIVER=$(RUST_DRIVER) CHANCERY_SIGMA_DRIVER=$(SIGMA_DRIVER) \
		PYTHONPATH=tests/acceptance python3 -m unittest --verbose $(ACCEPTANCE_ARGS) suites.$(SUITE)

# Records HEAD in tests/baseline/release-X.Y.Z, for the version in Cargo.toml (docs/spec/compatibility.md).
# Fails if that directory exists, or if there are uncommitted changes, because the baseline names HEAD as its source.
baseline: PROFILE = dev
baseline:
	@git diff --quiet HEAD || { echo "the baseline must match HEAD: commit your changes first" >&2; exit 2; }
	cargo test --workspace --locked --test it regenerate_recorded_log -- --ignored
	$(BUILD_NODE)
	CHANCERY_BIN=$(NODE) python3 tests/acceptance/record_baseline.py

# Runs the benchmarks and reports ratios to a baseline from the same run (docs/BENCHMARKS.md, target/bench.json).
# BENCH_ARGS=--short makes fewer and shorter runs. BENCH_ARGS=--privacy measures masking, erasure and reports instead.
# Durable writes are also compared with etcd if it is on the PATH (Debian: etcd-server) or set with ETCD=path.
ETCD ?= $(shell command -v etcd)
bench:
	$(BUILD_NODE)
	$(BUILD_BENCH)
	CHANCERY_BIN=$(NODE) $(BENCH) $(BENCH_ARGS) $(if $(ETCD),--etcd $(ETCD))

# Measures three nodes with 25,000 agents and 250,000 workloads (docs/operate/capacity.md). Needs `ulimit -Hn` of 20000.
# For another size: FLEET_ARGS="--agents 1000 --entries 10000 --nodes 1". Set CHANCERY_BIN to choose the nodes' binary.
bench-fleet:
	$(BUILD_NODE)
	$(BUILD_BENCH)
	CHANCERY_BIN=$(NODE) $(BENCH) --fleet $(FLEET_ARGS)

# Measures KMIP's Locate and Get with 16 and with 100,000 objects, and against PyKMIP's server (docs/BENCHMARKS.md).
# For another size: KMIP_ARGS="--objects 10000". Set CHANCERY_BIN to choose the nodes' binary.
bench-kmip:
	$(BUILD_NODE)
	CHANCERY_BIN=$(NODE) python3 tests/acceptance/kmip_benchmark.py $(KMIP_ARGS)

# Compares one node with Vault, and with SPIRE if SPIRE_SERVER_BIN is set. SPIRE_AGENT_BIN adds the agents. Writes the
# first table and the chart of docs/BENCHMARKS.md, which also describes the variables. Requires Go. Installs Vault under
# target/ with micromamba, unless VAULT_BIN is set.
VAULT_VERSION = 2.0.1
VAULT_PREFIX = $(CURDIR)/target/tools/vault-$(VAULT_VERSION)
VAULT_BIN ?= $(VAULT_PREFIX)/bin/vault
define RUN_PEERS
	$(BUILD_NODE)
	GOMODCACHE=$(CURDIR)/target/acceptance/go/mod GOCACHE=$(CURDIR)/target/acceptance/go/cache CGO_ENABLED=0 \
		go -C tests/bench/peers build -modcacherw -buildvcs=false -o $(CURDIR)/target/tools/peers
	target/tools/peers -repository . -chancery $(NODE)
endef
bench-peers: $(VAULT_BIN)
	$(RUN_PEERS) -vault $(abspath $(VAULT_BIN)) $(if $(SPIRE_SERVER_BIN),-spire-server $(abspath $(SPIRE_SERVER_BIN))) \
		$(if $(SPIRE_AGENT_BIN),-spire-agent $(abspath $(SPIRE_AGENT_BIN))) $(PEERS_ARGS)

# Counts the instructions and allocations of each kind of call, and fails if they exceed those in docs/BENCHMARKS.md.
# PEERS_ARGS=-record updates that table. Requires Go. Installs Valgrind under target/ with micromamba.
VALGRIND_VERSION = 3.27.1
VALGRIND_PREFIX = $(CURDIR)/target/tools/valgrind-$(VALGRIND_VERSION)
bench-counts: export PATH := $(VALGRIND_PREFIX)/bin:$(PATH)
bench-counts: $(VALGRIND_PREFIX)/bin/valgrind
	$(RUN_PEERS) -counts $(PEERS_ARGS)

$(VALGRIND_PREFIX)/bin/valgrind:
	micromamba create --quiet --yes --prefix $(VALGRIND_PREFIX) -c conda-forge valgrind=$(VALGRIND_VERSION)

$(VAULT_PREFIX)/bin/vault:
	micromamba create --quiet --yes --prefix $(VAULT_PREFIX) -c conda-forge vault=$(VAULT_VERSION)

# Runs the simulated company as a regression test of the detectors, then measures their capacity (docs/BENCHMARKS.md).
# DETECTION_DATA=DIR also replays the recorded traffic in DIR/cloud-monitoring and DIR/nab/data/realTweets.
DETECTION_ARGS ?= --runs 3
bench-detection:
	$(if $(DETECTION_DATA),cargo run --release --locked --package bench-detection -- traffic \
		--services "$(DETECTION_DATA)/cloud-monitoring" --bursty "$(DETECTION_DATA)/nab/data/realTweets")
	cargo run --release --locked --package bench-detection -- simulate $(DETECTION_ARGS)
	cargo run --release --locked --package bench-detection -- capacity

# Counts the detector's instructions for the audit record of one call (docs/BENCHMARKS.md). Each case has 5,000 calls.
bench-detector-counts: $(VALGRIND_PREFIX)/bin/valgrind
	cargo build --release --locked --package bench-detection
	for case in encrypt decrypt theft; do \
		$< --quiet --tool=callgrind --toggle-collect=bench_detection::calls::measured \
			--callgrind-out-file=target/detector-$$case.callgrind target/release/bench-detection calls $$case || exit 1; \
		awk -v name=$$case '/^totals:/ { printf "%s: %d\n", name, $$2 / 5000 }' target/detector-$$case.callgrind; \
	done

# Injects faults into real processes (docs/RELIABILITY.md). The default run takes under five minutes. ROUNDS=n runs n
# times as many rounds and adds the long scenarios. Scenarios that this machine cannot run are reported as skipped.
# To run a subset: CHAOS_ARGS="--only kill --faults 5 --seed 7".
chaos:
	$(BUILD_NODE)
	$(BUILD) --bin chaos
	CHANCERY_BIN=$(NODE) $(BUILT)/chaos run --rounds $(or $(ROUNDS),0) $(CHAOS_ARGS)

# Simulates power loss: each node runs on a loop-mounted disk that drops unsynced writes. Requires root, loop mounts and
# strace.
power-cut:
	$(BUILD_NODE)
	$(BUILD) --bin chaos
	CHANCERY_BIN=$(NODE) $(BUILT)/chaos power-cut $(if $(ROUNDS),--rounds $(ROUNDS)) $(CHAOS_ARGS)

# Fuzzes every decoder of untrusted input for FUZZ_S seconds each, guided by coverage (docs/RELIABILITY.md).
# FUZZ="kms state-proposal" selects targets by prefix, and FUZZ_SEED sets the random seed. Logs and failing inputs are
# saved in target/fuzz/runs. Requires a C++ compiler, and installs cargo-fuzz under target/.
FUZZ_S ?= 60
FUZZ_SEED ?= 1
CARGO_FUZZ_VERSION = 0.13.2
CARGO_FUZZ_PREFIX = $(CURDIR)/target/tools/cargo-fuzz-$(CARGO_FUZZ_VERSION)
# Starts from the workspace's lock file, so that the fuzzer tests the dependency versions that are shipped. Sanitizers
# are off because they require a nightly compiler.
fuzz: $(CARGO_FUZZ_PREFIX)/bin/cargo-fuzz
	cp Cargo.lock tests/fuzz/libfuzzer/Cargo.lock
	$< build --fuzz-dir tests/fuzz/libfuzzer --target-dir $(CURDIR)/target/fuzz --target $$(rustc --print host-tuple) \
		--sanitizer none --no-cfg-fuzzing --codegen-units 16 fuzzer
	tests/fuzz/run target/fuzz/$$(rustc --print host-tuple)/release/fuzzer $(FUZZ_S) $(FUZZ_SEED) $(FUZZ)

$(CARGO_FUZZ_PREFIX)/bin/cargo-fuzz:
	cargo install --locked --debug --root $(CARGO_FUZZ_PREFIX) cargo-fuzz --version $(CARGO_FUZZ_VERSION)

# Tests a seeded sample of mutants of the security-critical code (docs/RELIABILITY.md), which takes hours. Results are
# saved in target/mutants. For another sample: MUTANTS_ARGS="--seed 2 --count 20 --package chancery-policy". Requires
# Python 3, and installs cargo-mutants under target/.
CARGO_MUTANTS_VERSION = 25.0.0
CARGO_MUTANTS_PREFIX = $(CURDIR)/target/tools/cargo-mutants-$(CARGO_MUTANTS_VERSION)
.PHONY: mutants
mutants: $(CARGO_MUTANTS_PREFIX)/bin/cargo-mutants
	CARGO_PROFILE_DEV_INCREMENTAL=true tests/mutants/run $< $(MUTANTS_ARGS)

$(CARGO_MUTANTS_PREFIX)/bin/cargo-mutants:
	cargo install --locked --debug --root $(CARGO_MUTANTS_PREFIX) cargo-mutants --version $(CARGO_MUTANTS_VERSION)
