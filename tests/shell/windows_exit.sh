#!/bin/bash
# Checks that the exit handler delays no exit in which Windows lets it deliver nothing.
# Usage: windows_exit.sh DIRECTORY_OF_LIBAQUEDUCT WINE...
set -euo pipefail
built=$(realpath "$1") wine=("${@:2}")
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT

cat >"$scratch/writer.rs" <<'END'
use std::io::Write;

/// Leaves more data in a stream than its peer will take.
#[no_mangle]
pub extern "C" fn write_much() {
    let config = aqueduct::Config::new().with_send_buffer(8 << 20).with_receive_window(50_000);
    let listener = aqueduct::Listener::bind_with("127.0.0.1:0", &config).unwrap();
    let mut stream = aqueduct::Stream::connect_with(listener.local_addr().unwrap(), &config).unwrap();
    stream.write_all(&vec![0; 6 << 20]).unwrap();
    std::mem::forget((listener, stream));
    println!("written");
}
END
cat >"$scratch/host.c" <<'END'
#include <stdlib.h>
#include <string.h>
#include <windows.h>
void write_much(void);
int main(int count, char **words) {
#ifdef IN_DLL
    HMODULE library = LoadLibraryA("writer.dll");
    GetProcAddress(library, "write_much")();
#else
    write_much();
#endif
    if (!strcmp(words[1], "ExitProcess")) ExitProcess(0);
    /* A program in another language may do this before it returns. */
    if (!strcmp(words[1], "WSACleanup")) while (!WSACleanup()) {}
    return 0;
}
END
libraries=("$built"/{,../../debug/}build/*/*/out)
rustc --edition 2021 --target x86_64-pc-windows-gnu --crate-type cdylib,staticlib "$scratch/writer.rs" \
    --extern aqueduct="$built/libaqueduct.rlib" "${libraries[@]/#/-Ldependency=}" --out-dir "$scratch"
cd "$scratch"
x86_64-w64-mingw32-gcc -DIN_DLL -o in_dll.exe host.c -lws2_32
x86_64-w64-mingw32-gcc -o in_program.exe host.c libwriter.a -l{ws2_32,ntdll,userenv,bcrypt,dbghelp}

# The output goes to a file, because Wine's services would keep a pipe open. A handler that waits
# takes at least 10 s after the last line.
for run in in_dll.exe:{return,ExitProcess} in_program.exe:{ExitProcess,WSACleanup}; do
    timeout 60 "${wine[@]}" "${run%:*}" "${run#*:}" >output 2>&1 || echo "exit code $?" >>output
    seconds=$(($(date +%s) - $(stat -c %Y output)))
    echo "= $run: $(<output), and ended after $seconds s"
    [[ $(<output) == written && $seconds -lt 8 ]] || exit 1
done
