"""Chooses the `meaning` and `task` bytes of an image's header, which describe its first output.

The meaning tells a device whether that output holds probabilities, logits or other values, and so
what to count. The task tells a rollout how to judge it. The codes are the keys of `image.MEANINGS`
and `image.TASKS`, and 0 means unknown. A map is an output with values for each position, such as a
segmentation.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import Meaning, OutputMeaning, TaskName
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.data.evaluate.meanings import Context, infer_meanings, squeeze_inner
from tinymlaas.models.quantising import to_real_values
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.module.image import MEANINGS, TASKS, Image

_NUMBERS = {meaning: number for number, meaning in MEANINGS.items()}
_TASK_NUMBERS = {task: number for number, task in TASKS.items()}
_TASKS_OF_MAPS = (TaskName.SEGMENTATION, TaskName.PEAKS, TaskName.MULTI_LABEL)
_STATED_TASKS = {
    Meaning.MULTI_LABEL: TaskName.MULTI_LABEL,
    Meaning.HEATMAP: TaskName.PEAKS,
    Meaning.EMBEDDING: TaskName.EMBEDDING,
}


def _infer_first_output(manifest: ModuleManifest, golden: Vectors) -> tuple[OutputMeaning, int]:
    """Return what the golden test vectors suggest of the first output, and its squeezed rank."""
    first = manifest.outputs[0].spec
    values = to_real_values(golden.outputs[0], first)
    signal = to_real_values(golden.inputs[0], manifest.inputs[0].spec)
    (output_meaning,) = infer_meanings([values], Context([first.name], signal=signal))
    return output_meaning, squeeze_inner(values).ndim


def infer_meaning_code(manifest: ModuleManifest, golden: Vectors) -> int:
    """Infer the meaning's code from the golden test vectors; return 0 if they are ambiguous."""
    if not (manifest.inputs and manifest.outputs and golden.samples):
        return 0
    first = manifest.outputs[0].spec
    (output_meaning, rank) = _infer_first_output(manifest, golden)
    # A device counts one class for each inference, which a map of logits does not have.
    meaning = (
        Meaning.VALUES
        if output_meaning.meaning is Meaning.LOGITS and output_meaning.axis
        else output_meaning.meaning
    )
    # A trained classifier often gives one class for all generated inputs, and its logits then look
    # like values. Calling them values would switch the comparison of its classes off.
    maybe_logits = meaning is Meaning.VALUES and rank <= 2
    if maybe_logits or (meaning is Meaning.CLASS and first.size > 1):
        return 0
    return _NUMBERS[meaning]


def with_inferred_task(image: Image, manifest: ModuleManifest, golden: Vectors) -> Image:
    """Return the image with the task of an output that is a map, whose shape only the module has.

    For other outputs the meaning says all that the golden test vectors can show.
    """
    if not (manifest.inputs and manifest.outputs and golden.samples):
        return image
    output_meaning, rank = _infer_first_output(manifest, golden)
    # The rank includes the axis of the samples, so a plain vector of scores has rank 2.
    is_map = rank > 2 and output_meaning.task in _TASKS_OF_MAPS
    return (
        replace(image, task=_TASK_NUMBERS[output_meaning.task])
        if is_map and output_meaning.task
        else image
    )


def parse_meaning(text: str) -> tuple[Meaning, TaskName | None]:
    """Return the meaning and the task that ``--meaning`` states. Raises UsageError if invalid."""
    if (word := text.strip().lower()) == TaskName.ANOMALY:
        return Meaning.SCORE, TaskName.ANOMALY
    if word not in tuple(Meaning):
        kinds = ", ".join((*Meaning, TaskName.ANOMALY))
        raise UsageError(f"--meaning takes one of {kinds}, not {text[:40]!a}")
    return Meaning(word), None


def with_meaning(image: Image, meaning: Meaning, task: TaskName | None = None) -> Image:
    """Return the image with this meaning, and with the `task` that is given or follows from it."""
    task = task or _STATED_TASKS.get(meaning)
    current_task = TASKS.get(image.task)
    number = _NUMBERS[meaning.of_numbers]
    # The word "logits" does not say that they are a map's, which the image may know.
    of_map = current_task in _TASKS_OF_MAPS and meaning in (Meaning.LOGITS, Meaning.PROBABILITIES)
    if task is None and (of_map or number == image.meaning):
        task = current_task
    return replace(image, meaning=number, task=_TASK_NUMBERS[task] if task else 0)
