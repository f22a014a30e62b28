# `make help` prints each `##@ Group` line, and the text after the `##` of each target.
.DEFAULT_GOAL := help
.PHONY: $(shell grep -o '^[a-z][a-z-]*:' Makefile | tr -d :)

# The profile of the one `chancery` binary that the suites, the faults, the benchmarks and the book use. PROFILE=dev
# reuses the `cargo test` build. Set CHANCERY_BIN to use an existing binary instead.
PROFILE ?= dist
BUILT = $(CURDIR)/target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
NODE = $(abspath $(or $(CHANCERY_BIN),$(BUILT)/chancery))
BENCH = $(or $(CHANCERY_BENCH_BIN),$(BUILT)/bench)

# Every build of a profile selects the same packages, so that cargo enables the same features and compiles each library
# once. In the workspace, tests/shared-build gives the libraries the features of the `cargo test` build.
BUILD_DEV = cargo build --locked --workspace
BUILD_OPTIMIZED = cargo build --locked --profile $(PROFILE) --package chancery-cli --package bench --package chaos
BUILD = $(if $(filter dev,$(PROFILE)),$(BUILD_DEV),$(BUILD_OPTIMIZED))
BUILD_NODE = $(if $(CHANCERY_BIN),,$(BUILD) --bin chancery)
BUILD_BENCH = $(if $(CHANCERY_BENCH_BIN),,$(BUILD) --bin bench)

# Tools and their versions. The rules at the end of this file install each when it is first needed.
TOOLS = $(CURDIR)/target/tools
ACTIONLINT = $(TOOLS)/actionlint-1.7.11/bin/actionlint
AGE = $(TOOLS)/age-1.3.1/bin/age
CARGO_DENY = $(TOOLS)/cargo-deny-0.19.0/bin/cargo-deny
CARGO_FUZZ = $(TOOLS)/cargo-fuzz-0.13.2/bin/cargo-fuzz
CARGO_MUTANTS = $(TOOLS)/cargo-mutants-25.0.0/bin/cargo-mutants
GRPCIO_TOOLS = $(TOOLS)/grpcio-tools-1.86.0
MDBOOK = $(TOOLS)/mdbook-0.5.2/bin/mdbook
VALGRIND = $(TOOLS)/valgrind-3.27.1/bin/valgrind
VAULT_BIN ?= $(TOOLS)/vault-2.0.1/bin/vault
MACOS_TOOLS = $(TOOLS)/macos
TEST_VENV = $(TOOLS)/test-venv

##@ Every change

# Selecting tests/shared-build too gives the libraries the features of the workspace's build, so none is compiled again.
ONE_CRATE = --package shared-build --package "$$(cargo pkgid --manifest-path $(CRATE)/Cargo.toml)"
test: ## Test the workspace, or one crate: CRATE=server/state, with an optional filter TEST=aliases
	@test -f "$(or $(CRATE),.)/Cargo.toml" || { echo "set CRATE to a crate's directory, such as server/state" >&2; exit 2; }
	cargo test --locked $(if $(CRATE),$(ONE_CRATE),--workspace) $(TEST)

check: ## Run the quick check before a commit: format, Clippy and tests/tidy
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- --deny warnings
	@$(MAKE) --no-print-directory test CRATE=tests/tidy

fix: proto ## Regenerate code, format it, and apply Clippy's fixes
	cargo fmt --all
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged

proto: ## Regenerate the Rust code after a change to a .proto file or an actions.toml
	$(BUILD_DEV) --quiet --bin proto-gen
	target/debug/proto-gen

sdk-python-proto: $(GRPCIO_TOOLS)/installed ## Regenerate the Python SDK after a change to crypto.proto or kms.proto
	$(GRPCIO_TOOLS)/bin/python sdk/python/codegen/generate.py

