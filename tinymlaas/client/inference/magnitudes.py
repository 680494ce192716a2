"""Notices when a trained module is run on readings far outside those of its training."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from math import hypot
from typing import Any

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.prepare.training.units import compare_sensors

# A front end clips readings at about four times those of its training, so this is below that.
_FACTOR = 3.5
_MIN_TABLE_ROWS = 30  # fewer say little about a column's usual size


class MagnitudeMeter:
    """Measures the root mean square of each axis, over all samples that a module is run on."""

    def __init__(self, record: ModuleRecord) -> None:
        """Measure nothing unless `train` has made the module, and for a sensor or a table."""
        self._training = training = record.training
        self._means = record.readings.means if record.readings else ()
        keys = training.design.get("features") if training else None
        # The real value of one step of the input. Sound has none, and any loudness.
        self._steps = keys.get("resolution") if isinstance(keys, dict) else 1.0
        self._squares = np.zeros(len(training.rms) if training and self._steps else 0)
        self._readings = 0

    def watch(self, run: Callable[..., RunResult]) -> Callable[..., RunResult]:
        """Return a function that measures samples, and then passes them on to `run`."""

        def measure_and_run(samples: Sequence[Sequence[Array]], **keywords: Any) -> RunResult:
            for sample in samples:
                readings = sample[0].reshape(-1, len(self._squares))
                self._squares += np.square(readings, dtype=np.float64).sum(axis=0)
                self._readings += len(readings)
            return run(samples, **keywords)

        return measure_and_run if len(self._squares) else run

    def list_warnings(self, labels: Array | None) -> Iterator[str]:
        """Yield a warning for the first sensor whose readings are far larger or smaller.

        One class alone may be as quiet as it likes. So smaller readings count only if the `labels`
        have several classes, or if the sensor has a constant level, such as gravity.
        """
        training = self._training
        if training is None or self._readings < (_MIN_TABLE_ROWS if training.is_table else 1):
            return
        rms = np.sqrt(self._squares / self._readings) * np.asarray(self._steps, float)
        is_mixed = training.is_table or (labels is not None and len(np.unique(labels)) > 1)
        names = training.columns or [f"axis {axis}" for axis in range(len(rms))]
        for axes, factor in compare_sensors(rms.tolist(), training):
            has_level = hypot(*self._means[axes]) > hypot(*training.rms[axes]) / 2
            if factor > _FACTOR or (factor < 1 / _FACTOR and (is_mixed or has_level)):
                yield Code.UNLIKE_TRAINING(axes=", ".join(names[axes]), factor=factor)
                return
