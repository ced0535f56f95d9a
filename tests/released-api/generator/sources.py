"""The public names of the workspace, from the text of its sources. Nothing is compiled, and no macro is expanded."""

import re
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from rustdoc import INTERNAL

Segments = tuple[str, ...]

COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|r(?<![^\Wbc]r)(\#*)".*?"\1|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.[^']*)'""", re.DOTALL
)
ATTRIBUTE = re.compile(r"#!?\[(?:[^\[\]]|\[[^\]]*\])*\]")
ITEM = re.compile(
    r"\s*(?P<public>pub )?(?:pub\([^)]*\) )?(?:(?:const |async |unsafe |extern \S+ )*(?=fn )|unsafe )?"
    r"(?P<kind>mod|use|impl|struct|union|enum|trait|fn|const|static|type)\b(?: mut\b)?\s*(?P<rest>.*)",
    re.DOTALL,
)
WORD = re.compile(r"(?:r#)?(\w+)")


@dataclass(frozen=True)
class Item:
    kind: str
    is_public: bool
    # The text between the keyword and the braces or the semicolon.
    header: str
    body: str | None

    @property
    def name(self) -> str:
        return WORD.findall(self.header)[0]


@dataclass(frozen=True)
class Definition:
    kind: str
    path: Segments


@dataclass(frozen=True)
class Binding:
    """A name in a module, for its own item or for an imported path. A glob import has the name `*`."""

    name: str
    is_public: bool
    target: Definition | Segments


def pieces(code: str, separator: str) -> Iterator[tuple[str, str | None]]:
    """Splits code at separators and after braces outside all brackets. Yields each text, and what its braces hold."""
    depth = start = opened = 0
    for found in re.finditer(rf"[\[\](){{}}{separator}]", code):
        sign = found[0]
        if sign in "([{":
            if depth == 0:
                opened = found.start()
            depth += 1
        elif sign != separator:
            depth -= 1
        if depth == 0 and sign == "}":
            yield code[start:opened], code[opened + 1:found.start()]
            start = found.end()
        elif depth == 0 and sign == separator:
            yield code[start:found.start()], None
            start = found.end()
    yield code[start:], None


def items(code: str) -> Iterator[Item]:
    for text, body in pieces(code, ";"):
        if found := ITEM.match(ATTRIBUTE.sub("", text)):
            if "#[cfg(test)]" not in text:
                yield Item(found["kind"], bool(found["public"]), found["rest"], body)
        elif body is not None and text.rstrip().endswith("!"):
            # The input of a macro may be items.
            yield from items(body)


def imports(prefix: Segments, text: str, body: str | None) -> Iterator[tuple[str, Segments]]:
    """Yields the name and the path of each import of a `use` tree."""
    written, _, alias = text.partition(" as ")
    path = (*prefix, *re.findall(r"\w+|\*", written))
    if body is not None:
        for part in pieces(body, ","):
            yield from imports(path, *part)
    elif path != prefix:
        target = path[:-1] if path[-1] in ("self", "*") else path
        yield alias.strip() or ("*" if path[-1] == "*" else target[-1]), target


def members(item: Item) -> list[str]:
    """Returns the public fields as `.name`, and the variants and associated items as `::name`."""
    body = item.body or ""
    if item.kind in ("struct", "union"):
        return [f".{name}" for name in re.findall(r"\bpub (?:r#)?(\w+):", body)]
    if item.kind == "enum":
        variants = (WORD.search(text) for text, _ in pieces(ATTRIBUTE.sub("", body), ","))
        return [f"::{variant[1]}" for variant in variants if variant]
    if item.kind in ("trait", "impl"):
        return [f"::{member.name}" for member in items(body) if member.is_public or item.kind == "trait"]
    return []


def implemented_type(header: str) -> Segments:
    """Returns the path of the type in the header of an inherent impl."""
    bare = header.replace("->", "")
    while (shorter := re.sub(r"<[^<>]*>", "", bare)) != bare:
        bare = shorter
    return tuple(bare.replace("dyn ", "").split()[0].split("::"))


def code_of(file: Path) -> str:
    return COMMENT_OR_LITERAL.sub(lambda it: " " if it[0].startswith("/") else '""', file.read_text())