help: ## Print this list
	@awk -F ':.* ## ' '/^##@ / { printf "%s:\n", substr($$0, 5) } /^[a-z-]+:.* ## / { printf "  %-22s %s\n", $$1, $$2 }' Makefile
	@echo
	@echo 'Suites, faults, benchmarks and the book build an optimized binary. PROFILE=dev reuses the test build instead, and'
	@echo 'CHANCERY_BIN=PATH uses an existing binary. The comments in the Makefile give the other options.'

##@ Slower tests

# A missing prerequisite fails. Functions named `regenerate_*` overwrite fixtures, and `child_process_main` is run by
# other tests. NIGHTLY_TESTS need LONG_TESTS=1. They are one run of each benchmark, the longest third-party test, the
# secret scan that must first fill a Raft log, and variants of `leader_crashes_lose_no_acknowledged_writes` and
# `key_changes_apply_once_at_every_crash_point`.
NIGHTLY_TESTS = _benchmarks_run third_party_clients_work_with_real_cluster snapshots_contain_no_secrets \
	random_node_crashes_lose_no_acknowledged_writes key_versions_survive_crashes_and_retries \
	_applies_once_despite_leader_crashes
TEST_ENV = CHANCERY_BIN=$(BUILT)/chancery PATH="$(TEST_VENV)/bin:$(dir $(AGE)):$$PATH"
test-ignored: PROFILE = dev
test-ignored: test-tools age ## As root, run the ignored tests: slow ones, and those that need other programs. TEST=filter
	$(BUILD) --bin chancery
	disk=$$(mktemp -d) && mount -t tmpfs -o size=4m tmpfs $$disk && trap "umount -l $$disk; rmdir $$disk" EXIT && \
		CHANCERY_SMALL_DISK=$$disk $(TEST_ENV) cargo test --workspace --locked --no-fail-fast --tests -- \
		--ignored $(TEST) --skip ::regenerate_ --skip ::child_process_main $(if $(LONG_TESTS),,$(addprefix --skip ,$(NIGHTLY_TESTS)))

# See tests/acceptance/README.md. Set CHANCERY_BENCH_BIN, CHANCERY_RUST_DRIVER or CHANCERY_SIGMA_DRIVER to use an
# existing load generator or driver.
RUST_DRIVER = $(or $(CHANCERY_RUST_DRIVER),$(CURDIR)/target/debug/examples/json_driver)
SIGMA_DRIVER = $(or $(CHANCERY_SIGMA_DRIVER),$(CURDIR)/target/debug/examples/match_rules)
acceptance: ## Run one suite on real processes against third-party software: SUITE=http
	@test -f "tests/acceptance/suites/$(SUITE).py" || { echo "set SUITE to one of: $(basename $(notdir $(wildcard tests/acceptance/suites/[a-z]*.py)))" >&2; exit 2; }
	$(BUILD_NODE)
	$(if $(filter audit soak,$(SUITE)),$(BUILD_BENCH))
	$(if $(CHANCERY_RUST_DRIVER),,$(if $(filter sdk,$(SUITE)),$(BUILD_DEV) --example json_driver))
	$(if $(CHANCERY_SIGMA_DRIVER),,$(if $(filter sigma,$(SUITE)),$(BUILD_DEV) --example match_rules))
	CHANCERY_BIN=$(NODE) CHANCERY_BENCH_BIN=$(BENCH) CHANCERY_RUST_DRIVER=$(RUST_DRIVER) CHANCERY_SIGMA_DRIVER=$(SIGMA_DRIVER) \
		PYTHONPATH=tests/acceptance python3 -m unittest --verbose $(ACCEPTANCE_ARGS) suites.$(SUITE)

# Needs OpenSSL, and installs the rest like `sdk-tools`.
test-sdks: PROFILE = dev
test-sdks: ## Test the Go and Python SDKs: the `sdk` suite without its slow tests
	$(if $(and $(CHANCERY_BIN),$(CHANCERY_RUST_DRIVER)),,$(BUILD) --bin chancery --example json_driver)
	CHANCERY_BIN=$(NODE) CHANCERY_RUST_DRIVER=$(RUST_DRIVER) python3 tests/acceptance/sdk_ci.py

