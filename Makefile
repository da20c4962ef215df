# `make` lists the targets.

CARGO ?= cargo
PREFIX ?= /usr
DESTDIR ?=
# Directory with the programs for `make install`.
BUILD ?= target/release
# A program that runs them, if they were built for another processor.
EMULATOR ?=
# Options of `make bench`: --faults N, --runs N, --only PART, --before DIRECTORY, --all, --busy MINUTES, --json, --check.
BENCH ?=
# Options of `make acceptance`: --only-vipd, --short, --note TEXT.
ACCEPTANCE ?=
# Seconds for each parser in `make fuzz`.
FUZZ_TIME ?= 60
# Words in the names of the tests for `make test-netns`; those of .ci/run if empty.
TESTS ?=
# The commit with which `make test-changed` compares; if empty, the branch's upstream or the last release.
SINCE ?=
# Options of `make demo`: --fast, --safety vrrp.
DEMO ?=
# Duration and seed of `make storm-lab`; without a seed, the faults are new each time.
SECONDS ?= 600
SEED ?=
# How many hosts may have faults at a time in `make storm-lab`.
HOSTS ?= 4
# SHORT=1 runs `make storm-lab` with the shortest lease.
SHORT ?=
# Duration of `make stories` and `make trial`. SEED is the number of its first story.
MINUTES ?= 20
# Number of schedules for `make storm`.
STORM ?= 1000000

# Under sudo, the PATH of an ordinary user may lack the directories of nft, haproxy and keepalived.
export PATH := $(PATH):/usr/sbin:/sbin

# The packages that the targets need. Those of the demo and of `make test` have the same names on
# Debian 12, Debian 13 and Ubuntu. The longer lists are for Debian 12.
DEMO_PACKAGES = iproute2 nftables haproxy
TEST_PACKAGES = $(DEMO_PACKAGES) keepalived
IMAGE_PACKAGES = umoci busybox-static curl jq ca-certificates
STACK_PACKAGES = $(TEST_PACKAGES) systemd-container debootstrap dbus procps postgresql-15
FULL_PACKAGES = $(STACK_PACKAGES) git frr tshark iputils-ping polkitd clang llvm fence-agents openipmi ipmitool \
    python3-venv openssl qemu-system-x86 busybox-static cpio kmod e2fsprogs pgbouncer patroni python3-pysyncobj \
    ipvsadm prometheus chromium fonts-dejavu-core $(IMAGE_PACKAGES) crun bird2 strace
SLOW_PACKAGES = $(FULL_PACKAGES) lintian rpm g++ resource-agents awscli gobgpd

bindir = $(DESTDIR)$(PREFIX)/bin
mandir = $(DESTDIR)$(PREFIX)/share/man
bashdir = $(DESTDIR)$(PREFIX)/share/bash-completion/completions
zshdir = $(DESTDIR)$(PREFIX)/share/zsh/vendor-completions
fishdir = $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d
docdir = $(DESTDIR)$(PREFIX)/share/doc/vipd
unitdir = $(DESTDIR)/usr/lib/systemd/system
confdir = $(DESTDIR)/etc/vipd
vipctl = $(EMULATOR) $(BUILD)/vipctl
guide = $(CURDIR)/target/doc/vipd_core/index.html

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help deps root cargo build release venv portable demo lab stack acceptance test test-unit test-simulator test-more test-search test-system test-netns test-slow test-changed test-all stories trial storm-lab sim sim-serving model storm pictures bench bench-limits bench-bgp fuzz rustdoc doc lint deny notices install deb rpm rpmbuild tar arm64 image clean

help: ## print this list
	@sed -n 's/^\([a-z0-9-]*\):.*## /  make \1	/p' $(firstword $(MAKEFILE_LIST)) | expand -t 20

deps: ## install the Debian 12 packages for `make test-more`; none of their daemons starts
	@scripts/deps.sh $(FULL_PACKAGES)

root:
	@scripts/root.sh "make $(MAKECMDGOALS)"

