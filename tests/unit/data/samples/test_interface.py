"""The names that other packages may import from the readers."""

from __future__ import annotations

import ast
from importlib import import_module
from pathlib import Path

from tinymlaas.data import samples


def test_each_name_that_a_type_checker_sees_is_loaded_from_the_same_module():
    tree = ast.parse(Path(samples.__file__).read_text(encoding="utf-8"))
    modules = {
        alias.name: node.module
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom) and node.module.startswith(samples.__name__)
        for alias in node.names
    }
    assert "open_samples" in modules
    assert not hasattr(samples, "open_nothing")
    for name, module in modules.items():
        assert getattr(samples, name) is getattr(import_module(module), name)
