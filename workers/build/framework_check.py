"""Compares a Keras or TensorFlow model with its conversion on the user's samples.

This is apart from the conversion, so that other samples change neither the model nor its modules.
"""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas import sandbox
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.job.pool_messages import ModelFile
from tinymlaas.contract.job.task_kinds import CompareTask
from tinymlaas.contract.results.quantisation import FloatFormat
from tinymlaas.frameworks import libraries
from tinymlaas.frameworks.conversion import UserSamples
from tinymlaas.frameworks.from_tensorflow import compare_on_samples
from tinymlaas.samples.user_files.excerpts import UserFile
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished, write_derived_record
from tinymlaas.system import guardian
from tinymlaas.system.startup import module_names
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.model_inspection import preload_tensorflow


class _StoredComparison(Model):
    compared_samples: int


def compare_with_cache(
    work: CompareTask, load: Callable[[ModelFile], UserFile], service: str, bench: BuildTools
) -> int:
    """Return on how many of the task's samples the model and its conversion agree.

    Raises:
        Rejection: the two differ, or TensorFlow is not installed.
        CompilerCrashed: a library crashed, or went beyond a limit.
    """
    used = libraries.require_libraries(FloatFormat.KERAS)
    facts = {"work": work.model_dump(mode="json"), "service": service, "libraries": used}
    key = keys.quantisation_outcome(digest_of(facts))
    if (stored := read_finished(bench.store, key, _StoredComparison)) is not None:
        return stored.compared_samples
    samples = UserSamples.from_files(map(load, work.samples), work.sensor, work.shapes)
    if not samples.files:
        return 0
    bench.progress.stage("model", "comparing on your samples")
    with guardian.scratch_folder("compare") as scratch:
        count = sandbox.call(
            compare_on_samples,
            load(work.model).data or b"",
            samples,
            step=sandbox.WorkKind.QUANTISE,
            log=scratch / "log",
            what="comparing the model with Keras",
            preload=module_names(preload_tensorflow),
        )
    bench.progress.end("model", "compared")
    record = _StoredComparison(compared_samples=count)
    write_derived_record(bench.store, key, record, work.model.digest)
    return count
