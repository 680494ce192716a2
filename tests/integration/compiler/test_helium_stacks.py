"""Helium's kernel for small depthwise windows stays within its arena."""

from __future__ import annotations

import pytest

from tests.integration.compiler.vector_unit_runs import run_on_host, source_of
from tests.support.compiler.int8_graphs import Network
from tinymlaas.targets import catalog

M55 = catalog.get("mps3-an547").capability_class()


@pytest.mark.parametrize("width", [9, *(pytest.param(n, marks=pytest.mark.slow) for n in (10, 11))])
def test_a_rows_last_vector_is_not_read_beyond_the_scratch(width, tmp_path):
    """The scratch ends the arena, and the host runs the module with a sanitizer."""
    model = Network(0, (1, 9, width, 8)).conv(None, (3, 3)).finish()
    assert run_on_host(model, tmp_path, M55) == []
    assert "tk_stacks" in source_of(tmp_path)
