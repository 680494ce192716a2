"""Runs a module on samples in a simulator, and returns its answers as a framework would."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from os import PathLike
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.client.inference.batches import BatchRunner
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import TaskName
from tinymlaas.contract.models.heads import Head
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import join_names
from tinymlaas.data.evaluate.box_decoder import BoxLimits
from tinymlaas.data.evaluate.evaluation import stack_outputs
from tinymlaas.data.samples import ModelTensors, pack_for_module
from tinymlaas.models import class_names
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import real_values
from tinymlaas.module.archive import Archive
from tinymlaas.module.boxes import require_decoder
from tinymlaas.module.verify.replay import archive_run
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.settings import from_environment

_PICTURE_SUFFIXES = (".png", ".jpg", ".jpeg")
# The outputs of a converted estimator for which its `predict` has one number a sample.
_LABEL = "label"
_VALUES = "values"
_ONE_CLASS_TASKS = (None, TaskName.BINARY, TaskName.MULTI_CLASS)


def predict(
    archive: Archive,
    samples: Any,
    runners: archive_run.Runners,
    *,
    output: str | int | None,
    sequence: bool,
    headings: Sequence[str],
    task: TaskName | None,
    box_limits: BoxLimits | None = None,
) -> tuple[Any, Sequence[str]]:
    """Return what `CompiledModel.predict` does, and remarks on how the samples were read.

    `headings` are those of the table that the module was compiled with, and `task` is that of its
    first output, if it is known. With `box_limits`, the answers are a detector's boxes.

    Raises:
        UsageError: there is no such `output`, or the samples do not go with the module.
    """
    tensors = archive_run.get_io_tensors(archive)
    tensors = replace(tensors.with_columns(None, headings), any_labels=True)
    output_index = None if output is None else _find_output(tensors.outputs, output)
    decoder = box_limits and require_decoder(archive)
    configure_sandbox()
    sequence = sequence or archive.manifest.is_streaming
    cache = from_environment().toolchain_cache
    run = partial(archive_run.run_archive, archive, cache=cache, sequence=sequence, runners=runners)
    paths = _list_paths(samples)
    if sequence and len(paths) > 1 and not archive.manifest.is_streaming:
        raise UsageError(
            "a list of files cannot be run as one sequence of calls: put them in a folder, and "
            "give its path"
        )
    packed = None if paths else pack_for_module(samples, "samples", tensors)
    runner = BatchRunner(archive.manifest, tensors, run, None, sequence, Silent())
    files = [packed.file] if packed else paths
    outcomes = [runner.run_on_data(file, None) for file in files]
    sample_outputs = [outputs for outcome in outcomes for outputs in outcome.ran.outputs]
    # A single sample that was not given as a batch gets its answer without a batch axis too.
    is_single = len(sample_outputs) == 1 and packed and packed.lacks_batch_axis(tensors.inputs[0])
    if decoder and box_limits:
        box_lists = [list(decoder.decode(outputs, box_limits)) for outputs in sample_outputs]
        values: list[Any] = [box_lists[0] if is_single else box_lists]
    else:
        values = list(map(_to_rows, stack_outputs(sample_outputs), tensors.outputs))
        if output_index is not None:
            values = [values[output_index]]
        elif (classes := _find_classes(values, tensors, task)) is not None:
            values = [classes]
        if is_single:
            values = [rows[0] if rows.ndim > 1 else rows[0].item() for rows in values]
    remarks = list(packed.remarks if packed else ())
    remarks += [remark for outcome in outcomes for remark in outcome.loaded.remarks]
    if not sequence and len(sample_outputs) > 1 and archive.manifest.stateful:
        remarks.append(
            "the module keeps state and was reset before each sample: give --sequence if the "
            "samples form one sequence"
        )
    return (values[0] if len(values) == 1 else tuple(values)), remarks


def _list_paths(samples: Any) -> list[Path]:
    """Return the files or folders that `samples` names; none if it holds the samples itself."""
    if isinstance(samples, str | PathLike):
        return [Path(samples)]
    # Other texts in a list are the cells of a row.
    is_path_list = isinstance(samples, list | tuple) and all(
        isinstance(sample, PathLike)
        or (isinstance(sample, str) and sample.lower().endswith(_PICTURE_SUFFIXES))
        for sample in samples
    )
    return list(map(Path, samples)) if is_path_list else []


def _find_output(outputs: Sequence[TensorSpec], name_or_number: str | int) -> int:
    names = [output.name for output in outputs]
    if name_or_number in names:
        return names.index(str(name_or_number))
    if isinstance(name_or_number, int) and 0 <= name_or_number < len(names):
        return name_or_number
    raise UsageError(
        f"the module has no output {str(name_or_number)[:80]!r}: give its number from 0, or one of "
        f"{join_names([name[:80] for name in names])}"
    )


def _to_rows(stored: Array, spec: TensorSpec) -> Array:
    """Return an output's real values with a row for each sample, in place of its batch of one."""
    values = real_values(stored, spec)
    if spec.size == 1 and (spec.name == _VALUES or _holds_class(spec)):
        return values.reshape(-1)
    return values[:, 0] if spec.shape[:1] == (1,) else values


def _holds_class(spec: TensorSpec) -> bool:
    return spec.size == 1 and spec.quantization is None and "int" in spec.dtype


def _find_classes(values: Sequence[Array], tensors: ModelTensors, task: TaskName | None) -> Any:
    """Return each sample's class as the user calls it; None if the module is no classifier."""
    first = tensors.outputs[0]
    names = tensors.classes
    is_only_output = len(tensors.outputs) == 1
    # The output is the position of the class among the names.
    if first.name.endswith(class_names.INDEX_SUFFIX) and names:
        return np.array(names)[values[0]]
    # The output is the label itself, an integer.
    if _holds_class(first) and (is_only_output or first.name.endswith(_LABEL)):
        if not names or class_names.are_output_numbers(names, tensors.outputs):
            return values[0]
        name_by_number = class_names.display_names(names, tensors.outputs, set(values[0].tolist()))
        return np.array([name_by_number[number] for number in values[0].tolist()])
    has_open_split = first.size == 1 and tensors.head is Head.SIGNED
    if not names or not is_only_output or has_open_split or task not in _ONE_CLASS_TASKS:
        return None
    # The output has scores: a single one for two classes, or else one for each class.
    scores = values[0].reshape(len(values[0]), -1)
    if first.size == 1 and len(names) == 2:  # split as the header's `best_class` does
        is_second_class = scores[:, 0] > 0 if tensors.head is Head.LOGIT else scores[:, 0] >= 0.5
        return np.array(names)[is_second_class.astype(int)]
    return np.array(names)[scores.argmax(axis=1)] if first.size == len(names) else None
