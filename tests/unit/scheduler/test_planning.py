"""Tests that a shared task contains nothing private of the tenant that ordered it."""

from __future__ import annotations

import pytest

from tests.support.scheduler.world import request
from tinymlaas.contract.device import VectorUnit
from tinymlaas.contract.job.order import Calibration, CompileOrder, Payload
from tinymlaas.scheduler.work_items import (
    WorkItem,
    make_inspect_task,
    make_quantise_task,
)
from tinymlaas.targets import catalog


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
    inspect = make_inspect_task(order)
    quantise = make_quantise_task(order)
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
    for make_task in (make_inspect_task, make_quantise_task):
        before = WorkItem.of(make_task(plain), "prepare", "s")
        after = WorkItem.of(make_task(chosen), "prepare", "s")
        assert before.digest != after.digest
        assert "signature" not in before.work.model_dump_json()
        assert after.work.signature == "infer"
    assert make_inspect_task(chosen, "0" * 64).signature is None


@pytest.mark.parametrize(
    ("board", "more", "unit"),
    [
        ("ESP32-P4NRW32", {}, VectorUnit.ESP32_P4),
        ("esp32-s3", {}, VectorUnit.ESP32_S3),
        ("esp32-devkitc", {}, None),
        ("nucleo-l4r5zi", {}, None),
        ("esp32-s3", {"objective": "flash"}, None),
        ("esp32-s3", {"compiler": "tflm"}, None),
        ("esp32-s3", {"options": {"vector-unit": "off"}}, None),
        ("esp32-s3", {"options": {"weights-block": "on"}}, None),
    ],
)
def test_fast_scales_are_tried_only_for_a_vector_unit_that_will_use_them(board, more, unit) -> None:
    facts = {
        "tenant": "lab",
        "model": Payload.of(b"m", "lab", "m.tflite"),
        "board": board,
        "calibration": Calibration(samples=Payload.of(b"s", "lab", "s.npz")),
    }
    task = make_quantise_task(CompileOrder.model_validate(facts | more), catalog.get(board))
    assert task.vector_unit is unit
    assert ("vector_unit" in task.model_dump_json()) == bool(unit)  # older workers refuse it
