"""The workbench that a task of a pool opens for itself."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas.farm.workbench import WorkbenchConfig, open_workbench
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder
from tinymlaas.storage.keys import LOCAL_POOL
from tinymlaas.system.settings import from_environment


@pytest.mark.parametrize(
    ("compiler", "builder", "pool"),
    [("tflm", pool_builder("tflm"), "tflm"), (None, LOCAL_BUILDER, LOCAL_POOL)],
)
def test_workbench_belongs_to_its_compilers_pool(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    compiler: str | None,
    builder: str,
    pool: str,
) -> None:
    """Else its references would lie where its credentials let it neither read nor write."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "nobody")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    own = from_environment({"HOME": str(tmp_path)})
    bench = open_workbench(WorkbenchConfig(compiler, "bucket", "http://127.0.0.1:9", own, None))
    assert (bench.builder, bench.pool) == (builder, pool)