# Run it again to resume. NIGHTLY_ARGS="fuzz 'suite-aws*'" selects steps, and NIGHTLY_ARGS=--restart discards the saved
# results.
nightly: ## As root, run everything that is too slow for CI, and print a table
	@python3 tests/nightly/nightly.py $(NIGHTLY_ARGS)

##@ Faults, simulations and fuzzing (docs/RELIABILITY.md)

# ROUNDS=n runs n times as many rounds and adds the long scenarios. Scenarios that this machine cannot run are reported
# as skipped. To run a subset: CHAOS_ARGS="--only kill --faults 5 --seed 7".
chaos: ## Inject faults into real processes, for under five minutes
	$(BUILD_NODE)
	$(BUILD) --bin chaos
	CHANCERY_BIN=$(NODE) $(BUILT)/chaos run --rounds $(or $(ROUNDS),0) $(CHAOS_ARGS)

# Requires loop mounts and strace.
power-cut: ## As root, simulate power loss on disks that drop unsynced writes
	$(BUILD_NODE)
	$(BUILD) --bin chaos
	CHANCERY_BIN=$(NODE) $(BUILT)/chaos power-cut $(if $(ROUNDS),--rounds $(ROUNDS)) $(CHAOS_ARGS)

# Runs tier B, one process per seed. A failing seed prints the command that replays it: `make sim SEEDS=1 SEED=n`. With
# ten or more seeds, three are run again and must produce the same trace, tier A's `sites` scenario runs with 100 times
# as many, and its `years` scenario with as many.
# SIM_PROFILE=dev builds faster, runs slower, and disables openraft's internal state checks.
SEEDS ?= 30
SEED ?= 1
SIM_PROFILE ?= sim
SIM = target/$(if $(filter dev,$(SIM_PROFILE)),debug,$(SIM_PROFILE))/sim-raft
# Runs tier A's tests with the flags and features of `sim-build`, so that the libraries are optimized only once.
SIM_TEST = RUSTFLAGS='--cfg tokio_unstable' cargo test --locked --profile $(SIM_PROFILE) --package sim \
	--package sim-raft --features sim-raft/simulation --test it
sim: sim-build ## Simulate Raft, the loss of a site and wrong clocks: SEEDS=30, starting at SEED=1
	$(SIM) many $(SEEDS) $(SEED)
	test $(SEEDS) -lt 10 || $(SIM) scripts 1 $(SEED)
	test $(SEEDS) -lt 10 || $(SIM) twice 3 $(SEED)
	test $(SEEDS) -lt 10 || SEED=$(SEED) SEEDS=$$(($(SEEDS) * 100)) $(SIM_TEST) sites:: -- --nocapture
	test $(SEEDS) -lt 10 || SEED=$(SEED) SEEDS=$(SEEDS) DAILY=1 $(SIM_TEST) years:: -- --nocapture

sim-state: ## Simulate the state machine with 20,000 seeds, starting at SEED=1
	SEED=$(SEED) SEEDS=20000 LONG_SEEDS=500 $(SIM_TEST) seeds::

# TRACE=1 prints what happens in each run.
sim-years: ## Simulate ten years of wrong clocks with 1,000 seeds, starting at SEED=1
	SEED=$(SEED) SEEDS=$(if $(filter file,$(origin SEEDS)),1000,$(SEEDS)) cargo test --locked --profile $(SIM_PROFILE) \
		--package sim --test it years::service_returns -- --nocapture

sim-plants: sim-build ## Check that the Raft simulation finds each deliberate bug within 100 seeds
	$(SIM) plants $(SEED)

# See tests/model/README.md. Requires a C compiler. Installing spin requires root and Debian or Ubuntu.
model: ## Check the design of continuous backup with the model checker spin. Installing it needs root
	command -v spin >/dev/null || { $(APT_INSTALL) spin; }
	tests/model/run target/model

