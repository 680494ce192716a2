"""MLPerf Tiny's models, and the board that this benchmark names."""

from typing import Any

import pytest

from tests.support.models import mlperf
from tinymlaas.contract.module.compiler import ESTIMATE_ERROR

MODELS = mlperf.FOLDER
BOARD = "nucleo-l4r5zi"

pytestmark = [
    pytest.mark.shared,
    pytest.mark.skipif(not MODELS.is_dir(), reason=mlperf.MISSING),
]


def estimates_hold(candidates: list[dict[str, Any]]) -> int:
    """Check what was said before compiling against what was linked; return for how many."""
    linked = [c for c in candidates if c["size_level"] == "linked" and c["flash_bytes"]]
    for candidate in linked:
        for what in ("flash_bytes", "ram_bytes"):
            error = candidate[f"estimated_{what}"] / candidate[what] - 1
            assert abs(error) <= ESTIMATE_ERROR, (candidate["compiler"], what, error)
    return len(linked)
