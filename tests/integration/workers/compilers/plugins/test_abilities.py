"""A vendor's compiler gains options and reports its own memory by its description alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.workers.compilers.plugins.vendor import M4, built, times, vendor
from tests.support.cli.runner import Cli


@pytest.mark.parametrize("wrapped", [False, True])
def test_a_stream_is_built_only_around_a_compiler_that_allows_it(
    wrapped: bool, tmp_path: Path, caches: Path
) -> None:
    folder = vendor(
        tmp_path / "scale", describe={"abilities": {"wrapped": True}} if wrapped else {}
    )
    (tmp_path / "twice.onnx").write_bytes(times(2))
    asked = ("--board", M4, "--compiler", "scale", "--stream", "1", "--time-axis", "1", "--json")
    ran = Cli(tmp_path, caches)("compile", "twice.onnx", *asked, TINYMLAAS_COMPILERS=str(folder))
    (report,) = ran.json["candidates"]
    if wrapped:
        assert (report["status"], report["bit_exact"]) == ("verified", True)
    else:
        assert report["reasons"][0].startswith("makes no streams: --stream needs")


@pytest.mark.parametrize(("needed", "status"), [(1024, "verified"), (1025, "rejected")])
def test_the_report_says_how_much_of_its_own_memory_a_module_needs(
    needed: int, status: str, tmp_path: Path, caches: Path
) -> None:
    memory = {"needed_bytes": needed, "available_bytes": 1024}
    report = built(vendor(tmp_path / "scale", own_memory=memory), caches)[0].report
    assert (report.status, report.cause) == (status, "too-large" if needed > 1024 else None)
    assert (report.own_memory.needed_bytes, report.own_memory.available_bytes) == (needed, 1024)