cargo:
	@command -v $(firstword $(CARGO)) >/dev/null || { \
	    echo "cargo is not in the PATH: install Rust from https://rustup.rs;" >&2; \
	    echo 'under sudo, run: sudo -E env "PATH=$$PATH" make $(MAKECMDGOALS)' >&2; exit 1; }

build: cargo ## build vipd, vipctl, the demo and the benchmark, without optimisation
	@$(CARGO) build --locked --workspace --bins --examples

release: cargo
	@$(CARGO) build --locked --release --package vipd --bins

venv:
	@python3 -c 'import ensurepip' 2>/dev/null || ! command -v apt-get >/dev/null || scripts/deps.sh python3-venv

# The programs of all packages: they start with an old glibc.
portable: cargo venv
	@CARGO="$(CARGO)" scripts/portable.sh release
	@scripts/glibc.sh $(BUILD)/vipd $(BUILD)/vipctl

# With an example, the libraries get the features that they have in tests, so `make test` reuses this build.
PLAY = $(CARGO) build --locked --config scripts/unoptimised.toml --workspace --bin vipd --bin vipctl --example demo

demo: root cargo ## show what a client notices when a load balancer fails or pauses (root)
	@scripts/deps.sh $(DEMO_PACKAGES)
	@$(PLAY)
	@target/debug/examples/demo $(DEMO)

lab: root cargo ## start three load balancers to play with: status on the screen, faults by command (root)
	@scripts/deps.sh $(DEMO_PACKAGES)
	@$(PLAY) --bin lab
	@target/debug/lab

stack: root cargo build ## start ten hosts with PostgreSQL, Patroni, etcd, HAProxy and vipd (root)
	@scripts/deps.sh $(STACK_PACKAGES)
	@target/debug/stack up

TEST = CARGO="$(CARGO)" scripts/test.sh

test: cargo ## run the tests that need only Rust, and as root the main tests of whole clusters
	@if scripts/root.sh "make test" 2>/dev/null; then scripts/deps.sh $(TEST_PACKAGES); fi
	@$(TEST) unit quick

test-unit: cargo ## run only the tests that need only Rust
	@$(TEST) unit

test-simulator: cargo ## run the scenes of the simulator that `make test` leaves out, and the model of the lease
	@$(TEST) simulator model

test-more: root cargo deps ## run test-system, and the lab tests that .ci/run adds to `make test` (root)
	@$(TEST) privileged system lab_rest

test-search: cargo ## run the simulator with all its usual seeds, and the model of the lease
	@$(TEST) search model

test-system: root cargo deps ## test single parts against the kernel and real programs (root)
	@$(TEST) privileged system

test-netns: root cargo deps ## test whole clusters in network namespaces; TESTS=... selects among all (root)
	@$(if $(TESTS),scripts/deps.sh $(SLOW_PACKAGES))
	@TESTS="$(TESTS)" $(TEST) lab

test-slow: root cargo ## run the lab tests that .ci/run leaves out, all seeds of the simulator, a short storm, and the fuzzers (root)
	@scripts/deps.sh $(SLOW_PACKAGES)
	@$(TEST) lab_slow search storm fuzz

test-changed: root cargo ## run the slow lab tests that your changes touch; SINCE=... is the commit before them (root)
	@scripts/deps.sh $(SLOW_PACKAGES)
	@SINCE="$(SINCE)" $(TEST) lab_changed

test-all: root cargo ## run all tests but those of bench-limits, which takes hours; continues an interrupted run on the same commit (root)
	@scripts/deps.sh $(SLOW_PACKAGES)
	@CARGO="$(CARGO)" exec scripts/test-all.sh

sim: cargo ## run the simulator with many more seeds than `make test-search` does
	@VIPD_SEEDS=5000 $(CARGO) test --locked --profile search --package vipd-sim --test sim

