"""With ``weights=ram`` setup copies as many constants into the arena as there is room for."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.compiler.memory.strip_checks import built, check
from tests.support.compiler.memory.tall_networks import Network


@pytest.mark.parametrize("dtype", ["int8", "float32"])
def test_weights_are_read_from_the_arena(dtype: str, tmp_path: Path) -> None:
    network = Network(101, dtype)
    data = network.model.to_bytes()
    usual, resident = built(data), built(data, weights="ram")
    assert resident.arena_bytes - usual.arena_bytes > 0.8 * usual.weight_bytes
    assert resident.weight_bytes == usual.weight_bytes
    check(network, resident, tmp_path)


def test_ram_limit_leaves_some_weights_in_flash(tmp_path: Path) -> None:
    network = Network(101)
    data = network.model.to_bytes()
    usual = built(data)
    limit = usual.arena_bytes + usual.weight_bytes // 2 + 512
    some = built(data, weights="ram", max_ram=limit)
    assert usual.arena_bytes < some.arena_bytes <= limit - 512
    check(network, some, tmp_path)
