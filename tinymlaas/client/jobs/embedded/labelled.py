"""Checks `--data` against a model, so that wrong samples are refused before any build."""

from __future__ import annotations

import os
from pathlib import Path

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.progress import Progress
from tinymlaas.data.samples import ModelTensors, read_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models import class_names, input_columns, missing_values
from tinymlaas.models.float_origin import was_quantised_from_float
from tinymlaas.models.state_pairs import may_declare_state
from tinymlaas.module.source_digest import service_digest
from tinymlaas.prepare.quantise.precheck import ModelInput, inspect_samples
from tinymlaas.prepare.quantise.source_model import is_quantised
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.port import ObjectStore
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached


class _CachedSampleCheck(Model):
    """The cached result of the slow check that labelled samples match a model."""

    remarks: tuple[str, ...]


def check_labelled_samples(
    order: CompileOrder, model: UserFile, data: UserFile, store: ObjectStore, progress: Progress
) -> tuple[str, ...]:
    """Check that labelled samples match the order's model; return notes on how they are read.

    A model that cannot be inspected is not refused here: its job says why.

    Raises:
        UsageError: they are not samples of that model, or lack labels that a limit needs.
        Failure: there is no sandbox.
    """
    # The check is cached under a digest of everything that it depends on.
    facts = order.model_dump(
        mode="json",
        include={
            "model",
            "data",
            "calibration",
            "shapes",
            "signature",
            "classes",
            "stream",
            "state",
            "features",
            "columns",
            "label_column",
            "group_column",
            "leave_out_classes",
            "average_channels",
        },
    )
    key = keys.accuracy(
        keys.LOCAL_POOL, digest_of([facts, order.needs_labels, data.name, service_digest()])
    )

    def check() -> _CachedSampleCheck:
        return _CachedSampleCheck(remarks=_collect_notes(order, model, data, store, progress))

    return CachedWork(key, _CachedSampleCheck, check).load_or_compute(store).remarks


def _collect_notes(
    order: CompileOrder, model: UserFile, data: UserFile, store: ObjectStore, progress: Progress
) -> tuple[str, ...]:
    """Do the uncached work of `check_labelled_samples`, and return its notes."""
    content = model.data or b""
    if order.streaming is not None or may_declare_state(content):
        return ()  # a recording is read for the module, once there is one
    summary, static_model = _inspect(order, model, store, progress) or (None, b"")
    # Check the samples as the quantiser will read them. It does not take a quantised model, whose
    # calibration samples have another use, such as an anomaly threshold.
    is_for_quantiser = summary is None or not is_quantised(summary)
    if order.calibration is not None and order.features is None and is_for_quantiser:
        model_input = ModelInput(
            content,
            model.name or order.model.filename,
            order.shapes,
            order.signature,
            None,
            order.classes or (),
            sensor=order.sensor,
        )
        inspect_samples(
            model_input, data, Path(os.devnull), is_evaluated=True, need_labels=order.needs_labels
        )
    if summary is None or summary.streams:
        return ()
    # Check them against the model as it is, as its module will read them.
    classes = class_names.UserClassNames.from_names(
        order.classes or (), class_names.read_embedded(static_model)
    )
    tensors = ModelTensors.of(
        summary.inputs,
        summary.outputs,
        classes,
        beside_float=was_quantised_from_float(static_model),
        front_end=summary.front_end,
        gaps=missing_values.model_accepts_nan(summary),
        columns=input_columns.read_embedded(static_model),
        sensor=order.sensor,
        is_test=True,
    )
    loaded = read_samples(data, tensors)
    if order.needs_labels:
        loaded.require_answers(data.name)
    return loaded.remarks


def _inspect(
    order: CompileOrder, model: UserFile, store: ObjectStore, progress: Progress
) -> tuple[ModelSummary, bytes] | None:
    """Return the model's summary and its form with static shapes; None if it is not built as is."""
    # `float_races` says that the model is also built as it is, and not only after quantising.
    if order.calibration is not None and not order.float_races:
        return None
    name = model.name or order.model.filename
    try:
        inspection = inspect_cached(
            ModelSource(model.digest, name, lambda: model.data or b""),
            shapes=order.shapes,
            service=service_digest(),
            store=store,
            progress=progress,
            signature=order.signature,
        )
        inspection = inspection.with_features(order.features)
    except Rejection:
        return None
    return inspection.summary, store.get(keys.blob(inspection.static_digest))