sim-serving: cargo ## search MINUTES=20 for unserved clients and false alerts; SEED=... is the first story
	@SIM_MINUTES=$(MINUTES) SIM_FIRST=$(SEED) $(CARGO) test --locked --workspace --test alloc --test sim -- \
	    --nocapture a_working_host_serves every_alert_is_true

model: cargo ## search the model of the lease further than `make test-search` does, and print a table
	@VIPD_MODEL=long $(CARGO) test --locked --profile search --package vipd-sim --test model -- \
	    --nocapture --test-threads=1

storm: cargo ## simulate STORM=1000000 random schedules of groups with a lease
	@VIPD_STORM=$(STORM) $(CARGO) test --locked --profile search --package vipd-sim --test sim -- \
	    --ignored --exact --nocapture lease::storm::storm

pictures: root cargo deps ## make the pictures of the documents again, with a browser (root)
	@VIPD_PICTURES=$(CURDIR)/docs/pictures CARGO="$(CARGO)" scripts/netns.sh usual status_page::

acceptance: root cargo ## measure what clients of PostgreSQL notice, also with keepalived (root)
	@scripts/deps.sh $(STACK_PACKAGES)
	@$(CARGO) build --locked --release --workspace --bin vipd --bin vipctl --bin acceptance
	@target/release/acceptance $(ACCEPTANCE)

CHECKS_EVERYTHING = $(if $(filter --only% --busy%,$(BENCH)),,$(filter --check,$(BENCH)))

bench: root cargo ## compare outages, connections cut, CPU and memory of vipd and keepalived (root)
	@scripts/deps.sh $(TEST_PACKAGES)
	@$(CARGO) build --locked --release --workspace --bin vipd --bin vipctl --bin bench
	@status=0; target/release/bench $(BENCH) || status=1; \
	    $(if $(CHECKS_EVERYTHING),$(MAKE) --no-print-directory bench-limits >&2 || status=1;) exit $$status

bench-limits: root deps release ## enforce the tests' limits on speed; needs an idle machine (root)
	@VIPD_BIN=$(CURDIR)/target/release $(TEST) timed lab_timed

bench-bgp: root cargo ## compare outages behind a router with vipd's BGP and with FRR on the hosts (root)
	@scripts/deps.sh $(DEMO_PACKAGES) frr bird2
	@$(CARGO) build --locked --release --workspace --bin vipd --bin vipctl --bin bench_bgp
	@target/release/bench_bgp

stories: root cargo deps ## compare imported files with keepalived in random stories, for MINUTES=20 (root)
	@VIPD_STORY_MINUTES=$(MINUTES) VIPD_FIRST_STORY=$(or $(SEED),0) \
	    $(CARGO) test --locked --workspace --test parts --test netns stories:: -- --nocapture

trial: root cargo deps ## let the clients of real proxies judge random stories, for MINUTES=20 (root)
	@VIPD_TRIAL_MINUTES=$(MINUTES) VIPD_TRIAL_SEEDS="$(SEED)" \
	    $(CARGO) test --locked --workspace --test parts --test netns trial::drawn -- --nocapture

storm-lab: root cargo deps ## random faults for real daemons, for SECONDS=600; SEED=... repeats them (root)
	@VIPD_TIMED=1 VIPD_STORM_SECONDS=$(SECONDS) VIPD_STORM_SEED=$(SEED) VIPD_STORM_HOSTS=$(HOSTS) VIPD_STORM_SHORT=$(SHORT) \
	    $(CARGO) test --locked --workspace --test parts --test netns storm::random_faults -- --nocapture

fuzz: cargo ## fuzz every parser for FUZZ_TIME=60 seconds
	@fuzz/run.sh $(FUZZ_TIME)

rustdoc: cargo
	@RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps --document-private-items

doc: rustdoc ## document the code, and open the guide to the core
	@echo "The guide begins at file://$(guide)"
	@xdg-open "$(guide)" 2>/dev/null || true