# FUZZ="kms state-proposal" selects targets by prefix, and FUZZ_SEED sets the random seed. Logs and failing inputs are
# saved in target/fuzz/runs. Requires a C++ compiler.
# The build starts from the workspace's lock file, so that the fuzzer tests the dependency versions that are shipped.
# Sanitizers are off because they require a nightly compiler.
FUZZ_S ?= 60
FUZZ_SEED ?= 1
fuzz: $(CARGO_FUZZ) ## Fuzz every decoder of untrusted input, for FUZZ_S=60 seconds each
	cp Cargo.lock tests/fuzz/libfuzzer/Cargo.lock
	$< build --fuzz-dir tests/fuzz/libfuzzer --target-dir $(CURDIR)/target/fuzz --target $$(rustc --print host-tuple) \
		--sanitizer none --no-cfg-fuzzing --codegen-units 16 fuzzer
	tests/fuzz/run target/fuzz/$$(rustc --print host-tuple)/release/fuzzer $(FUZZ_S) $(FUZZ_SEED) $(FUZZ)

# Results are saved in target/mutants. For another sample: MUTANTS_ARGS="--seed 2 --count 20 --package chancery-policy".
mutants: $(CARGO_MUTANTS) ## Check that the tests notice small changes to security-critical code. Takes hours
	tests/mutants/run $< $(MUTANTS_ARGS)

##@ Benchmarks (docs/BENCHMARKS.md)

# Also writes target/bench.json. BENCH_ARGS=--short makes fewer and shorter runs, and BENCH_ARGS=--help lists the parts.
# Durable writes are also compared with etcd if it is on the PATH (Debian: etcd-server) or set with ETCD=path.
ETCD ?= $(shell command -v etcd)
bench: ## Measure each component against a baseline from the same run
	$(BUILD_NODE)
	$(BUILD_BENCH)
	CHANCERY_BIN=$(NODE) $(BENCH) $(BENCH_ARGS) $(if $(ETCD),--etcd $(ETCD))

# Requires Go.
define RUN_PEERS
	$(BUILD_NODE)
	GOMODCACHE=$(CURDIR)/target/acceptance/go/mod GOCACHE=$(CURDIR)/target/acceptance/go/cache CGO_ENABLED=0 \
		go -C tests/bench/peers build -modcacherw -buildvcs=false -o $(TOOLS)/peers
	$(TOOLS)/peers -repository . -chancery $(NODE)
endef

# PEERS_ARGS=-record updates the recorded counts.
bench-counts: export PATH := $(dir $(VALGRIND)):$(PATH)
bench-counts: $(VALGRIND) ## Fail if a call takes more instructions or allocations than recorded
	$(RUN_PEERS) -counts $(PEERS_ARGS)

# Writes the first table and the chart of docs/BENCHMARKS.md, which also describes the variables.
bench-peers: $(VAULT_BIN) ## Compare one node with Vault, and with SPIRE if SPIRE_SERVER_BIN is set
	$(RUN_PEERS) -vault $(abspath $(VAULT_BIN)) $(if $(SPIRE_SERVER_BIN),-spire-server $(abspath $(SPIRE_SERVER_BIN))) \
		$(if $(SPIRE_AGENT_BIN),-spire-agent $(abspath $(SPIRE_AGENT_BIN))) $(PEERS_ARGS)

# See docs/operate/capacity.md. Needs `ulimit -Hn` of 20000.
# For another size: FLEET_ARGS="--agents 1000 --entries 10000".
bench-fleet: ## Measure three nodes with 25,000 agents and 250,000 workloads
	$(BUILD_NODE)
	$(BUILD_BENCH)
	CHANCERY_BIN=$(NODE) $(BENCH) --fleet $(FLEET_ARGS)

# For another size: KMIP_ARGS="--objects 10000".
bench-kmip: ## Measure KMIP with 16 and with 100,000 objects, and against PyKMIP's server
	$(BUILD_NODE)
	CHANCERY_BIN=$(NODE) python3 tests/acceptance/kmip_benchmark.py $(KMIP_ARGS)

