#!/usr/bin/env python3
"""Prepares a release's rustdoc JSON as the baseline for cargo-semver-checks."""

import json
import sys


def restore_private_fields(index: dict[str, dict]) -> None:
    """Adds a private field where rustdoc stripped some: such a struct may gain public fields."""
    key = max(map(int, index))
    for item in list(index.values()):
        kind = item["inner"].get("struct", {}).get("kind")
        plain = kind.get("plain") if isinstance(kind, dict) else None
        if plain and plain["has_stripped_fields"] and plain["fields"]:
            key += 1
            public = index[str(plain["fields"][0])]
            index[str(key)] = public | {"id": key, "name": "_private", "visibility": "crate"}
            plain["fields"].append(key)


def omit_moved_trait(crate: dict) -> None:
    """Omits `chain::StateMachine`, which is now a re-export from another crate.

    cargo-semver-checks cannot follow those. The step `released_api` still checks the path.
    """
    index = crate["index"]
    root = index[str(crate["root"])]
    if root["name"] == "aqueduct_chain":
        items = root["inner"]["module"]["items"]
        items[:] = [it for it in items if index[str(it)]["inner"].get("use", {}).get("name") != "StateMachine"]


def main() -> None:
    crate = json.load(sys.stdin)
    restore_private_fields(crate["index"])
    omit_moved_trait(crate)
    # One write: `json.dump` makes millions, which takes minutes if the output is unbuffered.
    sys.stdout.write(json.dumps(crate))


if __name__ == "__main__":
    main()
