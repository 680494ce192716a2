"""Tests that a shared task contains nothing private of the tenant that ordered it."""

from __future__ import annotations

import pytest

from tests.unit.scheduler.world import request
from tinymlaas.contract.job.order import Calibration, CompileOrder, Payload
from tinymlaas.contract.job.pool_messages import InspectTask, QuantiseTask
from tinymlaas.scheduler.work_items import inspection_work_item, quantisation_item


@pytest.mark.parametrize(
    ("filename", "told"), [("secret-project.onnx", "model"), ("secret.tflite", "model.tflite")]
)
def test_a_shared_task_names_no_tenants_file(filename: str, told: str) -> None:
    order = request("a", "1").data
    samples = Payload.of(b"samples", "a", "secret.npz")
    order = order.model_copy(
        update={
            "model": order.model.model_copy(update={"filename": filename}),
            "calibration": Calibration(samples=samples),
        }
    )
    inspect, quantise = (
        inspection_work_item(order, None, "s").work,
        quantisation_item(order, "s").work,
    )
    assert isinstance(inspect, InspectTask)
    assert isinstance(quantise, QuantiseTask)
    assert (inspect.model.filename, quantise.model.filename) == (told, told)
    assert quantise.samples.filename == "calibration"


def test_signature_changes_the_action_except_for_the_quantised_model() -> None:
    samples = Payload.of(b"s", "lab", "s.npz")
    facts = {
        "tenant": "lab",
        "model": Payload.of(b"m", "lab", "m.tflite"),
        "board": "host",
        "calibration": Calibration(samples=samples),
    }
    plain, chosen = (
        CompileOrder.model_validate(facts | more) for more in ({}, {"signature": "infer"})
    )
    assert "signature" not in plain.model_dump_json()  # older schedulers refuse unknown fields
    assert CompileOrder.model_validate_json(chosen.model_dump_json()).signature == "infer"
    for made in (
        lambda order: inspection_work_item(order, None, "s"),
        lambda order: quantisation_item(order, "s"),
    ):
        before, after = made(plain), made(chosen)
        assert before.action != after.action
        assert "signature" not in before.work.model_dump_json()
        assert after.work.signature == "infer"
    assert inspection_work_item(chosen, "0" * 64, "s").work.signature is None
