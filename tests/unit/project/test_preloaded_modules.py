"""Modules that are named in strings exist: no linter follows a rename there."""

from __future__ import annotations

import re

from tests.support.project.project import ROOT, packages, tracked
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS

_LIST = re.compile(r"^\w+_MODULES = \(([^)]*)\)", re.MULTILINE)


def test_every_module_to_preload_exists() -> None:
    names = {entry.module for entry in (BUILT_IN | FOR_ACCELERATORS).values()}
    for path in tracked(*packages()):
        if path.suffix == ".py":
            for listed in _LIST.findall((ROOT / path).read_text("utf-8")):
                names.update(re.findall(r'"(tinymlaas\.[\w.]+)"', listed))
    assert "tinymlaas.compiler.warm" in names
    paths = (ROOT / name.replace(".", "/") for name in names)
    assert not [
        path for path in paths if not path.is_dir() and not path.with_suffix(".py").exists()
    ]
