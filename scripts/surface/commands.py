"""Reads commands and programs with their options, variables, and the names that options take."""

from __future__ import annotations

import contextlib
import io
import json
import re
import runpy
import sys
import tomllib
import warnings
from typing import Any
from unittest import mock

import typer

from scripts.surface.listing import Part, plain
from scripts.surface.tree import Tree

_PROGRAMS = (
    *(f"tinymlaas.{name}" for name in ("scheduler", "workers", "devices", "signer")),
    *(f"deploy.{name}" for name in ("secrets", "chart", "set_images", "check", "generate")),
)
_OPTION = re.compile(r"--[\w-]+")
_VARIABLE = re.compile(r"[\"']((?:TINYMLAAS|OTEL)_[A-Z0-9_]*[A-Z0-9]|TRACEPARENT)[\"']")


def commands(tree: Tree) -> Part:
    """Return every command of `tinymlaas`, with its options and arguments."""
    top: Any = typer.main.get_command(tree.module_with(r"TinyML as a Service: from").app)
    top.load_all()
    found: Part = {}
    todo = [("tinymlaas", top)]
    while todo:
        name, command = todo.pop()
        found[name] = {}
        todo += [(f"{name} {word}", sub) for word, sub in getattr(command, "commands", {}).items()]
        arguments = [each for each in command.params if each.param_type_name == "argument"]
        for each in command.params:
            words = [*each.opts, *each.secondary_opts]
            if each in arguments:
                words = [f"argument {arguments.index(each) + 1}"]
            found |= {f"{name} :: {word}": _parameter(each) for word in words}
    return found


def _parameter(parameter: Any) -> dict[str, Any]:
    kind = parameter.type_descriptor
    many = parameter.multiple or parameter.nargs == -1
    bounds = {"minimum": parameter.min, "maximum": parameter.max}
    return {
        "required": bool(parameter.required),
        "default": plain(parameter.default),
        "flag": bool(getattr(parameter, "is_flag", False)),
        "accepts": (["several"] if many else [])
        + [plain(c) for c in (kind.choices if kind.is_choice else ())],
        **{name: bound for name, bound in bounds.items() if bound is not None},
    }


def programs(_: Tree) -> Part:
    """Return the programs of ``python -m``, with the options that their --help lists."""
    found: Part = {}
    for module in _PROGRAMS:
        with (
            contextlib.redirect_stdout(io.StringIO()) as said,
            contextlib.suppress(SystemExit, ImportError),
            warnings.catch_warnings(action="ignore"),  # that one program has imported another
            mock.patch.object(sys, "argv", [module, "--help"]),
        ):
            runpy.run_module(module, run_name="__main__")
        usage = said.getvalue().partition("\n\n")[0]
        if usage.startswith("usage:"):
            required = _OPTION.findall(re.sub(r"\[[^]]*\]", "", usage))
            found[f"python -m {module}"] = {}
            for option in _OPTION.findall(usage):
                found[f"python -m {module} :: {option}"] = {"required": option in required}
    return found


def variables(tree: Tree) -> Part:
    """Return the environment variables that the code names."""
    return {name: {} for text in tree.sources.values() for name in _VARIABLE.findall(text)}


def names(tree: Tree) -> Part:
    """Return boards, pip's extras, and compilers with their kernels, cores and options."""
    project = tomllib.loads((tree.root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    found: Part = {f"extra {name}": {} for name in project["optional-dependencies"]}
    for board in json.loads(tree.tinymlaas("boards", "--json"))["boards"]:
        found[f"board {board['name']}"] = {"core": board["core"]}
    listed = json.loads(tree.tinymlaas("compilers", "--json"))
    installed = (*listed["compilers"], *listed.get("for_accelerators", ()))
    for about in (each["description"] for each in installed):
        found[f"compiler {about['name']}"] = {"accepts": sorted(about["kernels"])}
        for option, values in about["options"].items():
            found[f"compiler {about['name']} :: {option}"] = {"accepts": sorted(values)}
    released = tree.released.get("names", {})
    # These are listed only where their libraries are installed.
    for name in (*listed["unavailable"], *listed.get("not_installed", ())):
        found |= {k: v for k, v in released.items() if k.split(" :: ")[0] == f"compiler {name}"}
    return found
