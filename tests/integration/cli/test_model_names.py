"""No name of a model's file keeps it from its module, its image or an export."""

from __future__ import annotations

import pytest

from tests.fuzz.graphs.names import find_fault
from tests.support.cli.runner import Cli


@pytest.mark.parametrize("seed", [0, *(pytest.param(x, marks=pytest.mark.slow) for x in (1, 2, 7))])
def test_a_model_of_any_name_gets_its_image_and_exports(seed: int, cli: Cli) -> None:
    assert not find_fault(seed, cli)