lint: cargo ## check formatting, clippy, rustdoc and shellcheck; warnings are errors
	@command -v shellcheck >/dev/null || scripts/deps.sh shellcheck
	@shellcheck scripts/*.sh .ci/run fuzz/run.sh tests/stored/record.sh tests/import/pacemaker/make.sh packaging/attach/* netns-tests/src/hosts/engines/root.sh packaging/health packaging/mail packaging/fifo packaging/shutdown-delay packaging/move-members packaging/post* packaging/prerm
	@$(CARGO) fmt --all --check
	@$(CARGO) fmt --manifest-path fuzz/Cargo.toml --check
	@$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	@$(CARGO) clippy --locked --workspace --test system --test model -- -D warnings
	@$(CARGO) clippy --locked --manifest-path fuzz/Cargo.toml --target-dir "$${CARGO_TARGET_DIR:-target}" \
	    --no-default-features -- -D warnings
	@$(MAKE) --no-print-directory rustdoc

deny: cargo ## check the licences and sources of all dependencies
	@CARGO="$(CARGO)" scripts/deny.sh

notices: cargo ## collect the licences of the libraries again, after a change of Cargo.lock
	@command -v jq >/dev/null || scripts/deps.sh jq
	@mkdir -p target
	@CARGO="$(CARGO)" scripts/notices.sh >target/THIRD-PARTY-NOTICES
	@mv target/THIRD-PARTY-NOTICES packaging

install: ## install everything below DESTDIR and PREFIX; run `make release` first
	install -Dm755 $(BUILD)/vipd $(bindir)/vipd
	install -Dm755 $(BUILD)/vipctl $(bindir)/vipctl
	install -Dm644 systemd/vipd.service $(unitdir)/vipd.service
	install -Dm644 systemd/vipd-gate.service $(unitdir)/vipd-gate.service
	install -Dm644 systemd/vipd-cleanup.service $(unitdir)/vipd-cleanup.service
	install -Dm644 systemd/vipd-shutdown.service $(unitdir)/vipd-shutdown.service
	install -Dm644 systemd/vipd-witness.service $(unitdir)/vipd-witness.service
	install -Dm644 systemd/vipd-retry@.timer $(unitdir)/vipd-retry@.timer
	install -Dm644 systemd/vipd-remount@.path $(unitdir)/vipd-remount@.path
	install -Dm644 systemd/vipd-remount.service $(unitdir)/vipd-remount.service
	install -Dm644 systemd/vipd-witness-remount.service $(unitdir)/vipd-witness-remount.service
	install -Dm644 systemd/vipd-commands.socket $(unitdir)/vipd-commands.socket
	install -Dm644 systemd/vipd-commands.service $(unitdir)/vipd-commands.service
	install -Dm644 systemd/vipd-scripts.socket $(unitdir)/vipd-scripts.socket
	install -Dm644 systemd/vipd-scripts.service $(unitdir)/vipd-scripts.service
	install -Dm644 systemd/vipd-store.socket $(unitdir)/vipd-store.socket
	install -Dm644 systemd/vipd-store@.service $(unitdir)/vipd-store@.service
	install -Dm644 systemd/vipd-root.socket $(unitdir)/vipd-root.socket
	install -Dm644 systemd/vipd-root@.service $(unitdir)/vipd-root@.service
	sed -i -e 's|=/usr/bin/|=$(PREFIX)/bin/|' -e 's|+/usr/bin/vipd|+$(PREFIX)/bin/vipd|' $(unitdir)/vipd.service \
	    $(unitdir)/vipd-cleanup.service $(unitdir)/vipd-witness.service $(unitdir)/vipd-commands.service \
	    $(unitdir)/vipd-store@.service $(unitdir)/vipd-root@.service $(unitdir)/vipd-scripts.service \
	    $(unitdir)/vipd-shutdown.service
	install -Dm644 systemd/vipd-logind.conf $(unitdir)/systemd-logind.service.d/vipd.conf
	install -Dm644 systemd/vipd.allowed $(DESTDIR)/usr/lib/vipd/allowed
	install -Dm755 -t $(DESTDIR)/usr/lib/vipd packaging/mail packaging/fifo packaging/shutdown-delay
	install -Dm755 -t $(DESTDIR)/usr/lib/vipd/attach packaging/attach/aws packaging/attach/hetzner
	install -Dm644 -t $(DESTDIR)/usr/lib/vipd/attach packaging/attach/common
	install -Dm644 systemd/vipd.sysusers $(DESTDIR)/usr/lib/sysusers.d/vipd.conf
	install -Dm644 systemd/50-vipd.rules $(DESTDIR)/usr/share/polkit-1/rules.d/50-vipd.rules
	install -d $(mandir)/man5 $(mandir)/man8 $(bashdir) $(zshdir) $(fishdir)
	$(vipctl) man $(mandir)/man8
	mv $(mandir)/man8/*.5 $(mandir)/man5
	$(vipctl) completions bash >$(bashdir)/vipctl
	$(vipctl) completions bash vipd >$(bashdir)/vipd
	$(vipctl) completions zsh >$(zshdir)/_vipctl
	$(vipctl) completions fish >$(fishdir)/vipctl.fish
	install -Dm644 systemd/vipd-watchdog.conf $(docdir)/examples/vipd-watchdog.conf
	install -Dm644 systemd/vipd-watchdog.rules $(docdir)/examples/vipd-watchdog.rules
	install -Dm644 conf/vipd.toml $(docdir)/examples/vipd.toml
	install -Dm644 conf/minimal.toml $(docdir)/examples/minimal.toml
	install -Dm644 -t $(docdir)/examples/reference conf/reference/*
	install -Dm644 -t $(docdir)/examples/container conf/container/*
	install -Dm644 -t $(docdir)/examples/ansible conf/ansible/*
	install -Dm644 -t $(docdir)/examples/recipes conf/recipes/*
	install -Dm644 conf/aws-policy.json $(docdir)/examples/aws-policy.json
	install -Dm644 conf/active-active.toml $(docdir)/examples/active-active.toml
	install -Dm644 -t $(docdir)/pictures docs/pictures/*
	install -Dm644 -t $(docdir) docs/index.md docs/*/*.md README.md CHANGELOG.md SECURITY.md LICENSE-MIT LICENSE-APACHE
	install -Dm644 -t $(docdir) packaging/THIRD-PARTY-NOTICES
	sed -E -i -f scripts/installed-links.sed $(docdir)/*.md
	sed -E -i 's,\]\(\.\./\.\./docs/[a-z]+/,](../../,g' $(docdir)/examples/reference/README.md
	install -Dm644 conf/vipd.schema.json $(DESTDIR)$(PREFIX)/share/vipd/vipd.schema.json
	$(vipctl) schema output >$(DESTDIR)$(PREFIX)/share/vipd/output.schema.json
	$(vipctl) schema status >$(DESTDIR)$(PREFIX)/share/vipd/status.schema.json
	install -d $(confdir)

deb: portable ## make a Debian package of the release build, in target/
	@scripts/package.sh deb $(BUILD) target

rpm: rpmbuild portable ## make an rpm of the release build, in target/
	@scripts/package.sh rpm $(BUILD) target

rpmbuild:
	@command -v rpmbuild >/dev/null || { command -v apt-get >/dev/null && scripts/deps.sh rpm; } || { \
	    echo "make rpm needs rpmbuild: install the package rpm-build, or rpm on Debian" >&2; exit 1; }

tar: portable ## make an archive of the release build for other distributions, in target/
	@scripts/package.sh tar $(BUILD) target

arm64: cargo venv ## make the Debian package and the archive for arm64 on an x86-64 machine, in target/
	@CARGO="$(CARGO)" scripts/arm64.sh target

image: portable ## make a container image of the release build, as an OCI archive in target/
	@scripts/deps.sh $(IMAGE_PACKAGES)
	@scripts/image.sh $(BUILD) target

clean: ## delete everything that cargo built
	@$(CARGO) clean
