"""Compares a Keras or TensorFlow model with its conversion on the user's samples.

This is apart from the conversion, so that other samples change neither the model nor its modules.
"""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas import sandbox
from tinymlaas.contract.base import Model
from tinymlaas.contract.job.pool_messages import ModelFile
from tinymlaas.contract.job.task_kinds import CompareTask
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.prepare.frameworks.conversion import UserSamples
from tinymlaas.prepare.frameworks.from_tensorflow import compare_on_samples
from tinymlaas.system import guardian
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.inspection.model_inspection import TENSORFLOW_MODULES


class StoredComparison(Model):
    """The stored result of a comparison."""

    compared_samples: int


def compare_with_conversion(
    work: CompareTask, load: Callable[[ModelFile], UserFile], tools: BuildTools
) -> StoredComparison:
    """Return on how many of the task's samples the model and its conversion agree.

    Raises:
        Rejection: the two differ.
        CompilerCrashed: a library crashed, or went beyond a limit.
    """
    samples = UserSamples.from_files(
        map(load, work.samples), work.sensor, work.shapes, work.features, work.stream
    )
    if not samples.files:
        return StoredComparison(compared_samples=0)
    tools.progress.stage("model", "comparing on your samples")
    with guardian.scratch_folder("compare") as scratch:
        count = sandbox.call(
            compare_on_samples,
            load(work.model).data or b"",
            samples,
            step=sandbox.WorkKind.QUANTISE,
            log=scratch / "log",
            what="comparing the model with Keras",
            preload=TENSORFLOW_MODULES,
        )
    tools.progress.end("model", "compared")
    return StoredComparison(compared_samples=count)
