"""What `compile` knew of a module's task travels into its image."""

from __future__ import annotations

from types import SimpleNamespace as Fields

import pytest

from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tinymlaas.contract.models.evaluation import Criteria, OutputMeaning
from tinymlaas.contract.results.report import find_task
from tinymlaas.module import image, image_meaning
from tinymlaas.module.image import Image


@pytest.mark.parametrize(
    ("evaluated", "stated", "expected"),
    [
        ({"meaning": "score", "task": "anomaly"}, {}, ("score", "anomaly")),
        ({"meaning": "values", "task": "regression", "unclear": True}, {}, None),
        ({"meaning": "probabilities", "task": "multi-class"}, {}, ("probabilities", "multi-class")),
        (None, {"*": "values"}, ("values", None)),
        (None, {"y": "heatmap", "*": "values"}, ("score", "peaks")),
        (None, {"z": "values"}, None),
    ],
)
def test_task_that_a_job_knew_reaches_the_signed_header(
    evaluated: dict | None, stated: dict, expected: tuple | None, net: Image
) -> None:
    evaluation = evaluated and Fields(outputs=[OutputMeaning(output="y", **evaluated)])
    chosen = Fields(evaluation=evaluation, loss=None)
    record = find_task(chosen, Criteria(meanings=stated).meanings, "y")
    if expected is None:
        assert record is None
        return
    made = image_meaning.with_meaning(net, record.meaning, record.task)
    signed = image.decode(images.signed(made, SIGNER))
    assert (image.MEANINGS[signed.meaning], image.TASKS.get(signed.task)) == expected


def test_task_codes_are_stable(net: Image) -> None:
    names = (
        "binary multi-class multi-label regression segmentation detection peaks embedding anomaly"
    )
    assert " ".join(image.TASKS[number] for number in range(1, 10)) == names
    assert images.signed(net, SIGNER, task=9, stateless=True)[116:120] == bytes([9, 1, 0, 0])
