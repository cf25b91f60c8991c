"""Read rustdoc's JSON, and print its types as Rust source that a user of the crate could write."""

from dataclasses import dataclass, replace
from typing import Any

Json = dict[str, Any]

# Rustdoc names the private module that defines a foreign item. Users name it by these prefixes; the longest match applies.
# Without a match, an item of the standard library is in its top-level module, and any other item is at the root of its crate.
FOREIGN_MODULES = {
    "core::sync::atomic": "std::sync::atomic",
    "std::sync::mpsc": "std::sync::mpsc",
    "http": "tonic::codegen::http",
    "http_body": "tonic::codegen",
    "tower_service": "tonic::codegen",
    "futures_core::stream": "tonic::codegen::tokio_stream",
    "serde_core": "serde",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde::ser",
    "axum::serve": "axum::serve",
    "prost::encoding": "prost::encoding",
    "rand_core": "rand",
    "rustls_pki_types": "rustls::pki_types",
    "toml::ser": "toml::ser",
    "tonic_health::generated": "tonic_health::pb::health_server",
    "tonic_reflection::server": "tonic_reflection::server",
    "clap_builder": "clap",
    "tonic::body": "tonic::body",
    "tonic::client": "tonic::client",
    "tonic::codec": "tonic::codec",
    "tonic::codec::decode": "tonic",
    "tonic::codegen": "tonic::codegen",
    "tonic::server": "tonic::server",
    "tonic::service": "tonic::service",
    "tonic::service::interceptor": "tonic::service::interceptor",
    "tonic::transport": "tonic::transport",
    "tokio::net": "tokio::net",
    "tokio::process": "tokio::process",
    "tokio::runtime": "tokio::runtime",
    "tokio::runtime::task": "tokio::task",
    "tokio::sync": "tokio::sync",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::sync::oneshot": "tokio::sync::oneshot",
    "tokio::sync::watch": "tokio::sync::watch",
    "tokio::time": "tokio::time",
}

# Items that need no path.
PRELUDE = {
    "AsRef", "Box", "Clone", "Copy", "Default", "Eq", "Fn", "FnMut", "FnOnce", "From", "Into", "IntoIterator",
    "Iterator", "Option", "Ord", "PartialEq", "PartialOrd", "Result", "Send", "Sized", "String", "Sync", "Unpin", "Vec",
}  # fmt: skip


class Unnameable(Exception):
    """A type that a user's program cannot spell out."""


def tagged(value: Json) -> tuple[str, Any]:
    """The variant and the content of a serialized enum."""
    return next(iter(value.items()))


class Crate:
    """The items of one crate, and the paths under which it exports them."""

    def __init__(self, document: Json) -> None:
        self.document = document
        root = self.item(document["root"])
        self.name: str = root["name"]
        self.exports: dict[int, list[str]] = {}
        self.foreign_exports: list[str] = []
        self.collect(root, self.name)
        for paths in self.exports.values():
            paths.sort(key=lambda path: (path.count("::"), path))

    def item(self, item_id: int) -> Json:
        found: Json = self.document["index"][str(item_id)]
        return found

    def definition(self, item_id: int) -> str:
        """The path at which an item is defined, which may pass through private modules."""
        entry = self.document["paths"].get(str(item_id))
        if entry is None:
            raise Unnameable("a private item")
        return "::".join(entry["path"])

    def public_paths(self) -> dict[str, str]:
        """The shortest public path of each item, by its definition."""
        known = self.document["paths"]
        return {self.definition(it): paths[0] for it, paths in self.exports.items() if str(it) in known}

    def collect(self, module: Json, prefix: str) -> None:
        for item in map(self.item, module["inner"]["module"]["items"]):
            name, export = item["name"], item["inner"].get("use")
            if export:
                name = export["name"]
                target = self.document["index"].get(str(export["id"]))
                if target is None:
                    if not export["is_glob"]:
                        self.foreign_exports.append(f"{prefix}::{name}")
                    continue
                item = target
                if export["is_glob"]:
                    self.collect(item, prefix)
                    continue
            if name is not None:
                self.exports.setdefault(item["id"], []).append(f"{prefix}::{name}")
                if "module" in item["inner"]:
                    self.collect(item, f"{prefix}::{name}")


def foreign_path(definition: str) -> str:
    parts = definition.split("::")
    for length in range(len(parts) - 1, 0, -1):
        if module := FOREIGN_MODULES.get("::".join(parts[:length])):
            return f"{module}::{parts[-1]}"
    if parts[0] not in ("core", "alloc", "std"):
        return f"{parts[0]}::{parts[-1]}"
    if parts[-1] in PRELUDE and parts[1] not in ("io", "fmt"):
        return parts[-1]
    return f"std::{parts[1]}::{parts[-1]}"


