"""What the client does when a training is rejected: it tries lower limits, or says why."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tinymlaas.client.workflows import compilation
from tinymlaas.client.workflows.compilation import CompileOutcome
from tinymlaas.client.workflows.training import TrainingJob, train_anywhere
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
)
from tinymlaas.data.user_files.excerpts import UserFile

ORDER: Any = SimpleNamespace(race=SimpleNamespace(limits=Limits(flash_bytes=1000)))


@pytest.mark.parametrize(
    ("flash", "headrooms", "reported"),
    [
        ([1300, 1200, 1100], [1, 0.75, 0.5], "1100"),
        ([1300, None], [1, 0.75], "1300"),  # the search refuses limits that the user never gave
        ([None], [1], "None"),
        ([900], [1], "900"),  # it was rejected for another reason
    ],
)
def test_a_miss_is_retried_also_without_the_hint_to_compress_which_trees_never_get(
    flash: list[int | None], headrooms: list[float], reported: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = []

    def reject(farm: None, file: Any, *_: Any, **__: Any) -> CompileOutcome:
        size = flash[len(asked)]
        asked.append(file.training.headroom)
        built = CandidateReport.model_construct(status=CandidateStatus.VERIFIED, flash_bytes=size)
        result = CompileResult.model_construct(
            status=ResultStatus.REJECTED, candidates=(built,) * bool(size), reasons=(str(size),)
        )
        return CompileOutcome(result, (), ORDER)

    monkeypatch.setattr(compilation, "compile_anywhere", reject)
    job = TrainingJob(UserFile.of(b"", "set"), "host", Options(), Path(), None, None)
    assert train_anywhere(None, job, Silent()).result.reasons == (reported,)
    assert asked == headrooms