# DETECTION_DATA=DIR also replays the recorded traffic in DIR/cloud-monitoring and DIR/nab/data/realTweets.
DETECTION_ARGS ?= --runs 3
bench-detection: ## Test the detector on a simulated company, and measure its capacity
	$(if $(DETECTION_DATA),cargo run --release --locked --package bench-detection -- traffic \
		--services "$(DETECTION_DATA)/cloud-monitoring" --bursty "$(DETECTION_DATA)/nab/data/realTweets")
	cargo run --release --locked --package bench-detection -- simulate $(DETECTION_ARGS)
	cargo run --release --locked --package bench-detection -- capacity

# Each case has 5,000 calls.
bench-detector-counts: $(VALGRIND) ## Count the detector's instructions for the audit record of one call
	cargo build --release --locked --package bench-detection
	for case in encrypt decrypt theft; do \
		$< --quiet --tool=callgrind --toggle-collect=bench_detection::calls::measured \
			--callgrind-out-file=target/detector-$$case.callgrind target/release/bench-detection calls $$case || exit 1; \
		awk -v name=$$case '/^totals:/ { printf "%s: %d\n", name, $$2 / 5000 }' target/detector-$$case.callgrind; \
	done

##@ Other checks

deny: $(CARGO_DENY) ## Check dependency bans, licenses and sources against deny.toml
	$< check bans licenses sources

advisories: $(CARGO_DENY) ## Download the RustSec advisories, and check the dependencies against them
	$< check advisories

