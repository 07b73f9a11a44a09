# `make verify` never writes; `make fix` does.

.PHONY: verify fix reference dist image crates fuzz etcd-checks semver compat

CARGO_TARGET_DIR ?= target

verify:
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	./run-tests --long --locked
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps
	cargo deny check bans licenses sources

fix:
	cargo fmt --all
	cargo clippy --workspace --all-targets --fix --allow-dirty

# Regenerates docs/reference/{cli,config,metrics}.md. --workspace reuses the build of `cargo test --workspace`.
reference:
	UPDATE_REFERENCE=1 cargo test --workspace --test cluster reference::

# Writes a tarball and a .deb to target/dist. BINARY=path packs an existing binary instead of building one.
dist:
ifndef BINARY
	cargo build --locked --profile dist -p server
endif
	deploy/package "$(or $(BINARY),$(CARGO_TARGET_DIR)/dist/godwit)" "$(CARGO_TARGET_DIR)/dist"

# Writes a container image to target/dist. BINARY works as for dist.
image:
ifndef BINARY
	cargo build --locked --profile dist -p server
endif
	deploy/image "$(or $(BINARY),$(CARGO_TARGET_DIR)/dist/godwit)" "$(CARGO_TARGET_DIR)/dist/godwit-image.tar"

# Packs the SDK and its dependencies into target/package, and builds them from there.
crates:
	cargo package --locked -p godwit-tls -p godwit-wire -p godwit-client

# Fuzzes each parser for ten minutes, or those in TARGETS. See jepsen/fuzz/README.md.
fuzz:
	jepsen/fuzz/run $(TARGETS)

# Compares etcd's API with a real etcd, and runs Kubernetes and Patroni on it.
etcd-checks:
	api/etcd/checks/run

# Checks that the SDK's public API has only grown since BASELINE, release 0.6.
BASELINE ?= 58aac556
semver:
	server/tests/compat/semver $(BASELINE)

# Builds BASELINE once, and runs a rolling upgrade and rollback with it, the fixtures and `semver`.
# PREVIOUS_GODWIT=path uses an existing binary instead of building one.
compat:
	server/tests/compat/run $(BASELINE)
