#!/usr/bin/env python3
"""Checks that a program accepts each subcommand, flag and value that its old release accepts.

Usage: flags.py OLD_BINARY NEW_BINARY

The old program's help supplies the list. Each command line ends with `--help`, so the program
parses what comes before it, and does nothing else.
"""

import re
import subprocess
import sys
from collections.abc import Iterator

# Tried for each argument, in addition to the values that its help names.
SAMPLES = """
    0 1 0.5 65535 4294967295 18446744073709551615 1,2 0s 500us 1.5s 86400s 1B 1GiB a a,b 1=a
    127.0.0.1:1 [::1]:1 localhost:1 1=127.0.0.1:1
""".split() + [""]
ARGUMENT = re.compile(r" +(?:(-\w),? ?)?(--[\w-]+)?(?:\.\.\.)? ?([<\[]\S+)?(.*)", re.DOTALL)
NAMED_VALUES = re.compile(r"(?:default:|possible values:|such as) ([^\]\n]+)|- (\S+):")


def run(binary: str, words: list[str]) -> subprocess.CompletedProcess[str]:
    command = [binary, *words, "--help"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def accepts(binary: str, words: list[str]) -> bool:
    return run(binary, words).returncode == 0


def entries(text: str, is_commands: bool) -> Iterator[str]:
    """Yields the help of each subcommand, or of each argument."""
    for title, body in re.findall(r"^(\w[\w ]*):\n((?: .*\n|\n)*)", text, re.MULTILINE):
        # A wrapped line of an example may start with a flag.
        if title != "Examples" and (title == "Commands") == is_commands:
            start = r"^(?=  \w)" if is_commands else r"^(?= {2,6}[-<\[])"
            yield from re.split(start, body, flags=re.MULTILINE)[1:]


def values(description: str) -> list[str]:
    named = " ".join(map("".join, NAMED_VALUES.findall(description)))
    return list(dict.fromkeys([word.strip(",.") for word in named.split()] + SAMPLES))


def command_lines(old: str, path: list[str], known: dict[str, list[str]]) -> Iterator[list[str]]:
    """Yields what `old` accepts. An argument that subcommands share gets all its values once."""
    yield path
    text, positional = run(old, path).stdout, []
    for entry in entries(text, is_commands=False):
        short, long, placeholder, description = ARGUMENT.match(entry).groups()
        aliases = "".join(re.findall(r"\[alias(?:es)?: ([^\]]*)", description)).split(", ")
        flags = [flag for flag in (long, short, *aliases) if flag]
        if path == ["ssh"] and not flags:
            # ssh would get these and the `--help` after them. `.ci/full ssh_table` covers them.
            continue
        if not placeholder:
            yield from ([*path, flag] for flag in flags)
            continue
        if placeholder.startswith("[="):
            joined = (f"{long}={value}" for value in values(description))
            yield from ([*path, it] for it in (long, *joined) if accepts(old, [*path, it]))
            continue
        prefix, key = path + (flags[:1] or positional), " ".join(entry.split())
        if key not in known or not flags:
            # The release may parse `1=HOST:PORT` as an address, but cannot connect to it.
            is_address = placeholder in ("<ADDRESS>", "<ADDRESSES>")
            tried = [value for value in values(description) if not (is_address and "=" in value)]
            known[key] = [value for value in tried if accepts(old, [*prefix, value])]
            yield from ([*prefix, value] for value in known[key])
        if not known[key]:
            sys.exit(f"no sample is a valid {placeholder} after {prefix}")
        yield from ([*path, flag, known[key][0]] for flag in flags)
        positional += [] if flags else known[key][:1]
    for entry in entries(text, is_commands=True):
        if (name := entry.split()[0]) != "help":
            yield from command_lines(old, [*path, name], known)


def main() -> None:
    old, new = sys.argv[1:]
    lines = list(dict.fromkeys(map(tuple, command_lines(old, [], {}))))
    if len(lines) < len(SAMPLES) or accepts(new, ["--no-such-flag"]):
        sys.exit("the help could not be parsed, or `--help` hides errors")
    refused = [line for line in lines if not accepts(new, [*line])]
    for line in refused:
        print(*line, "=>", run(new, [*line]).stderr.partition("\n")[0], file=sys.stderr)
    if refused:
        sys.exit(f"{len(refused)} of {len(lines)} command lines are no longer accepted")
    print(f"{len(lines)} command lines are still accepted")


if __name__ == "__main__":
    main()