lint-workflows: $(ACTIONLINT) ## Lint the GitHub workflows, and check that each action is pinned to a commit
	PATH="$(<D):$$PATH" $< .github/workflows/*
	@if grep -n 'uses:' .github/workflows/* | grep -Ev '@[0-9a-f]{40} # v[0-9.]+$$'; then \
		echo 'pin these actions to a commit: `uses: OWNER/NAME@HASH # vX.Y.Z`' >&2; exit 1; fi

# Does not link or run them. Requires micromamba and Python's venv module.
check-macos: $(MACOS_TOOLS)/zig/bin/cargo-zigbuild ## Check that the Rust SDK and the client commands compile for macOS
	PATH="$(MACOS_TOOLS)/rust/bin:$(MACOS_TOOLS)/zig/bin:$$PATH" cargo-zigbuild check --locked --target-dir target/macos \
		--target aarch64-apple-darwin --package chancery-client --package chancery-cli --no-default-features

##@ Documentation and releases (RELEASING.md)

docs: $(MDBOOK) ## Build the documentation as a book in target/book
	$(BUILD_NODE)
	CHANCERY_BIN=$(NODE) $< build docs/book

# See docs/operate/host.md. IMAGE names the image. Requires Debian or Ubuntu. It ignores PROFILE, but packages
# CHANCERY_BIN if that is set, which must be a binary of this commit.
DIST_DIR ?= target/packages
IMAGE ?= chancery
# The binary contains this date, and treats an earlier clock as not set.
dist: export SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct 2>/dev/null || echo 0)
dist: ## Build a tarball, a .deb, an OCI image, an SBOM and checksums in DIST_DIR=target/packages
	$(if $(CHANCERY_BIN),,cargo build --locked --profile dist --package chancery-cli)
	python3 deploy/package/dist.py $(or $(CHANCERY_BIN),target/dist/chancery) $(DIST_DIR) $(IMAGE)

# See docs/spec/compatibility.md. Fails if that directory exists, or if there are uncommitted changes, because the
# baseline names HEAD as its source.
baseline: PROFILE = dev
# The recording node runs two years in the past, and is ready only after the date of its build.
baseline: export SOURCE_DATE_EPOCH = 0
baseline: ## Record the data of HEAD in tests/baseline/release-X.Y.Z, for the version in Cargo.toml
	@git diff --quiet HEAD || { echo "the baseline must match HEAD: commit your changes first" >&2; exit 2; }
	cargo test --workspace --locked --test it regenerate_recorded_log -- --ignored
	$(BUILD_NODE)
	CHANCERY_BIN=$(NODE) python3 tests/acceptance/record_baseline.py

##@ Steps of .ci/run

programs: ## Build the chancery, bench and chaos binaries
	$(BUILD) --bins

# With SIM_PROFILE=dev, this has the flags and features of `.ci/run`, and reuses all its libraries except `raft`.
sim-build: ## Build the Raft simulation
	RUSTFLAGS='--cfg tokio_unstable' cargo build --locked --profile $(SIM_PROFILE) --bin sim-raft \
		--features sim-raft/simulation $(if $(filter dev,$(SIM_PROFILE)),--workspace,--package sim-raft)

TEST_PACKAGES = default-jre-headless e2fsprogs faketime iproute2 iptables mount openssh-client openssl softhsm2 strace util-linux
test-tools: $(TEST_VENV)/installed ## As root on Debian or Ubuntu, install what the ignored tests and the faults need
	test "$$(dpkg-query --show --showformat='$${db:Status-Status}\n' $(TEST_PACKAGES) 2>&1 | sort -u)" = installed || \
		{ $(APT_INSTALL) $(TEST_PACKAGES); }

# Does not run cargo.
sdk-tools: ## Install the SDKs' Go modules and Python packages, and Go if it is missing
	python3 tests/acceptance/sdk_ci.py install

age: $(AGE) ## Install a version of age with hybrid recipients, which Debian's lacks

# Installation of the tools. The stem, $*, is the version. A command after `||` builds the tool from source if
# micromamba is missing or fails.
TOOL_PREFIX = $(@D:/bin=)
CONDA_INSTALL = micromamba create --quiet --yes --prefix $(TOOL_PREFIX) -c conda-forge
CARGO_INSTALL = cargo install --locked --debug --root $(TOOL_PREFIX) $(@F) --version $*
GO_INSTALL = GOBIN=$(@D) go install
APT_INSTALL = apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq --yes --no-install-recommends --no-upgrade

$(TOOLS)/actionlint-%/bin/actionlint:
	$(CONDA_INSTALL) actionlint=$* shellcheck || $(GO_INSTALL) github.com/rhysd/actionlint/cmd/actionlint@v$*

$(TOOLS)/age-%/bin/age:
	$(CONDA_INSTALL) age=$* || $(GO_INSTALL) filippo.io/age/cmd/age@v$* filippo.io/age/cmd/age-keygen@v$*

$(TOOLS)/cargo-deny-%/bin/cargo-deny:
	$(CONDA_INSTALL) cargo-deny=$* || $(CARGO_INSTALL)

$(TOOLS)/cargo-fuzz-%/bin/cargo-fuzz:
	$(CARGO_INSTALL)

$(TOOLS)/cargo-mutants-%/bin/cargo-mutants:
	$(CARGO_INSTALL)

$(TOOLS)/mdbook-%/bin/mdbook:
	$(CONDA_INSTALL) mdbook=$* || $(CARGO_INSTALL)

$(TOOLS)/valgrind-%/bin/valgrind:
	$(CONDA_INSTALL) valgrind=$*

$(TOOLS)/vault-%/bin/vault:
	$(CONDA_INSTALL) vault=$*

$(TOOLS)/grpcio-tools-%/installed:
	python3 -m venv $(@D)
	$(@D)/bin/pip install --quiet grpcio-tools==$*
	touch $@

$(TEST_VENV)/installed: tests/interop/requirements.txt
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --requirement $<
	touch $@

# The standard library for macOS, and a C cross-compiler.
$(MACOS_TOOLS)/zig/bin/cargo-zigbuild:
	micromamba create --quiet --yes --prefix $(MACOS_TOOLS)/rust -c conda-forge rust=1.96.0 rust-std-aarch64-apple-darwin=1.96.0
	python3 -m venv $(MACOS_TOOLS)/zig
	$(MACOS_TOOLS)/zig/bin/pip install --quiet cargo-zigbuild==0.24.1 ziglang==0.17.1
