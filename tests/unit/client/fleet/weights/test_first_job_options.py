"""New weights are prepared with the options that their module's model was prepared with."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

from tests.support.module import modules
from tinymlaas.client.fleet.weights.new_weights import IGNORED_OPTIONS, _as_first_job
from tinymlaas.client.orders.compile_order import make_order
from tinymlaas.contract.module.module_record import ModuleRecord, Origin, OriginStep, UpdatableCode
from tinymlaas.contract.requests.options import OPTIONS, Options
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import encode_record
from tinymlaas.scheduler.work_items import make_quantise_task

DIGEST = "0" * 64
FEATURES = {"kind": "mfcc", "like": "librosa", "sample_rate": 16000}
# A value other than the default for each option that affects the model, and is not ignored.
COMMON = {
    "calibration": b"samples",
    "shapes": {"x": (1, 49, 10)},
    "signature": "serve",
    "features": FEATURES,
    "stream": 2,
    "time_axis": 1,
    "state": {"h": "h_next"},
    "updatable": True,
}
FIRST_JOBS = (COMMON | {"activations": "int16x8"}, COMMON | {"int8_weights": True})


def test_each_option_of_the_model_is_tested_here_or_expressly_ignored() -> None:
    of_model = {name for name, o in OPTIONS.items() if o.affects == "model" or o.for_quantiser}
    restored = {name for job in FIRST_JOBS for name in job}
    assert restored == of_model - IGNORED_OPTIONS.keys()
    assert IGNORED_OPTIONS.keys() <= of_model


def test_new_weights_are_quantised_by_the_same_task_as_the_first_job() -> None:
    for job in FIRST_JOBS:
        first, _ = make_order("a", b"model", Options(board="host", **job))
        task = make_quantise_task(first)
        step = OriginStep(kind="quantised", result=DIGEST, parameters=task.model_dump(mode="json"))
        record = ModuleRecord(
            origin=Origin(model=DIGEST, steps=(step,)),
            updatable=UpdatableCode(
                code_id=DIGEST, operators=DIGEST, shapes=first.shapes, signature=first.signature
            ),
        )
        module = read_archive(modules.archive())
        interface = {
            "stream": SimpleNamespace(asked=first.streaming),
            "front_end": SimpleNamespace(features=first.features),
        }
        module = replace(
            module,
            manifest=module.manifest.model_copy(update=interface),
            members={**module.members, **encode_record(record)},
        )

        options = _as_first_job(module, record, Options(calibration=job["calibration"]))

        assert make_quantise_task(make_order("a", b"model", options)[0]) == task
