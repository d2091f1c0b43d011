#!/usr/bin/env bash
# Runs the API suites in a copy of the tree in which every socket uses secure mode.
set -euo pipefail
cd "$(dirname "$0")/../.."
export CARGO_TARGET_DIR=$PWD/target/secure_suites
copy=$CARGO_TARGET_DIR/tree
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z | tar -c --null -T - | tar -x -C "$copy"
cd "$copy"

# edit FILE SED_SCRIPT
edit() {
    sed -i.original -E "$2" "src/net/$1"
    ! cmp -s "src/net/$1"{,.original} || { echo "error: '$2' no longer matches $1" && exit 1; }
}

edit Cargo.toml 's/^\[dependencies\]$/&\naqueduct-secure.workspace = true/'
edit endpoint.rs '/endpoint\.connect/s/self\.config\.clone\(\)/crate::secured(\&self.config)/'
edit stream.rs '/endpoint\.connect/s/config\.clone\(\)/crate::secured(\&config)/'
edit tokio/socket.rs '/endpoint\.connect/s/peer, config/peer, crate::secured(\&config)/'
edit runtime/accept_queue.rs 's/fn new\(limit.*\{$/& let config = crate::secured(\&config);/'
cat >>src/net/lib.rs <<'END'
fn secured(config: &aqueduct_proto::Config) -> std::sync::Arc<aqueduct_proto::Config> {
    use aqueduct_secure::{PrivateKey, Security};
    static SECURITY: std::sync::LazyLock<Security> = std::sync::LazyLock::new(|| {
        // A test's child process must have the same key.
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/tests/fixtures/929e5b1c/test.key");
        let key = PrivateKey::load(path).unwrap();
        Security::new(&key, [key.public_key()])
    });
    if config.is_secure() {
        return config.clone().into();
    }
    config.clone().with_security(SECURITY.clone()).into()
}
END

# Each line of the list is a test that depends on plaintext mode, and the reason.
mapfile -t skips < <(sed -n 's/^\([a-z][a-z0-9_:]*\) .*/--skip=\1/p' tests/secure/plaintext_only.txt)
timeout 1500 cargo test --test api -- --skip=differential:: "${skips[@]}"
