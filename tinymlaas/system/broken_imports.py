"""Recognises an error as that of a library which is installed, but cannot be imported.

The usual cause is a new release of another package, so the advice is versions that work together.
"""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tinymlaas.contract.errors import NotInstalled
from tinymlaas.system import extras

TESTED_VERSIONS = Path(__file__).with_name("tested_versions.txt")
"""What an unconstrained install last gave; `make tested-versions` renews it."""
_MAX_CAUSE_CHARACTERS = 160
_MAX_CHAINED_ERRORS = 20


class BrokenImport(NamedTuple):
    """An installed `library` that fails to import, and the first line of its error as `cause`."""

    library: str
    cause: str


@contextlib.contextmanager
def report_broken_imports() -> Iterator[None]:
    """Raise `NotInstalled` in place of any error that a failed import of a library has led to."""
    try:
        yield
    except Exception as error:
        if not isinstance(error, NotInstalled) and (broken := find_broken_import(error)):
            raise NotInstalled(explain_broken_import(broken)) from error
        raise


def find_broken_import(error: BaseException) -> BrokenImport | None:
    """Return the optional library whose import raised `error` or one of its causes; else None."""
    link: BaseException | None = error
    for _ in range(_MAX_CHAINED_ERRORS):
        if link is None:
            break
        if not isinstance(link, MemoryError) and (library := _find_imported_library(link)):
            text = str(link).strip().partition("\n")[0].partition(" (/")[0]  # without its path
            return BrokenImport(library, f"{type(link).__name__}: {text}"[:_MAX_CAUSE_CHARACTERS])
        link = link.__cause__ or link.__context__
    return None


def _find_imported_library(error: BaseException) -> str | None:
    """Return the outermost library that was being imported when `error` was raised."""
    step = error.__traceback__
    while step is not None:
        name = str(step.tb_frame.f_globals.get("__name__"))
        if step.tb_frame.f_code.co_name == "<module>" and extras.extra_for_module(name):
            return name.partition(".")[0]
        step = step.tb_next
    return None


def explain_broken_import(broken: BrokenImport) -> str:
    """Return a message that names the library, and the command that installs working versions."""
    extra = extras.extra_for_module(broken.library) or ""
    versions = " ".join(map(shlex.quote, _list_working_versions(extra)))
    command = f"{extras.installer_command()} {versions}" if versions else None
    return (
        f"{broken.library} is installed, but cannot be imported ({broken.cause}); install versions "
        f"that work: {command or extras.install_command(extra)}"
    )


def _list_working_versions(extra: str) -> list[str]:
    """Return pip requirements for NumPy and the packages of `extra`, capped at tested versions."""
    from importlib.metadata import PackageNotFoundError, requires

    from packaging.requirements import Requirement
    from packaging.specifiers import SpecifierSet

    lines = TESTED_VERSIONS.read_text(encoding="utf-8").splitlines()
    tested = dict(line.split("==") for line in lines if not line.startswith("#"))
    try:
        required = [Requirement(text) for text in requires(extras.NAME) or ()]
    except PackageNotFoundError:
        return []
    ranges = {}
    for requirement in required:
        applies = (
            requirement.marker.evaluate({"extra": extra})
            if requirement.marker
            else requirement.name == "numpy"
        )
        if applies and requirement.name != extras.NAME:
            if requirement.name in tested and "==" not in str(requirement.specifier):
                newest = tested[requirement.name]
                # An upper bound above the tested version would only lengthen the command.
                bounds = [
                    str(b) for b in requirement.specifier if b.operator != "<" or newest not in b
                ]
                requirement.specifier = SpecifierSet(",".join([f"<={newest}", *bounds]))
            ranges[requirement.name] = f"{requirement.name}{requirement.specifier}"
    return list(ranges.values())
