# The two commands of the README are `make up` and `make verify`; `make help` lists the rest.
# Each target that builds first runs `make prepare`, so a fresh machine needs nothing else.

MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help prepare prepare-build up check verify release-check lint tests quick-test test walk simulate scenarios hosts clients monitoring stores smoke oldest-kubernetes e2e e2e-testbed image package fix generate bench bench-kube measure torture torture-nodes torture-hosts torture-scenarios upgrade mutants fuzz deny

# A toolchain that `prepare` has just installed is not yet on the caller's PATH.
export PATH := $(or $(CARGO_HOME),$(HOME)/.cargo)/bin:$(PATH)

# Where cargo puts the binary.
OUT = $(or $(CARGO_TARGET_DIR),target)

cargo_test = cargo test --locked
# The simulation draws tokio's order of waking from its seed, which only `tokio_unstable` allows.
# The planner's walk is built in the same way, so that the two share their dependencies.
simulated = RUSTFLAGS="--cfg tokio_unstable" $(cargo_test) --profile simulation \
	-p quorate-engine -p quorate-plan --features quorate-engine/simulation
# Tests of real clusters wait most of the time, so more of them run at once than there are cores.
SCENARIO_THREADS ?= 6
WAITING_THREADS ?= 6
ROUNDS ?= 25
REPEATS ?= 5
SECONDS ?= 600
# The former releases.
FORMER ?= fe5edd1 6491164 28e71fb

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' Makefile

prepare: ## Install what this machine lacks: compiler, Rust, etcd and etcdctl
	@sh scripts/prepare.sh

prepare-build: ## The part of that which building needs
	@sh scripts/prepare.sh build

up: prepare-build ## Build, then run a cluster in the foreground: make up ARGS="-f FILE"
	cargo build --release --locked --bin quorate
	@exec $(OUT)/release/quorate up $(ARGS)

check: prepare ## For every commit: lints and the quick tests
	@sh scripts/list-skips.sh $(MAKE) lint quick-test

verify: prepare ## All that CI runs; changes no tracked file
	@sh scripts/list-skips.sh sh scripts/unchanged.sh $(MAKE) lint tests ALSO_WAITING=smoke

release-check: prepare ## Every test that there is, for hours. It resumes; PARTS="..." for some parts
	@MAKE="$(MAKE)" sh scripts/list-skips.sh sh scripts/release-check.sh $(PARTS)

# What only computes runs at the lowest priority, beside the tests that wait for real clusters.
tests: prepare ## `test`, `walk`, `simulate`, `scenarios` and `hosts`, in less time than one after the other
	@sh scripts/beside.sh "$(MAKE) simulate walk" $(MAKE) test scenarios hosts $(ALSO_WAITING)

lint: prepare ## Formatting, lints, docs, and whether generated files are stale
	cargo fmt --check
	cargo clippy --locked --all-targets -- -D warnings
	cargo clippy --locked --test e2e -- -D warnings
	cargo clippy --locked --features quorate-engine/simulation --test simulation -- -D warnings
	RUSTDOCFLAGS=-Dwarnings cargo doc --locked --no-deps --lib --examples
	@sh scripts/generated.sh --check
	@sh scripts/check-agree.sh

quick-test: prepare ## The tests that start no cluster
	$(cargo_test) --lib --test cluster --test repository
	$(cargo_test) --test plan stories::

# `torture` runs clusters at full load, so one at a time.
test: quick-test ## Unit tests, integration tests, doctests
	$(cargo_test) --test client --test engine --test commands --test node -- --test-threads=$(WAITING_THREADS)
	$(cargo_test) --test torture -- --test-threads=1
	$(cargo_test) --doc

walk: prepare ## The planner on all that a small cluster can meet: QUORATE_WALK=deep for more
	$(simulated) --test plan walk:: -- --nocapture

simulate: prepare ## Clusters in one thread, with every fault and one seed: SEEDS=n of them, or SEED=n alone
	$(simulated) --test simulation -- --nocapture --test-threads=1 $(ARGS)

scenarios: prepare ## Real clusters on this machine that get broken, on our engine and on an upstream etcd
	$(cargo_test) --test scenarios -- --test-threads=$(SCENARIO_THREADS) $(ARGS)
	QUORATE_TEST_ENGINE=etcd $(cargo_test) --test scenarios -- --test-threads=$(SCENARIO_THREADS) $(ARGS)

hosts: prepare ## Clusters on several hosts, which are network namespaces; `torture-hosts` has all tests
	$(cargo_test) --test hosts -- --test-threads=$(SCENARIO_THREADS) $(ARGS)

clients: prepare ## Real clients and Kubernetes, on Quorate and on the newest etcd: QUORATE=another binary
	@sh scripts/prepare.sh clients
	@sh scripts/clients.sh $(ARGS)

monitoring: prepare ## Alerts, dashboard and live page, with Prometheus and Chromium: QUORATE=another binary
	@sh scripts/prepare.sh monitoring
	@sh scripts/monitoring.sh $(ARGS)

