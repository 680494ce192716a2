"""New weights must be trained at the rate in their module's header."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.module import modules
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.front_ends.sensor import Readings
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import encode_record
from tinymlaas.workers.build.updates.new_weights import _check_header_still_holds


def record_with_rate(rate: float) -> ModuleRecord:
    return ModuleRecord(readings=Readings(axes=1, count=4, rate=rate))


def test_a_measured_rate_may_differ_as_much_as_a_sensors_clock() -> None:
    module = read_archive(modules.archive())
    module = replace(module, members={**module.members, **encode_record(record_with_rate(50))})
    summary = ModelSummary.model_construct(
        inputs=[each.spec for each in module.manifest.inputs],
        outputs=[each.spec for each in module.manifest.outputs],
    )
    _check_header_still_holds(module, record_with_rate(49.9), summary)
    with pytest.raises(UnsupportedModel, match="the rate 52 Hz, and the module 50 Hz"):
        _check_header_still_holds(module, record_with_rate(52), summary)
