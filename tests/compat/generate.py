#!/usr/bin/env python3
"""Prints Rust code that uses every public item of a release, given its crates' rustdoc JSON.

The code names each path, field and variant, calls each function with its declared signature and
requires each trait implementation. `.ci/full released_api` compiles it.
"""

import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]
# A crate's name, and the ID of an item in that crate's JSON.
Key = tuple[str, int]

# Unstable traits, which stable Rust cannot name.
UNSTABLE = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# Public modules of other crates. rustdoc reports an item's defining module, which may be private.
FOREIGN_MODULES = """
    axum::extract::connect_info axum::serve hyper_util::client::legacy::connect hyper_util::rt
    mio::event openraft::error openraft::network openraft::raft openraft::storage rustls::crypto
    serde::de std::os::fd std::sync::mpsc tokio::io tokio::sync::watch tokio::sync::mpsc tokio::task
    tokio::net tokio::time tonic::transport::server
""".split()
CRATES = {
    "core": "std",
    "alloc": "std",
    "serde_core": "serde",
    "rustls_pki_types": "rustls::pki_types",
}


def tagged(value: Json) -> tuple[str, Any]:
    return next(iter(value.items()))


def commas(parts: Iterable[str]) -> str:
    return ", ".join(parts)


def angled(parts: list[str]) -> str:
    return f"<{commas(parts)}>" if parts else ""