stores: prepare ## Backups on versitygw, SeaweedFS, rclone, Azurite and an emulator of GCS
	@sh scripts/prepare.sh stores
	@QUORATE_TEST_STORES=$$(sh scripts/stores.sh) && export QUORATE_TEST_STORES && \
		$(cargo_test) --test node -- --ignored backups::stores::$(ARGS)

smoke: prepare ## The operator on a real Kubernetes in short
	@sh scripts/e2e-testbed.sh --if-possible smoke

oldest-kubernetes: prepare ## The manifests and the rules of the CRD on the oldest Kubernetes that the chart names
	@sh scripts/oldest-kubernetes.sh

e2e: prepare-build ## The operator in a kind cluster of its own; KIND_IMAGE chooses its node image
	@sh scripts/with-kind.sh sh scripts/e2e.sh $(ARGS)

e2e-testbed: prepare-build ## The operator on several real kubelets of one machine
	@sh scripts/e2e-testbed.sh $(ARGS)

image: prepare-build ## The container image, as an archive: target/image/quorate.tar
	@sh scripts/make-image.sh $(ARGS)

package: prepare-build ## A .deb and a static tarball for hosts, in target/package/; BINARY=one to pack
	@sh scripts/make-package.sh

fix: prepare ## Format, and apply what the lints suggest
	cargo fmt
	cargo clippy --locked --all-targets --fix --allow-dirty --allow-staged

generate: prepare ## Write crds/ anew from the Rust types, and what is made from it (needs helm for deploy/operator.yaml)
	cargo build --locked --bin quorate
	@$(OUT)/debug/quorate crd > crds/.new && mv crds/.new crds/etcdclusters.quorate.dev.yaml
	@sh scripts/generated.sh

bench: prepare ## All benchmarks, `bench-kube` first, or those that ARGS names to cargo. Builds the newest etcd with Go
	@$(if $(ARGS),,sh scripts/bench-kube.sh)
	@etcds=$${QUORATE_RACE_BASELINES:-$$(sh scripts/build-etcd.sh)/etcd} && \
		static=$$(sh scripts/build-static.sh) && export QUORATE_TEST_BINARY=$${static%/*}/with-symbols/quorate && \
		QUORATE_RACE_BASELINES=$$etcds cargo bench --locked -p quorate $(ARGS)

bench-kube: ## Kubernetes' load on Quorate and on etcd: ARGS=-help lists the flags, QUORATE=another binary
	@exec sh scripts/bench-kube.sh $(ARGS)

measure: prepare ## The tests that print figures of the log, the store, the transport, hosts, backups and the operator
	$(cargo_test) --release --test engine -- --ignored --nocapture --test-threads=1 speed:: cost::
	$(cargo_test) --release --test hosts -- --ignored --nocapture figures::
	@QUORATE_E2E_PROFILE=release sh scripts/e2e-testbed.sh --ignored backup_figures:: idle::

torture: ## The three targets below, and the deep walk: ROUNDS=25 rounds of faults
	@sh scripts/list-skips.sh $(MAKE) QUORATE_WALK=deep walk torture-nodes torture-hosts torture-scenarios

# What is left out here belongs to `measure`, `stores` or `upgrade`, or is the child of another test.
# `repository` has no ignored test, but without a target of the root crate cargo builds the engine again.
torture-nodes: prepare ## The long tests of the log, of single nodes, and of clusters under `up`
	$(cargo_test) --test engine --test repository -- --ignored --nocapture --skip speed:: --skip cost:: --skip _is_killed
	$(cargo_test) --test node -- --ignored --nocapture --test-threads=1 --skip backups::stores::
	QUORATE_ROUNDS=$(ROUNDS) $(cargo_test) --test torture -- --ignored --nocapture --test-threads=1 --skip former_release

torture-hosts: prepare ## All tests of clusters on several hosts, on both engines
	QUORATE_ROUNDS=$(ROUNDS) $(MAKE) hosts ARGS="--include-ignored --skip figures:: --skip former_release"
	QUORATE_TEST_ENGINE=etcd $(MAKE) hosts ARGS="--include-ignored --skip figures:: --skip former_release --skip rounds::"

torture-scenarios: prepare ## All scenarios, REPEATS=5 times
	@for n in $$(seq $(REPEATS)); do echo "scenarios $$n of $(REPEATS)"; $(MAKE) scenarios ARGS="--include-ignored --skip later_etcds" || exit 1; done

upgrade: prepare ## Clusters of etcd and of the former releases are upgraded under load: FORMER=their commits
	@sh scripts/list-skips.sh sh scripts/upgrade.sh $(FORMER)

deny: prepare-build ## The licences and sources of all dependencies
	@cargo deny --version >/dev/null 2>&1 || cargo install --locked cargo-deny
	cargo deny --workspace check bans licenses sources

fuzz: ## The fuzz targets: SECONDS=600 each, TARGETS="..." for some of them
	@sh scripts/prepare.sh fuzz
	@sh scripts/fuzz.sh $(SECONDS) $(TARGETS)

mutants: prepare ## Seed faults into the planner; each must fail a test
	@sh scripts/mutants.sh
