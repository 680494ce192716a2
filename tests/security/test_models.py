"""Hostile models on the way that every model takes: refused with a reason, and the next is taken.

What each parser makes of damaged files is for tests/unit/models and tests/fuzz.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.security.hostile import NEEDLE
from tests.security.hostile_models import (
    HOSTILE,
)
from tests.support.stub_compiler import model
from tinymlaas import sandbox
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.progress import Silent
from tinymlaas.sandbox.step_limits import parse
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached


@pytest.fixture(scope="module", autouse=True)
def small_limits() -> Iterator[None]:
    settings = sandbox.settings()
    sandbox.configure(sandbox.Settings(limits=parse("inspect.memory=768MiB,inspect.seconds=20")))
    yield
    sandbox.configure(settings)


@pytest.fixture(scope="module")
def secret(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("planted") / "weights"
    path.write_text(NEEDLE * 100)
    return path


@pytest.mark.parametrize("case", HOSTILE)
def test_a_hostile_model_is_refused_and_the_next_is_taken(case: str, secret: Path) -> None:
    name, made, words = HOSTILE[case]
    data, store = made(secret), MemoryStore()
    with pytest.raises(Rejection) as refused:
        inspect_cached(ModelSource(sha256(data), name, lambda: data), {}, "s", store, Silent())
    reason = "; ".join(refused.value.reasons)
    assert words in reason
    assert reason.isprintable()
    assert NEEDLE not in reason
    good = ModelSource(sha256(model()), "relu.onnx", model)
    assert inspect_cached(good, {}, "s", store, Silent()).summary.operators
