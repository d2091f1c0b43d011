#!/usr/bin/env python3
"""Prepares a release's rustdoc JSON as the baseline for one of today's crates."""

import json
import sys


def owner(name: str, source: str) -> str:
    """Returns the crate that holds a top-level item, given the path it was exported from."""
    if name in ("sim", "raft", "kv"):
        return name
    return {"net": "net", "layers": "rpc"}.get(source.split("::")[0], "proto")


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


def cut(index: dict[str, dict], root: dict, wanted: str) -> None:
    """Cuts the single-crate release down to what the crate `wanted` now holds."""
    kept = []
    for key in root["inner"]["module"]["items"]:
        export = index[str(key)]["inner"].get("use", index[str(key)])
        if export["name"] == wanted:
            kept += index[str(export["id"])]["inner"]["module"]["items"]
        elif owner(export["name"], export.get("source", "")) == wanted:
            kept.append(key)
    if not kept:
        sys.exit(f"the release has no items for {wanted}")
    root["name"], root["inner"]["module"]["items"] = f"aqueduct_{wanted}", kept


def main() -> None:
    wanted, crate = sys.argv[1], json.load(sys.stdin)
    index = crate["index"]
    restore_private_fields(index)
    root = index[str(crate["root"])]
    if root["name"] == "aqueduct":
        cut(index, root, wanted)
    # One write: `json.dump` makes millions, which takes minutes if the output is unbuffered.
    sys.stdout.write(json.dumps(crate))


if __name__ == "__main__":
    main()
