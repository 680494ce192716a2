"""Refuses variables in the source whose names do not say what they hold.

    python -m scripts.variable_names [FILE | FOLDER ...]

Ruff has no rule that refuses a list of names. Fields of classes are not checked, since many are
part of a schema or a stored format.
"""

from __future__ import annotations

import argparse
import ast
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).parents[1]
SOURCE_FOLDERS = ("tinymlaas", "broker", "scheduler", "storage", "workers")

# Participles, pronouns and prepositions say what happened to a thing, and not what it is.
REFUSED_WORDS = frozenset(
    {
        "along", "asked", "at", "begun", "beside", "chosen", "counted", "described", "each", "far",
        "found", "given", "got", "held", "here", "how", "judged", "kept", "known", "lacking",
        "listed", "made", "mine", "more", "most", "named", "one", "others", "ours", "own", "ran",
        "said", "seen", "shown", "stated", "taken", "that", "theirs", "there", "this", "told",
        "until", "usual", "wanted", "what", "where", "who", "whole", "why",
    }
)  # fmt: skip
# The arguments whose names have been released, by the name of their function.
RELEASED_ARGUMENTS = {
    "at": {"what"},  # UserFile
    "end": {"who", "how"},  # Progress
    "stage": {"who", "what"},  # Progress
    "jobs": {"most", "until"},  # the clients, and the command's flags
    "parse_job_filter": {"until"},  # it takes those arguments of `jobs`
    "rollouts": {"most"},  # Fleet
    "list_rollouts": {"most"},  # the command's flag
    "pack_filters": {"each"},  # updatable modules store a packer's arguments by name
}

_Function = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda


def find_refused_names(source: str) -> list[tuple[int, str]]:
    """Return the line and the name of each argument or local variable that is a refused word."""
    refused_names = {
        (line, name)
        for function in _find_outer_functions(ast.parse(source))
        for line, name in _list_variables(function)
        if name.strip("_0123456789") in REFUSED_WORDS
    }
    return sorted(refused_names)


def _find_outer_functions(node: ast.AST) -> Iterator[_Function]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, _Function):
            yield child
        else:
            yield from _find_outer_functions(child)


def _list_variables(function: _Function) -> Iterator[tuple[int, str]]:
    """Yield the line and the name of each binding in `function`, but for released arguments."""
    released_names = RELEASED_ARGUMENTS.get(getattr(function, "name", ""), ())
    for node in ast.walk(function):
        match node:
            case ast.arg(arg=name) if name not in released_names:
                yield node.lineno, name
            case ast.Name(id=name, ctx=ast.Store()):
                yield node.lineno, name
            case ast.ExceptHandler(name=str(name)) | ast.MatchAs(name=str(name)):
                yield node.lineno, name


def _list_files(paths: Iterable[Path]) -> Iterator[Path]:
    for path in paths:
        yield from sorted(path.rglob("*.py")) if path.is_dir() else [path]


def main() -> int:
    """Print a line for each refused name; return 1 if there is any."""
    parser = argparse.ArgumentParser(prog="python -m scripts.variable_names", description=__doc__)
    default_paths = [ROOT / folder for folder in SOURCE_FOLDERS]
    parser.add_argument("paths", nargs="*", type=Path, default=default_paths)
    messages = [
        f"{path}:{line}: `{name}` does not say what it holds: use a noun, such as `input_scales`\n"
        for path in _list_files(parser.parse_args().paths)
        for line, name in find_refused_names(path.read_text(encoding="utf-8"))
    ]
    sys.stdout.writelines(messages)
    return int(bool(messages))


if __name__ == "__main__":
    sys.exit(main())
