"""Measures what a finished module has lost against the original model, in its simulator."""

from __future__ import annotations

import io
from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compression import judging
from tinymlaas.compression.judging import Checking
from tinymlaas.contract.compression import Measure
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.jobs import CandidateJob
from tinymlaas.contract.pool_messages import MeasuredLoss, Measuring
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import dequantised
from tinymlaas.models.samples.labels import confusion
from tinymlaas.models.samples.sandboxed import read_samples
from tinymlaas.models.user_files.excerpts import UserFile
from tinymlaas.module.archive import read_archive
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import Accuracy, accuracy_key
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.verify.reference import budget
from tinymlaas.verify.replay.archive_run import ends_of, run_archive
from tinymlaas.workers.build.candidate import Workbench

_RUNS = 150  # of `budget.given` samples each: a few minutes of simulation
_RUNS_AT_ONCE = 6


def encoded(checking: Checking) -> bytes:
    """Return the original's outputs, and on which samples, as an .npz file."""
    facts = [checking.of_data, list(Measure).index(checking.measure), checking.output]
    arrays = {"facts": np.array(facts, np.int64), "indices": checking.indices}
    arrays |= {f"output{number}": each for number, each in enumerate(checking.expected)}
    if checking.spec is not None:
        arrays["spec"] = np.frombuffer(checking.spec.model_dump_json().encode(), np.uint8)
    arrays |= {} if checking.labels is None else {"labels": checking.labels}
    file = io.BytesIO()
    np.savez(file, allow_pickle=False, **arrays)
    return file.getvalue()


def _decoded(data: bytes) -> Checking:
    with np.load(io.BytesIO(data), allow_pickle=False) as arrays:
        of_data, measure, output = arrays["facts"].tolist()
        outputs = sum(name.startswith("output") for name in arrays.files)
        spec = arrays.get("spec")
        return Checking(
            of_data=bool(of_data),
            indices=arrays["indices"],
            labels=arrays.get("labels"),
            expected=[arrays[f"output{number}"] for number in range(outputs)],
            measure=list(Measure)[measure],
            output=output,
            spec=None if spec is None else TensorSpec.model_validate_json(spec.tobytes()),
        )


def loss_of(
    module: str,
    job: CandidateJob,
    files: Sequence[UserFile],
    asked: Measuring,
    service: str,
    bench: Workbench,
) -> MeasuredLoss:
    """Return the stored loss of `module` (a digest), which `job` has built, or measure it.

    The first of `files` has the samples to judge by, and the last the calibration samples.

    Raises:
        Failure: the module crashed, or a tool failed.
        StoreError: the module or the original's outputs are missing from the store.
    """
    facts = {"loss": module, "checking": asked.checking, "service": service}
    key = keys.accuracy(bench.pool, digest_of(facts | {"files": [each.digest for each in files]}))
    found = read_finished(bench.store, key, MeasuredLoss)
    if found is None:
        checking = _decoded(bench.store.get(keys.blob(asked.checking)))
        found = _measured(
            module, job, files[0 if checking.of_data else -1], checking, service, bench
        )
        bench.store.put_if_absent(key, found.model_dump_json().encode())
    remarks = (*found.remarks, *judging.remarks(found.loss, asked.most))
    return found.model_copy(update={"remarks": remarks})


def _measured(
    module: str,
    job: CandidateJob,
    file: UserFile,
    whole: Checking,
    service: str,
    bench: Workbench,
) -> MeasuredLoss:
    archive = read_archive(bench.store.get(keys.module_archive(module)))
    ends, each = ends_of(archive), budget.given(job.task.summary, job.task.target)
    checking = _spread(whole, _RUNS * each)
    loaded = read_samples(file, ends)
    if len(loaded.samples) <= checking.indices.max():
        raise Failure(f"{file.name} has fewer samples for the module than for the original")
    samples = [loaded.samples[number] for number in checking.indices]
    outputs: list[Sequence[Array]] = []
    for first in range(0, len(samples), _RUNS_AT_ONCE * each):
        bench.progress.stage(module[:12], f"measuring the loss: {first:,} of {len(samples):,}")
        part = samples[first : first + _RUNS_AT_ONCE * each]
        cache, runners = bench.toolchain_cache, bench.compilers.get
        outputs += run_archive(archive, part, cache, sequence=False, runners=runners).outputs
    got = [list(map(dequantised, sample, ends.outputs)) for sample in outputs]
    loss = judging.loss(checking, got)
    if loss.accuracy is not None and loaded.labels is not None and len(got) == len(loaded.labels):
        # For the report's confusion matrix, as a job without a limit on the loss stores it.
        judged = (loaded.judged(outputs), checking.labels, ends.outputs[loaded.output])
        known = {"module": module, "data": file.digest, "samples": len(got)}
        found = Accuracy(**known, accuracy=loss.accuracy, confusion=confusion(*judged))
        key = accuracy_key(module, file.digest, service, bench.pool)
        bench.store.put_if_absent(key, found.model_dump_json().encode())
    cut = f"the simulator has time for {len(got):,} of the {len(whole.indices):,} samples"
    return MeasuredLoss(
        loss=loss,
        max_error=max(_errors(checking.expected, got)),
        remarks=(cut,) if len(got) < len(whole.indices) else (),
    )


def _spread(checking: Checking, most: int) -> Checking:
    """Return up to `most` of the samples, from all over them: they may be sorted."""
    total = len(checking.indices)
    taken = np.arange(min(most, total)) * total // min(most, total)
    return replace(
        checking,
        indices=checking.indices[taken],
        labels=None if checking.labels is None else checking.labels[taken],
        expected=[each[taken] for each in checking.expected],
    )


def _errors(expected: Sequence[Array], got: Sequence[Sequence[Array]]) -> Iterator[float]:
    """Yield the largest difference of each output, as a share of the original's range."""
    for number, right in enumerate(each.astype(np.float64) for each in expected):
        made = np.stack([sample[number] for sample in got]).reshape(right.shape)
        yield float(np.abs(made - right).max() / (np.ptp(right) or 1.0))