@dataclass(frozen=True)
class Syntax:
    """Prints types, bounds and generic parameters."""

    crate: Crate
    public_paths: dict[str, str]
    self_type: str = "Self"
    elided_lifetime: str | None = None

    def with_self(self, self_type: str) -> "Syntax":
        return replace(self, self_type=self_type)

    def with_elided(self, lifetime: str | None) -> "Syntax":
        return replace(self, elided_lifetime=lifetime)

    def lifetime(self, name: str | None) -> str | None:
        return self.elided_lifetime or name if name in (None, "'_") else name

    def type(self, value: Json) -> str:
        kind, body = tagged(value)
        match kind:
            case "resolved_path":
                return self.path(body)
            case "generic":
                return self.self_type if body == "Self" else str(body)
            case "primitive":
                return "!" if body == "never" else str(body)
            case "tuple":
                return "(" + ", ".join(map(self.type, body)) + ("," if len(body) == 1 else "") + ")"
            case "slice":
                return f"[{self.type(body)}]"
            case "array" if body["len"].isalnum():
                return f"[{self.type(body['type'])}; {body['len']}]"
            case "borrowed_ref":
                lifetime, target = self.lifetime(body["lifetime"]), self.type(body["type"])
                target = f"({target})" if target.startswith(("dyn ", "impl ")) else target
                return f"&{lifetime + ' ' if lifetime else ''}{'mut ' if body['is_mutable'] else ''}{target}"
            case "impl_trait":
                return f"impl {self.bounds(body)}"
            case "dyn_trait":
                traits = [self.binder(it["generic_params"]) + self.path(it["trait"]) for it in body["traits"]]
                return "dyn " + " + ".join([*traits, *filter(None, [self.lifetime(body["lifetime"] or "")])])
            case "function_pointer":
                inputs = [type_ for _, type_ in body["sig"]["inputs"]]
                return self.binder(body["generic_params"]) + "fn" + self.signature(inputs, body["sig"]["output"])
            case "qualified_path":
                owner, trait = self.type(body["self_type"]), body["trait"]
                if trait and trait["path"]:
                    owner = f"<{owner} as {self.path(trait)}>"
                elif trait and self.crate.definition(trait["id"]).endswith("::GrpcService"):
                    # Rustdoc omits the arguments of this trait, and `T::Error` is ambiguous in generated clients.
                    owner = f"<{owner} as tonic::client::GrpcService<tonic::body::Body>>"
                return f"{owner}::{body['name']}"
        raise Unnameable(f"a type of kind {kind}")

    def path(self, value: Json) -> str:
        definition = self.crate.definition(value["id"])
        if definition.startswith("hansa_") and definition not in self.public_paths:
            raise Unnameable(f"{definition} is not exported")
        return (self.public_paths.get(definition) or foreign_path(definition)) + self.arguments(value["args"])

    def signature(self, inputs: list[Json], output: Json | None) -> str:
        inner = self.with_elided(None)
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def arguments(self, value: Json | None) -> str:
        if value is None:
            return ""
        kind, body = tagged(value)
        if kind == "parenthesized":
            return self.signature(body["inputs"], body["output"])
        printed = []
        for kind, argument in map(tagged, body["args"]):
            if kind == "lifetime":
                printed.append(self.lifetime(argument))
            else:
                printed.append(self.type(argument) if kind == "type" else argument["expr"])
        for constraint in body["constraints"]:
            kind, binding = tagged(constraint["binding"])
            rest = f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"
            printed.append(constraint["name"] + rest)
        return f"<{', '.join(map(str, printed))}>" if printed else ""

    def bounds(self, values: list[Json]) -> str:
        printed = []
        for kind, body in map(tagged, values):
            if kind == "trait_bound":
                relaxed = "?" if body["modifier"] == "maybe" else ""
                printed.append(relaxed + self.binder(body["generic_params"]) + self.path(body["trait"]))
            elif kind == "outlives":
                printed.append(self.lifetime(body) or body)
            else:
                captured = [self.lifetime(tagged(it)[1]) or "'_" for it in body]
                printed.append(f"use<{', '.join(captured)}>")
        return " + ".join(printed)

    def binder(self, parameters: list[Json]) -> str:
        return f"for<{', '.join(it['name'] for it in parameters)}> " if parameters else ""

    def own_arguments(self, generics: Json) -> str:
        """A definition's parameters as arguments, such as `<'a, T>`."""
        names = [it["name"] for it in generics["params"]]
        return f"<{', '.join(names)}>" if names else ""

    def generics(self, levels: list[Json]) -> tuple[str, str]:
        """The parameter list and the `where` clause that declare the generics of all the levels together."""
        lifetimes, others, predicates = [], [], []
        for level in levels:
            for parameter in level["params"]:
                name, (kind, body) = parameter["name"], tagged(parameter["kind"])
                if kind == "lifetime":
                    lifetimes.append(name + (": " + " + ".join(body["outlives"]) if body["outlives"] else ""))
                elif kind == "const":
                    others.append(f"const {name}: {self.type(body['type'])}")
                elif not body["is_synthetic"]:
                    others.append(name + (f": {self.bounds(body['bounds'])}" if body["bounds"] else ""))
            for kind, body in map(tagged, level.get("where_predicates", [])):
                if kind == "bound_predicate":
                    subject = self.binder(body["generic_params"]) + self.type(body["type"])
                    predicates.append(f"{subject}: {self.bounds(body['bounds'])}")
                else:
                    predicates.append(f"{body['lifetime']}: {' + '.join(body['outlives'])}")
        declared = ", ".join(lifetimes + others)
        return f"<{declared}>" if declared else "", f" where {', '.join(predicates)}" if predicates else ""
