# Runs the tests on other platforms. A test is left out only with its reason.

# cross TARGET [C_COMPILER [RUNNER]]: makes cargo build and run for a target. If rustup does not have
# its standard library, cargo builds that from source.
cross() {
    local name=${1//-/_}
    unset RUSTC_BOOTSTRAP CARGO_UNSTABLE_BUILD_STD
    if ! rustup target add "$1"; then
        rustup component add rust-src
        export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std,panic_unwind
    fi
    export CARGO_BUILD_TARGET=$1 CARGO_INCREMENTAL=0
    [ -z "${2-}" ] || export "CC_$name=$2" "CARGO_TARGET_${name^^}_LINKER=$2"
    [ -z "${3-}" ] || export "CARGO_TARGET_${name^^}_RUNNER=$3"
}

# with_native COMMAND...: runs the command of another platform against that of this one.
with_native() {
    need_apt ip iproute2
    need_apt nft nftables
    need_apt socat socat
    env -u CARGO_BUILD_TARGET -u RUSTC_BOOTSTRAP -u CARGO_UNSTABLE_BUILD_STD \
        cargo build --workspace --bin aqueduct --examples
    timeout -k 5 600 tests/shell/cli_platform.sh target/debug/aqueduct "$@" | sed 's/^/= /'
}

portable_modules=({files,logs,metrics,mismatch,platforms,trees,tunnel}::)

# platform_tests [ARGUMENT...]: the blocking and tokio streams, the tunnel and file transfers.
platform_tests() {
    local test=(cargo test -p aqueduct-tests -p aqueduct-cli)
    "${test[@]}" --no-run --test={api,cli}
    timeout 600 "${test[@]}" --test api -- conformance:: "$@"
    timeout 900 "${test[@]}" --test cli -- "${portable_modules[@]}" "$@"
}

# Debian's Wine has no preloader. A randomized heap sometimes covers an address that Windows fixes,
# and the process then fails to start.
wine='setarch --addr-no-randomize wine'

need_wine() {
    local library
    need_apt x86_64-w64-mingw32-gcc gcc-mingw-w64-x86-64-win32
    need_apt wine wine
    export WINEPREFIX=$tools/wine WINEDEBUG=-all WINEDLLOVERRIDES=mscoree,mshtml= LC_ALL=C.UTF-8
    mkdir -p "$WINEPREFIX"
    wineserver -p60 || true # It may be running already.
    timeout 300 $wine wineboot
    # Rust takes random numbers from a library that Wine 8 lacks.
    library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    [ -e "$library" ] || x86_64-w64-mingw32-gcc -shared -o "$library" -xc - -lbcrypt <<'END'
#include <windows.h>
#include <bcrypt.h>
__declspec(dllexport) BOOL ProcessPrng(PBYTE data, SIZE_T len) {
    return BCryptGenRandom(NULL, data, len, BCRYPT_USE_SYSTEM_PREFERRED_RNG) == 0;
}
END
}

step_windows() {
    need_wine
    cross x86_64-pc-windows-gnu x86_64-w64-mingw32-gcc "$wine"
    cargo check --workspace --tests --examples
    # Wine reports some TCP resets as a clean end. The two controls show that with plain sockets.
    { timeout 900 cargo test -p aqueduct-tests -p aqueduct-cli --test cli control_tcp || true; } |
        grep -o '0 passed; 2 failed'
    # Wine may keep the TCP connections of a killed process open. The exchange kills a native server.
    platform_tests --skip={control_tcp,blocked_stderr_stalls,stalled_connection_blocks,a_killed_server}
    # Without cargo, the linker would not find the import libraries that winapi bundles.
    WINAPI_NO_BUNDLED_LIBRARIES=1 cargo build -p aqueduct
    tests/shell/windows_exit.sh "target/$CARGO_BUILD_TARGET/debug" $wine
    # Its server opens the sockets, so it must start again in the namespace of the test.
    wineserver -k && wineserver -w
    with_native $wine "$root/target/$CARGO_BUILD_TARGET/debug/aqueduct.exe"
}

# cross_without_sdk TARGET: lets cargo compile for a target, but not link. ring's C code gets clang's
# own headers, and an empty one in place of Apple's.
cross_without_sdk() {
    need_apt clang clang
    cross "$1" clang
    mkdir -p "$tools/no-sdk"
    [ -e "$tools/no-sdk/TargetConditionals.h" ] || touch "$tools/no-sdk/TargetConditionals.h"
    export "CFLAGS_${1//-/_}=--target=$1 -nostdlibinc -DRING_CORE_NOSTDLIBINC -I$tools/no-sdk"
    export SDKROOT=$tools/no-sdk
}

step_macos() {
    cross_without_sdk aarch64-apple-darwin
    cargo check --workspace --tests --examples
}

step_phones() {
    local target
    path_consumer
    for target in aarch64-linux-android armv7-linux-androideabi aarch64-apple-ios; do
        cross_without_sdk $target
        check_features secure trace rpc futures mio sim
        echo "= $target"
    done
}

cross_musl() {
    cross i686-unknown-linux-musl gcc
    export CFLAGS_i686_unknown_linux_musl='-ffreestanding -fno-stack-protector -DRING_CORE_NOSTDLIBINC'
    if [ -v CARGO_UNSTABLE_BUILD_STD ]; then
        need_musl_libraries
        export CARGO_TARGET_I686_UNKNOWN_LINUX_MUSL_RUSTFLAGS="-L$tools/musl/lib -Clink-self-contained=yes"
    fi
}

# Takes the C libraries that rustup would supply from Debian's packages for i386.
need_musl_libraries() (
    local apt=(apt-get -o APT::Architecture=i386 -o APT::Architectures=i386 -o Dir::Cache="$tools/musl"
        -o Dir::State::Lists="$tools/musl/lists" -o Dir::State::Status=/dev/null) package
    [ ! -e "$tools/musl/installed" ] || return 0
    mkdir -p "$tools"/musl/{lib,lists/partial}
    cd "$tools/musl"
    "${apt[@]}" update
    "${apt[@]}" download musl-dev libgcc-12-dev libunwind-14-dev
    for package in *.deb; do dpkg-deb --extract "$package" root; done
    find root -type f \( -name '*crt*.o' -o -name libc.a -o -name libunwind.a \) -exec cp {} lib \;
    # Debian builds libunwind for glibc, and it calls this only to log.
    gcc -m32 -c -o stub.o -xc - <<<'int __fprintf_chk(void *file, int flag, const char *format, ...) { return 0; }'
    ar r lib/libunwind.a stub.o
    touch installed
)

step_musl() {
    cross_musl
    platform_tests
    with_native "$root/target/$CARGO_BUILD_TARGET/debug/aqueduct"
}

# s390x is big-endian.
step_qemu() {
    local machine qemu offload
    need_apt qemu-s390x qemu-user
    for machine in aarch64 s390x; do
        need_apt "$machine-linux-gnu-gcc" "crossbuild-essential-${machine/aarch64/arm64}"
        qemu="qemu-$machine -L /usr/$machine-linux-gnu"
        cross "$machine-unknown-linux-gnu" "$machine-linux-gnu-gcc" "$qemu"
        timeout 1200 cargo test "${unoptimized[@]}" -p aqueduct-core-tests -- --include-ignored wire:: fec::
        cargo build "${unoptimized[@]}" -p aqueduct-cli --no-default-features
        offload=$(offload_under "$machine" $qemu)
        echo "= $machine: offload is $offload"
        with_native env "AQUEDUCT_OFFLOAD=$offload" $qemu "$root/target/$CARGO_BUILD_TARGET/debug/aqueduct"
    done
}

# offload_under MACHINE EMULATOR...: prints whether a plain socket's GSO batch arrives as datagrams.
# qemu-user does not swap the bytes of the segment size for a big-endian program.
offload_under() {
    "$1-linux-gnu-gcc" -o target/ci/offload -xc - <<'END'
#include <netinet/in.h>
#include <netinet/udp.h>
#include <stdio.h>
int main(void) {
    struct sockaddr_in at = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    socklen_t len = sizeof at;
    struct { struct cmsghdr head; uint16_t size; } gso = {{CMSG_LEN(2), SOL_UDP, UDP_SEGMENT}, 548};
    char data[2 * 548] = {0};
    struct iovec slice = {data, sizeof data};
    struct msghdr batch = {&at, len, &slice, 1, &gso, sizeof gso};
    int fd = socket(AF_INET, SOCK_DGRAM, 0);
    if (bind(fd, (void *)&at, len) || getsockname(fd, (void *)&at, &len)) return 1;
    puts(sendmsg(fd, &batch, 0) > 0 && recv(fd, data, sizeof data, 0) == 548 ? "on" : "off");
}
END
    timeout 20 "${@:2}" target/ci/offload
}

# These tests are short, so optimizing the core would take longer than it saves.
unoptimized=(--config profile.dev.package.aqueduct-proto.opt-level=0)

step_gvisor() {
    local tests
    need_apt runsc runsc
    need_apt jq jq
    use_scratch
    tests=$(cargo test --workspace --no-run --test cli --message-format json |
        jq -r 'select(.profile.test).executable')
    timeout 300 unshare -nm runsc --root "$scratch" --network=none --ignore-cgroups \
        do "$tests" platforms:: | cat
}

# Unpacks Debian 12's kernel and BusyBox into the directory $guest.
need_linux_6_1() {
    local kernel package
    guest=$tools/linux-6.1
    need_apt modprobe kmod
    command -v qemu-system-x86_64 ||
        { apt-get update && apt-get install -y --no-install-recommends qemu-system-x86; }
    [ ! -e "$guest/installed" ] || return 0
    apt-get update
    kernel=$(apt-cache depends linux-image-amd64 | grep -o 'linux-image-6\.1\..*') ||
        fail "this system's packages have no Linux 6.1"
    rm -rf "$guest" && mkdir -p "$guest"
    (cd "$guest" && apt-get download "$kernel" busybox-static)
    for package in "$guest"/*.deb; do dpkg-deb --extract "$package" "$guest" && rm "$package"; done
    depmod --basedir "$guest" "${kernel#linux-image-}"
    touch "$guest/installed"
}

# The tests that depend on the kernel. User-mode Linux would be faster, but Debian builds it without
# the nftables families that the tests with a firewall need.
step_linux_6_1() {
    local programs
    need_apt ip iproute2
    need_apt nft nftables
    need_apt jq jq
    need_linux_6_1
    use_scratch
    # This selection shares the build of .ci/run.
    programs=$(cargo test --workspace --no-run --message-format json)
    on_linux_6_1 aqueduct_net
    on_linux_6_1 sockets
    # The rest of `api` runs in the simulator, or makes the same system calls as these.
    on_linux_6_1 api conformance:: differential:: loopback:: mio_api:: tokio_api::{socket,udp}:: --skip simulated::
}

# on_linux_6_1 TARGET [ARGUMENT...]: runs one of the $programs, on the guest's only CPU.
on_linux_6_1() {
    local program
    program=$(jq -r --arg name "$1" 'select(.profile.test and .target.name == $name).executable' <<<"$programs")
    [ -x "$program" ] || fail "cargo built no tests named $1"
    PROPTEST_RNG_SEED=1 tests/shell/in_guest.sh "$guest" 6.1 "$program" --test-threads 2 "${@:2}" | tee "$scratch/$1"
    grep -q '^test result: ok. [1-9]' "$scratch/$1" || fail "no test of $1 ran"
    echo "= $1 on $(head -n 1 "$scratch/$1")"
}

# The command without the stores: compiled for MIPS, which has no 64-bit atomics, and built as a
# small static program.
step_routers() {
    local start program=$root/target/i686-unknown-linux-musl/small/aqueduct
    cross_without_sdk mipsel-unknown-linux-musl
    cargo check -p aqueduct-cli --no-default-features --features aqueduct/rpc,aqueduct/mio
    cross_musl
    start=$SECONDS
    cargo build --profile small -p aqueduct-cli --no-default-features
    echo "= $(wc -c <"$program") bytes, built in $((SECONDS - start)) s"
    with_native "$program"
}

step_workflow() {
    need_conda actionlint actionlint
    actionlint .github/workflows/*.yml
    grep -F -- "--test cli -- ${portable_modules[*]}'" .github/workflows/ci.yml ||
        fail "ci.yml and platform_tests select different tests"
}
