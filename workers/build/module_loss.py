"""Measures what a finished module has lost against the original model."""

from __future__ import annotations

import io
from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compression import judging
from tinymlaas.compression.judging import Checking
from tinymlaas.contract.compiler_names import NATIVE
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
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import Accuracy, accuracy_key
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.targets.cores import record_of
from tinymlaas.verify.reference import budget
from tinymlaas.verify.replay.archive_run import ends_of, run_archive
from tinymlaas.verify.replay.sources_run import HostLibrary
from tinymlaas.workers.build.candidate import Workbench

_RUNS = 150  # of `budget.given` samples each: a few minutes of simulation
_RUNS_AT_ONCE = 6
_MOST_TWICE = 50  # samples that both the module's C here and the simulator run
_FEW_RUNS, _FEW_SLOW_RUNS = 30, 1  # half a minute in QEMU, and in the simulators of small cores

Tensors = Sequence[Sequence[Array]]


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
    ends, each = ends_of(archive), budget.given(job.task)
    loaded = read_samples(file, ends)
    if len(loaded.samples) <= whole.indices.max():
        raise Failure(f"{file.name} has fewer samples for the module than for the original")
    slow = record_of(job.task.target.core).slowness > 1
    checking, outputs = whole, None
    if len(whole.indices) > (_FEW_SLOW_RUNS if slow else _FEW_RUNS) * each:
        outputs = _by_sources(archive, [loaded.samples[n] for n in whole.indices], each, bench)
    remark = (
        f"the loss was measured with the module's C on the machine that compiled; on "
        f"{min(each, _MOST_TWICE):,} of the samples the simulator gave the same bytes"
    )
    if outputs is None:
        checking = _spread(whole, _RUNS * each)
        outputs = _simulated(archive, [loaded.samples[n] for n in checking.indices], each, bench)
        remark = f"the simulator has time for {len(outputs):,} of {len(whole.indices):,} samples"
        remark *= len(outputs) < len(whole.indices)
    got = [list(map(dequantised, sample, ends.outputs)) for sample in outputs]
    loss = judging.loss(checking, got)
    if loss.accuracy is not None and loaded.labels is not None and len(got) == len(loaded.labels):
        # For the report's confusion matrix, as a job without a limit on the loss stores it.
        judged = (loaded.judged(outputs), checking.labels, ends.outputs[loaded.output])
        known = {"module": module, "data": file.digest, "samples": len(got)}
        found = Accuracy(**known, accuracy=loss.accuracy, confusion=confusion(*judged))
        key = accuracy_key(module, file.digest, service, bench.pool)
        bench.store.put_if_absent(key, found.model_dump_json().encode())
    error = max(_errors(checking.expected, got))
    return MeasuredLoss(loss=loss, max_error=error, remarks=(remark,) if remark else ())


def _simulated(archive: Archive, samples: Tensors, each: int, bench: Workbench) -> Tensors:
    outputs: list[Sequence[Array]] = []
    for first in range(0, len(samples), _RUNS_AT_ONCE * each):
        bench.progress.stage(
            archive.digest[:12], f"measuring the loss: {first:,} of {len(samples):,}"
        )
        part = samples[first : first + _RUNS_AT_ONCE * each]
        cache, runners = bench.toolchain_cache, bench.compilers.get
        outputs += run_archive(archive, part, cache, sequence=False, runners=runners).outputs
    return outputs


def _by_sources(archive: Archive, samples: Tensors, each: int, bench: Workbench) -> Tensors | None:
    """Return the outputs of the module's C here, if it equals the module on some samples."""
    proof = archive.manifest.verification
    if proof is None or not proof.numerics.bit_exact or archive.manifest.compiler.name != NATIVE:
        return None
    bench.progress.stage(archive.digest[:12], "measuring the loss")
    outputs: list[Sequence[Array]] = []
    try:
        if (built := HostLibrary.of(archive)) is None:
            return None
        for first in range(0, len(samples), _RUNS * each):
            part = samples[first : first + _RUNS * each]
            outputs += built.run(part, bench.toolchain_cache).outputs
    except Failure:  # its C is for its own core alone
        return None
    count = min(each, _MOST_TWICE)
    some = [number * len(samples) // count for number in range(count)]
    simulated = _simulated(archive, [samples[number] for number in some], each, bench)
    pairs = zip((outputs[number] for number in some), simulated, strict=True)
    return outputs if all(all(map(np.array_equal, *pair)) for pair in pairs) else None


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