class Api:
    """The public items of `aqueduct`. A bare ID refers to the crate that `current` names."""

    def __init__(self, crates: list[Json]) -> None:
        self.crates = {crate["index"][str(crate["root"])]["name"]: crate for crate in crates}
        self.definitions = {
            (entry["kind"], *entry["path"]): (name, int(key))
            for name, crate in self.crates.items()
            for key, entry in crate["paths"].items()
            if entry["crate_id"] == 0
        }
        self.current = "aqueduct"
        self.exports = sorted(self.walk((self.current, self.crate["root"]), "aqueduct"))
        self.names = {key: path for path, key in reversed(self.exports)}
        self.self_type = "Self"

    @property
    def crate(self) -> Json:
        return self.crates[self.current]

    def item(self, key: int) -> Json:
        return self.crate["index"][str(key)]

    def enter(self, key: Key) -> Json:
        """Makes the item's crate current, and returns its definition. A third party's has none."""
        self.current = key[0]
        return self.crate["index"].get(str(key[1]), {"inner": {"foreign": None}})["inner"]

    def public(self, keys: list[int | None]) -> list[Json]:
        """Leaves out hidden items, which the crates share only with each other."""
        items = [self.item(key) for key in keys if key is not None]
        hidden = {"other": "#[doc(hidden)]"}
        return [item for item in items if hidden not in item["attrs"]]

    def resolve(self, key: int) -> Key:
        """Follows an ID to the crate that defines the item."""
        entry = self.crate["paths"].get(str(key))
        if entry and entry["crate_id"] != 0 and entry["path"][0] in self.crates:
            return self.definitions[entry["kind"], *entry["path"]]
        return self.current, key

    def walk(self, key: Key, prefix: str) -> Iterator[tuple[str, Key]]:
        module = self.enter(key).get("module", {"items": []})
        exports = [item["inner"].get("use", item) for item in self.public(module["items"])]
        for name, target in [(export["name"], self.resolve(export["id"])) for export in exports]:
            yield f"{prefix}::{name}", target
            yield from self.walk(target, f"{prefix}::{name}")

    def name(self, key: int) -> str:
        if self.resolve(key) in self.names:
            return self.names[self.resolve(key)]
        crate, *modules, name = self.crate["paths"][str(key)]["path"]
        if crate == "aqueduct_proto":
            # A public item has a type from a hidden module.
            return f"aqueduct::{modules[0]}::{name}"
        crate = CRATES.get(crate, crate)
        defined = "::".join([crate, *modules, ""])
        if defined.startswith("tokio::net::tcp::split"):
            # Unlike the streams, their halves are not in `tokio::net`.
            return f"tokio::net::tcp::{name}"
        default = f"std::{modules[0]}" if crate == "std" else crate
        module = next((m for m in FOREIGN_MODULES if defined.startswith(m + "::")), default)
        return f"{module}::{name}"

    def path(self, path: Json) -> str:
        name = self.name(path["id"])
        if not path["args"]:
            return name
        kind, args = tagged(path["args"])
        if kind == "parenthesized":
            return f"{name}({commas(map(self.type, args['inputs']))}){self.output(args)}"
        bindings = [
            f"{c['name']} = {self.type(c['binding']['equality'])}" for c in args["constraints"]
        ]
        return name + angled([*map(self.type, args["args"]), *bindings])

    def output(self, signature: Json) -> str:
        return f" -> {self.type(signature['output'])}" if signature["output"] else ""

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(self.type(bound) for bound in bounds if "use" not in bound)

    def type(self, node: Json) -> str:
        kind, inner = tagged(node)
        match kind:
            case "generic" | "primitive" | "lifetime" | "outlives":
                return {"Self": self.self_type, "never": "_"}.get(inner, inner)
            case "type":
                return self.type(inner)
            case "resolved_path":
                return self.path(inner)
            case "trait_bound":
                return "?" * (inner["modifier"] == "maybe") + self.path(inner["trait"])
            case "tuple":
                return f"({commas(map(self.type, inner))})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "impl_trait":
                return f"(impl {self.bounds(inner)})"
            case "dyn_trait":
                return f"(dyn {' + '.join(self.path(t['trait']) for t in inner['traits'])})"
            case "function_pointer":
                inputs = commas(self.type(t) for _, t in inner["sig"]["inputs"])
                return f"fn({inputs}){self.output(inner['sig'])}"
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}"
        raise ValueError(f"unsupported type: {node}")

    def generics(self, *scopes: Json) -> tuple[list[str], list[str]]:
        """Returns the parameter names, lifetimes first, and the `where` clauses."""
        names, clauses = [], []
        for scope in scopes:
            for param in scope["params"]:
                inner = tagged(param["kind"])[1]
                if not inner.get("is_synthetic"):
                    names.append(param["name"])
                    if inner.get("bounds"):
                        clauses.append(f"{param['name']}: {self.bounds(inner['bounds'])}")
            for predicate in scope["where_predicates"]:
                bound = predicate["bound_predicate"]
                clauses.append(f"{self.type(bound['type'])}: {self.bounds(bound['bounds'])}")
        return sorted(names, key=lambda name: name[0] != "'"), clauses

    def check(self, scopes: list[Json], inputs: str, body: str, qualifier: str = "") -> str:
        names, clauses = self.generics(*scopes)
        where = f" where {commas(clauses)}" if clauses else ""
        return f"const _: () = {{ {qualifier}fn f{angled(names)}({inputs}){where} {{ {body} }} }};"

    def call(self, path: str, function: Json, scopes: list[Json]) -> str:
        signature, is_async = function["sig"], function["header"]["is_async"]
        inputs = {f"a{n}": self.type(t) for n, (_, t) in enumerate(signature["inputs"])}
        types = [name for name in self.generics(function["generics"])[0] if name[0] != "'"]
        output = self.type(signature["output"] or {"tuple": []})
        call = f"{path}{'::' * bool(types)}{angled(types)}({commas(inputs)}){'.await' * is_async}"
        return self.check(
            [*scopes, function["generics"]],
            commas(f"{name}: {kind}" for name, kind in inputs.items()),
            f"let _: {'_' if 'impl ' in output else output} = {call};",
            "async " * is_async,
        )

    def members(self, keys: list[int], scopes: list[Json]) -> Iterator[str]:
        for member in self.public(keys):
            kind, inner = tagged(member["inner"])
            path = f"<{self.self_type}>::{member['name']}"
            if kind == "function":
                yield self.call(path, inner, scopes)
            elif kind == "assoc_const":
                yield self.check(scopes, "", f"let _: {self.type(inner['type'])} = {path};")

    def fields(self, path: str, shape: Json | str, scope: Json) -> str:
        keys = [] if isinstance(shape, str) else tagged(shape)[1]
        keys = keys["fields"] if isinstance(keys, dict) else keys
        fields = self.public(keys)
        pattern = "".join(f"{f['name']}: f{n}, " for n, f in enumerate(fields))
        types = (self.type(f["inner"]["struct_field"]) for f in fields)
        body = "".join(f"let _: &{kind} = f{n}; " for n, kind in enumerate(types))
        body = f"if let {path} {{ {pattern}.. }} = x {{ {body}}}"
        return self.check([scope], f"x: &{self.self_type}", body)

    def implementations(self, definition: Json) -> Iterator[str]:
        traits: dict[tuple[str, str], list[str]] = {}
        for item in self.public(definition["impls"]):
            block = item["inner"]["impl"]
            if block["blanket_impl"] or block["is_negative"]:
                continue
            self.self_type = self.type(block["for"])
            if not block["trait"]:
                yield from self.members(block["items"], [block["generics"]])
            elif block["trait"]["path"] not in UNSTABLE:
                scopes = [block["generics"]]
                if block["is_synthetic"]:
                    scopes.append({**definition["generics"], "params": []})
                    scopes[0] = {**scopes[0], "params": definition["generics"]["params"]}
                group = traits.setdefault((self.self_type, json.dumps(scopes)), [])
                group.append(self.path(block["trait"]).replace("'_", "'static"))
        for (self.self_type, encoded), bounds in traits.items():
            names, clauses = self.generics(*json.loads(encoded))
            where = f" where {commas(clauses)}" if clauses else ""
            head = f"Has{angled(names)}"
            yield (
                f"const _: () = {{ trait {head}: Sized + {' + '.join(sorted(bounds))}{where} {{}} "
                f"impl{angled(names)} {head} for {self.self_type}{where} {{}} }};"
            )

    def uses(self, key: Key, path: str) -> Iterator[str]:
        kind, inner = tagged(self.enter(key))
        if kind == "function":
            yield self.call(path, inner, [])
        elif kind == "constant":
            yield f"const _: {self.type(inner['type'])} = {path};"
        elif kind == "trait":
            self.self_type = "This"
            bound = {"generic": path + angled(self.generics(inner["generics"])[0])}
            this = {"name": "This", "kind": {"type": {"bounds": [bound]}}}
            scope = {"params": [this], "where_predicates": []}
            yield from self.members(inner["items"], [inner["generics"], scope])
        elif kind in ("struct", "enum"):
            scope = inner["generics"]
            self.self_type = path + angled(self.generics(scope)[0])
            if kind == "struct":
                yield self.fields(path, inner["kind"], scope)
            for variant in self.public(inner.get("variants", [])):
                shape = variant["inner"]["variant"]["kind"]
                yield self.fields(f"{path}::{variant['name']}", shape, scope)
            yield from self.implementations(inner)


def main() -> None:
    api = Api([json.loads(Path(file).read_bytes()) for file in sys.argv[1:]])
    if not api.exports:
        sys.exit("the release has no public items")
    for path, key in api.exports:
        print(f"const _: () = {{ use {path}; }};")
        if api.names[key] == path:
            for line in api.uses(key, path):
                print(line)


if __name__ == "__main__":
    main()