@dataclass
class Workspace:
    """Modules of all libraries outside `tests`, but for `shared/loopback`, which is wholly internal."""

    modules: dict[Segments, list[Binding]] = field(default_factory=dict)
    members: dict[Definition, list[str]] = field(default_factory=lambda: defaultdict(list))
    # The module, the type as written there, and the members of each inherent impl.
    impls: list[tuple[Segments, Segments, list[str]]] = field(default_factory=list)

    @classmethod
    def read(cls, root: Path) -> "Workspace":
        workspace = cls()
        for library in sorted([*root.glob("*/src/lib.rs"), *root.glob("*/*/src/lib.rs")]):
            parts = library.relative_to(root).parts
            if parts[0] not in ("tests", "target") and parts[:2] != ("shared", "loopback"):
                manifest = tomllib.loads((library.parent.parent / "Cargo.toml").read_text())
                name = manifest.get("lib", {}).get("name", manifest["package"]["name"])
                workspace.add_module((name.replace("-", "_"),), code_of(library), library.parent)
        for module, written, names in workspace.impls:
            for definition in workspace.resolve(module, written):
                if definition.kind != "mod":
                    workspace.members[definition] += names
        return workspace

    def add_module(self, module: Segments, code: str, folder: Path) -> None:
        bindings = self.modules.setdefault(module, [])
        for item in items(code):
            if item.kind == "use":
                bindings += [Binding(name, item.is_public, path) for name, path in imports((), item.header, item.body)]
            elif item.kind == "impl":
                if names := members(item):
                    self.impls.append((module, implemented_type(item.header), names))
            else:
                definition = Definition(item.kind, (*module, item.name))
                bindings.append(Binding(item.name, item.is_public, definition))
                self.members[definition] += members(item)
            if item.kind == "mod":
                own = folder / item.name
                file = own / "mod.rs" if (own / "mod.rs").exists() else own.with_suffix(".rs")
                self.add_module((*module, item.name), code_of(file) if item.body is None else item.body, own)

    def resolve(self, module: Segments, path: Segments, followed: frozenset[Binding] = frozenset()) -> set[Definition]:
        """Returns what a path in a module means: nothing for an item of a dependency, or one item for each namespace."""
        found = {Definition("mod", module)}
        for index, name in enumerate(path):
            scopes = [it.path for it in found if it.kind == "mod"]
            found = {definition for scope in scopes for definition in self.look_up(scope, name, followed)}
            if index == 0 and not found and (name,) in self.modules:
                found = {Definition("mod", (name,))}
        return found

    def look_up(self, module: Segments, name: str, followed: frozenset[Binding]) -> set[Definition]:
        relatives = {"crate": module[:1], "super": module[:-1], "self": module}
        if name in relatives:
            return {Definition("mod", relatives[name])}
        bindings = [it for it in self.modules[module] if it.name in (name, "*") and it not in followed]
        if own := [it for it in bindings if it.name == name]:
            return {definition for it in own for definition in self.meaning(module, it, followed)}
        globs = [(it, source) for it in bindings for source in self.meaning(module, it, followed) if source.kind == "mod"]
        return {definition for it, source in globs for definition in self.look_up(source.path, name, followed | {it})}

    def meaning(self, module: Segments, binding: Binding, followed: frozenset[Binding]) -> set[Definition]:
        if isinstance(binding.target, Definition):
            return {binding.target}
        return self.resolve(module, binding.target, followed | {binding})

    def exports(self, module: Segments) -> Iterator[tuple[str, Definition | None]]:
        """Yields the public names of a module. An item of a dependency has no definition."""
        own = {binding.name for binding in self.modules[module]}
        for binding in self.modules[module]:
            if not binding.is_public or binding.name == "_":
                continue
            definitions = self.meaning(module, binding, frozenset())
            if binding.name == "*":
                sources = [it.path for it in definitions if it.kind == "mod"]
                yield from (it for source in sources for it in self.exports(source) if it[0] not in own)
            elif len(definitions) > 1:
                # `pub use run::run` exports the function, and not its private module.
                yield from ((binding.name, it) for it in definitions if it.kind != "mod")
            else:
                yield binding.name, next(iter(definitions), None)

    def public_paths(self, path: str, module: Segments) -> Iterator[tuple[str, Definition | None]]:
        for name, definition in self.exports(module):
            if name == INTERNAL and "::" not in path:
                continue
            yield f"{path}::{name}", definition
            if definition and definition.kind == "mod":
                yield from self.public_paths(f"{path}::{name}", definition.path)

    def public_names(self) -> Iterator[list[str]]:
        """Yields each public path alone, and each member under all paths of its type, shortest first."""
        paths: dict[Definition, list[str]] = defaultdict(list)
        for crate in [module for module in self.modules if len(module) == 1]:
            for path, definition in self.public_paths(crate[0], crate):
                yield [path]
                if definition:
                    paths[definition].append(path)
        for definition, spellings in paths.items():
            spellings.sort(key=lambda path: (path.count(":"), path))
            for member in self.members[definition]:
                yield [path + member for path in spellings]


def snake_case(name: str) -> str:
    return re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower()


def wire_names(root: Path) -> Iterator[str]:
    """Yields the Rust paths of the protobuf messages, enums and routes."""
    for file in root.glob("proto/proto/fleetune/*/*.proto"):
        module = f"fleetune_proto::{file.parent.name}"
        for text, body in pieces(code_of(file), ";"):
            if body is None:
                continue
            kind, name = text.split()
            if kind != "service":
                yield f"{module}::{name}"
            for route in re.findall(r"\brpc (\w+)", body):
                yield f"{module}::{snake_case(name)}_client::{name}Client::{snake_case(route)}"
