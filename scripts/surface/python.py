"""Reads the Python names that `tinymlaas` exports.

The data types in their signatures are offered too, with their members. Such a type keeps the name
that the released list has for it, so a class that nobody can have imported may be renamed.
"""

from __future__ import annotations

import dataclasses
import enum
import importlib
import inspect
import re
import sys
from typing import Any

from pydantic import BaseModel

from scripts.surface.listing import Part, plain
from scripts.surface.tree import Tree

_MADE_BY_THE_CLIENT = ("class Job.__init__", "class Fleet.__init__")
_IMPLEMENTED_BY_USERS = ("Progress",)
_PROTOCOL = ("__init__", "__enter__", "__exit__", "__iter__")


def python(tree: Tree) -> Part:
    """Return the names as ``tinymlaas:name``, and their classes as ``class Name``."""
    package = importlib.import_module("tinymlaas")
    reader = _Reader(tree.released.get("python", {}))
    for name in sorted((*package.__all__, "__version__")):
        reader.thing(f"tinymlaas:{name}", getattr(package, name))
    return reader.found


def drop_unreachable_classes(part: Part) -> Part:
    """Return `part` without the classes that none of its exported names leads to."""
    reachable: Part = {}
    pending = [name for name in part if not name.startswith("class ")]
    while pending:
        name = pending.pop()
        if name in reachable:
            continue
        reachable[name] = part[name]
        classes = {f"class {kind}" for kind in part[name].get("types", ())}
        pending += [member for member in part if member.partition(".")[0] in classes]
    return reachable


@dataclasses.dataclass
class _Reader:
    released: Part
    found: Part = dataclasses.field(default_factory=dict)
    read_classes: set[tuple[str, bool]] = dataclasses.field(default_factory=set)

    def thing(self, name: str, value: Any) -> None:
        self.found[name] = {}
        if inspect.isclass(value):
            self._follow(name, [value])
        elif callable(value) and inspect.isfunction(function := inspect.unwrap(value)):
            self._function(name, function)

    def _follow(self, owner: str, classes: list[type]) -> None:
        """Note the types of `owner`, and read them."""
        by_name = {each.__name__: each for each in classes}
        if self.released:
            before = self.released.get(owner, {}).get("types", [])
            renamed = iter(kind for name, kind in by_name.items() if name not in before)
            named = ((name, by_name.get(name) or next(renamed, None)) for name in before)
            by_name = {name: kind for name, kind in named if kind is not None}
        if by_name:
            self.found[owner]["types"] = list(by_name)
        for name, kind in by_name.items():
            self._class(f"class {name}", kind)

    def _class(self, name: str, kind: Any) -> None:
        # An enumeration may share its name with another class, as their entries do not overlap.
        is_enum = issubclass(kind, enum.Enum)
        if (name, is_enum) in self.read_classes:
            return
        self.read_classes.add((name, is_enum))
        self.found.setdefault(name, {})
        if is_enum:
            self.found[name]["accepts"] = sorted(f"{each.name}={each.value}" for each in kind)
            return
        if issubclass(kind, BaseException):
            self.found[name]["bases"] = sorted(base.__name__ for base in kind.__mro__[1:-1])
        fields = {key: field.annotation for key, field in getattr(kind, "model_fields", {}).items()}
        if dataclasses.is_dataclass(kind):
            fields = {field.name: field.type for field in dataclasses.fields(kind)}
        for field, annotation in fields.items():
            if not field.startswith("_"):
                self.found[f"{name}.{field}"] = {}
                self._follow(f"{name}.{field}", _data_types(annotation, kind.__module__))
        ours = [base for base in kind.__mro__ if base.__module__.startswith("tinymlaas")]
        for member in sorted({member for base in ours for member in vars(base)}):
            if not member.startswith(("_", "model_")) or member in _PROTOCOL:
                self._member(f"{name}.{member}", inspect.getattr_static(kind, member))

    def _member(self, name: str, value: Any) -> None:
        getter = getattr(value, "fget", None) or getattr(value, "func", None)
        if getter is not None:  # a property, which may as well become a field
            self.found[name] = {}
            self._follow(name, _data_types(getter.__annotations__.get("return"), getter.__module__))
        elif inspect.isroutine(value) and name not in _MADE_BY_THE_CLIENT:
            self._function(name, getattr(value, "__func__", value))

    def _function(self, name: str, function: Any) -> None:
        signature = inspect.signature(function)
        given = [each for each in signature.parameters.values() if each.name not in ("self", "cls")]
        named = [each for each in given if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
        order = [each.name for each in named if each.kind is not each.KEYWORD_ONLY]
        self.found[name] = {"order": order, "starred": len(named) < len(given)}
        self._follow(name, _data_types(signature.return_annotation, function.__module__))
        for each in named:
            key = f"{name} :: {each.name}"
            required = each.default is each.empty
            default = None if required else plain(each.default)
            self.found[key] = {"required": required, "default": default}
            self._follow(key, _data_types(each.annotation, function.__module__))


def _declared(name: str) -> Any:
    """Return the type of the stable API that a module imports for type checkers only."""
    package = sys.modules["tinymlaas"]
    return getattr(package, name) if name in getattr(package, "__all__", ()) else None


def _data_types(annotation: Any, module: str) -> list[type]:
    """Return our models, dataclasses and enumerations in an annotation, which may be text."""
    if isinstance(annotation, str):
        known = vars(sys.modules[module])
        parts = [known.get(word) or _declared(word) for word in re.findall(r"\w+", annotation)]
        parts = [part for part in parts if not isinstance(part, str)]
    else:
        parts = list(getattr(annotation, "__args__", ()))
    if parts or not inspect.isclass(annotation):
        return [kind for part in parts for kind in _data_types(part, module)]
    data = issubclass(annotation, BaseModel | enum.Enum) or dataclasses.is_dataclass(annotation)
    data = data or annotation.__name__ in _IMPLEMENTED_BY_USERS
    return [annotation] if data and annotation.__module__.startswith("tinymlaas") else []
