"""Measures how much accuracy a compressed module has lost compared with the original model.

A "call" is one inference. A "run" is as many calls as one simulation has time for, which is
`budget.user_count`. A stream's history is the calls that one of its outputs depends on; its size is
None if all earlier calls count. The held-out set has the samples that compression has not used,
with the original model's outputs for them; the name `checking` refers to it too.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import Failure, MachineFault, UsageError
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.job.pool_messages import MeasuredLoss, Measuring
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.evaluation import Criteria, OutputMeaning
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.module.compression import Loss
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.limits import largest_error
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.truth import Truth, TruthKind
from tinymlaas.data.samples import load_module_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array
from tinymlaas.models.predicted_classes import confusion_counts
from tinymlaas.models.quantising import to_real_values
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.replay.archive_run import get_io_tensors, run_archive
from tinymlaas.module.verify.replay.evaluating import is_logit
from tinymlaas.module.verify.replay.sources_run import HostLibrary
from tinymlaas.module.verify.run import RunResult
from tinymlaas.prepare.compression import judging
from tinymlaas.prepare.compression.judging import HeldOutSet
from tinymlaas.prepare.quantise.network_inputs import history_in_calls
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import Accuracy, accuracy_key
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.targets.cores import record_of
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.compiling.calibration_samples import find_unseen
from tinymlaas.workers.build.evaluation.task_loss import list_seen_samples

_MAX_RUNS = 150  # of `budget.user_count` samples each: a few minutes of simulation
_RUNS_AT_ONCE = 6  # the runs that one start of the simulator takes together
_MIN_SAMPLES = 8  # at least this many are simulated, however long that takes
_MAX_CROSS_CHECKED = 50  # samples on which the host build must match the simulator
# Above this many runs, a host build is tried instead of the simulator. They take about half a
# minute: the first number in QEMU, and the second in the slow simulators of small cores.
_HOST_BUILD_ABOVE_RUNS = 30
_HOST_BUILD_ABOVE_SLOW_RUNS = 1

Tensors = Sequence[Sequence[Array]]


class _OutputInterpretation(Model):
    """What is needed to interpret a model's outputs: meanings, class names, window overlap."""

    meanings: tuple[OutputMeaning, ...] = ()
    classes: tuple[str, ...] = ()
    # In how many samples each reading is, if they are sliding windows.
    overlap: float = 1.0
    # The kind of the right answers, if they are more than one class each, and their `Truth.frame`.
    truth: TruthKind | None = None
    frame: tuple[int, ...] = ()
    # The original model's anomaly threshold.
    threshold: float | None = None
    # What the file of a detector says of its outputs.
    graph_facts: GraphFacts | None = omittable(None)
    # The layout of its described heads.
    box_layout: BoxLayout | None = omittable(None)


def encode_original_outputs(checking: HeldOutSet) -> bytes:
    """Serialise the original model's outputs and the sample indices as an .npz file.

    The array `facts` holds whether the samples are from ``--data``, an unused number, and the
    position of the labelled output.
    """
    context = checking.context
    truth = context.truth
    understanding = _OutputInterpretation(
        meanings=checking.meanings,
        classes=tuple(context.classes),
        overlap=context.overlap,
        truth=truth and truth.kind,
        frame=truth.frame if truth else (),
        threshold=context.original_threshold,
        graph_facts=context.graph_facts,
        box_layout=context.box_layout,
    )
    arrays = {
        "facts": np.array([checking.of_data, 0, context.labelled_output], np.int64),
        "indices": checking.indices,
        **{f"output{number}": output for number, output in enumerate(checking.expected)},
    }
    for name, array in (
        ("labels", context.labels),
        ("signal", context.signal),
        ("groups", context.groups),
        ("truth", truth.values if truth else None),
    ):
        if array is not None:
            arrays[name] = array
    for name, model in (("spec", checking.spec), ("understanding", understanding)):
        if model is not None:
            arrays[name] = np.frombuffer(model.model_dump_json().encode(), np.uint8)
    file = io.BytesIO()
    np.savez(file, allow_pickle=False, **arrays)
    return file.getvalue()


def decode_outputs(data: bytes, outputs: Sequence[str], criteria: Criteria) -> HeldOutSet:
    """Load the original model's outputs from the .npz file that `encode_original_outputs` wrote.

    `outputs` are the names of the module's outputs.
    """
    with np.load(io.BytesIO(data), allow_pickle=False) as arrays:
        of_data, _, labelled = arrays["facts"].tolist()
        interpretation = _OutputInterpretation.model_validate_json(
            arrays["understanding"].tobytes(), extra="ignore"
        )
        context = Context(
            outputs=outputs,
            stated=criteria.meanings,
            labels=arrays.get("labels"),
            labelled_output=labelled,
            classes=interpretation.classes,
            signal=arrays.get("signal"),
            overlap=interpretation.overlap,
            groups=arrays.get("groups"),
            original_threshold=interpretation.threshold,
            graph_facts=interpretation.graph_facts,
            box_layout=interpretation.box_layout,
            truth=Truth(interpretation.truth, arrays["truth"], interpretation.frame)
            if interpretation.truth
            else None,
        )
        spec = arrays.get("spec")
        return HeldOutSet(
            of_data=bool(of_data),
            indices=arrays["indices"],
            expected=[arrays[f"output{number}"] for number in range(len(outputs))],
            context=context,
            meanings=interpretation.meanings,
            spec=None if spec is None else TensorSpec.model_validate_json(spec.tobytes()),
        )


def plan_loss(
    module: str,
    job: CandidateJob,
    files: Sequence[UserFile],
    measuring: Measuring,
    service: str,
    tools: BuildTools,
    criteria: Criteria,
) -> CachedWork[MeasuredLoss]:
    """Return the work of measuring a module's accuracy loss against the original model.

    `module` is the digest of what `job` has built, and `service` the version of our software.
    `measuring` names the stored outputs of the original, and has the limit on the loss (`most`).

    The first of `files` has the samples to judge by, and the last the calibration samples.

    The work raises:
        Failure: the module crashed, or a tool failed.
        StoreError: the module or the original's outputs are missing from the store.
    """
    facts = {"loss": module, "checking": measuring.checking, "service": service} | criteria.facts()
    key = keys.accuracy(
        tools.pool, digest_of(facts | {"files": [user_file.digest for user_file in files]})
    )

    def measure() -> MeasuredLoss:
        archive = read_archive(tools.store.get(keys.module_archive(module)))
        names = [spec.name for spec in get_io_tensors(archive).outputs]
        held_out = decode_outputs(tools.store.get(keys.blob(measuring.checking)), names, criteria)
        if (threshold := read_record(archive).anomaly_threshold) is not None:
            context = replace(held_out.context, header_threshold=threshold.value)
            held_out = replace(held_out, context=context)
        file = files[0 if held_out.of_data else -1]
        if calibration_samples := list_seen_samples(job, files[-1], tools):
            held_out = _without_seen_samples(held_out, archive, file, calibration_samples)
        return _measure_loss(module, archive, job, file, held_out, service, tools, criteria)

    def add_remarks(measurement: MeasuredLoss) -> MeasuredLoss:
        doubts = judging.check_limits(measurement.loss, criteria).doubts
        remarks = (
            *measurement.remarks,
            *judging.sample_size_warnings(measurement.loss, measuring.most),
            *doubts,
        )
        return measurement.model_copy(update={"remarks": remarks})

    reads = [keys.module_archive(module), keys.blob(measuring.checking)]
    return CachedWork(key, MeasuredLoss, measure, reads=reads, annotate=add_remarks)


def _without_seen_samples(
    held_out: HeldOutSet, archive: Archive, file: UserFile, calibration_samples: Tensors
) -> HeldOutSet:
    """Leave out the samples with which the module's compiler has calibrated."""
    tensors = get_io_tensors(archive)
    unseen = find_unseen(
        load_module_samples(archive.manifest, file, tensors).samples,
        calibration_samples,
        tensors.inputs,
    )
    if not (unseen_positions := np.flatnonzero(np.isin(held_out.indices, unseen))).size:
        raise UsageError(
            f"{archive.manifest.compiler.name} has calibrated with all samples, so none is left "
            "to measure its loss from quantisation: give others as --data"
        )
    return held_out.select_subset(unseen_positions)


def _measure_loss(
    module: str,
    archive: Archive,
    job: CandidateJob,
    file: UserFile,
    all_held_out: HeldOutSet,
    service: str,
    tools: BuildTools,
    criteria: Criteria,
) -> MeasuredLoss:
    """Run the module on the held-out samples of `file`, and compare it with the original model.

    If the simulator would take long, a host build of the module runs them. If there is none that
    matches the simulator, only as many samples are used as the simulator has time for.
    """
    manifest = archive.manifest
    tensors = get_io_tensors(archive)
    samples_per_run = budget.user_count(job.task)
    loaded = load_module_samples(manifest, file, tensors)
    if len(loaded.samples) <= all_held_out.indices.max():
        raise Failure(
            f"{file.name} has fewer samples for the module than for the original. "
            "Please report this bug"
        )
    runner = _SampleRunner(archive, loaded.samples, samples_per_run, tools, loaded.starts)
    slow = record_of(job.task.target.core).slowness > 1
    held_out = all_held_out
    outputs = None
    remarks = tuple[str, ...]()
    # Use a host build if the simulator would take too long, or else as many samples as it manages.
    if (
        len(runner.calls_for(all_held_out.indices))
        > (_HOST_BUILD_ABOVE_SLOW_RUNS if slow else _HOST_BUILD_ABOVE_RUNS) * samples_per_run
    ):
        outputs = runner.run_host_build(all_held_out.indices)
    if outputs is not None:
        remarks = (
            f"the loss was measured with the module's C on the machine that compiled; on "
            f"{len(runner.cross_check_samples):,} of the samples the simulator gave the same bytes",
        )
    else:
        held_out = all_held_out.select_subset(
            runner.select_within_time_budget(all_held_out.indices)
        )
        outputs = runner.run_in_simulator(held_out.indices)
        if len(outputs) < len(all_held_out.indices):
            remarks = (
                f"to keep the simulation short, the loss was measured on {len(outputs):,} of "
                f"{len(all_held_out.indices):,} samples",
            )
    real_outputs = [list(map(to_real_values, sample, tensors.outputs)) for sample in outputs]
    loss = judging.measure_loss(held_out, real_outputs, criteria.limits)
    if (
        loss.accuracy is not None
        and loaded.labels is not None
        and len(real_outputs) == len(loaded.labels)
    ):
        # For the report's confusion matrix, as a job without a limit on the loss stores it.
        scores = [sample[loaded.output] for sample in outputs]
        logit = is_logit(loss.evaluation, loaded.output)
        matrix = confusion_counts(
            scores, held_out.context.labels, tensors.outputs[loaded.output], logit=logit
        )
        identity = {"module": module, "data": file.digest, "samples": len(real_outputs)}
        accuracy = Accuracy(
            **identity, accuracy=loss.accuracy, confusion=matrix, evaluation=loss.evaluation
        )
        key = accuracy_key(
            module,
            file.digest,
            service,
            tools.pool,
            meanings=criteria.meanings,
            limits=criteria.limits,
        )
        tools.store.put_if_absent(key, accuracy.model_dump_json().encode())
    error = _max_relative_error(loss, held_out.expected, real_outputs)
    # This confirms to the scheduler that the module's features and stream were part of the run.
    played = manifest.stream is not None or manifest.front_end is not None
    return MeasuredLoss(loss=loss, max_error=error, remarks=remarks, played=played)


@dataclass(frozen=True)
class _SampleRunner:
    """Runs a module on chosen samples, and on the earlier calls that a stream needs for them.

    Attributes:
        calls: The inputs of every inference, in order.
        each: How many inferences one run of the simulator has time for.
        starts: The indices of the calls before which the module is reset.
    """

    archive: Archive
    calls: Tensors
    each: int
    tools: BuildTools
    starts: Sequence[int] = ()

    @property
    def _history_size(self) -> int | None:
        return history_in_calls(self.archive.manifest.stream, self.archive.manifest.front_end)

    def calls_for(self, sample_indices: Array) -> Array:
        """Return the inferences to run for these samples' outputs, including a stream's history."""
        if self._history_size is None:
            return np.arange(sample_indices.max() + 1)
        return np.unique(np.maximum(sample_indices[:, None] - np.arange(self._history_size), 0))

    def select_within_time_budget(self, sample_indices: Array) -> Array:
        """Return the positions in `sample_indices` that the simulator has time to run."""
        if self._history_size is None:  # its state cannot be carried from one run to the next
            count = max(int((sample_indices < _RUNS_AT_ONCE * self.each).sum()), _MIN_SAMPLES)
            return np.arange(min(count, len(sample_indices)))
        if len(self.calls_for(sample_indices)) <= _MAX_RUNS * self.each:
            return np.arange(len(sample_indices))
        return _even_indices(
            len(sample_indices), max(_MAX_RUNS * self.each // self._history_size, _MIN_SAMPLES)
        )

    @property
    def cross_check_samples(self) -> Array:
        """The samples on which the module's host build is cross-checked against the simulator."""
        count = min(self.each, _MAX_CROSS_CHECKED)
        if self._history_size is None:
            return np.arange(min(count, len(self.calls)))
        return _even_indices(len(self.calls), max(min(self.each // self._history_size, count), 1))

    def run_in_simulator(self, sample_indices: Array) -> Tensors:
        """Run the module in its simulator, and return its outputs for `sample_indices`."""
        archive = self.archive
        tools = self.tools
        run = partial(
            run_archive,
            archive,
            cache=tools.toolchain_cache,
            sequence=archive.manifest.is_streaming,
            runners=tools.compilers.get,
        )
        return self._run_in_batches(run, sample_indices, _RUNS_AT_ONCE * self.each)

    def run_host_build(self, sample_indices: Array) -> Tensors | None:
        """Return the module's outputs from a fast host build of its C sources, or None.

        The host build is used only if it matches the simulator bit for bit on some samples.
        """
        manifest = self.archive.manifest
        verification = self.archive.manifest.verification
        if (
            not (verification and verification.numerics.bit_exact)
            or manifest.target.accelerator
            or manifest.chip
        ):
            return None
        try:
            if (built := HostLibrary.of(self.archive)) is None:
                return None
            run = partial(built.run, cache=self.tools.toolchain_cache)
            host_outputs = self._run_in_batches(
                run, self.cross_check_samples, _MAX_RUNS * self.each
            )
            outputs = self._run_in_batches(run, sample_indices, _MAX_RUNS * self.each)
        except MachineFault:  # falling back would store a loss measured on fewer samples
            raise
        except Failure:  # the module's C works only on its own core
            return None
        pairs = zip(host_outputs, self.run_in_simulator(self.cross_check_samples), strict=True)
        return outputs if all(all(map(np.array_equal, *pair)) for pair in pairs) else None

    def _run_in_batches(
        self, run: Callable[..., RunResult], sample_indices: Array, max_calls: int
    ) -> Tensors:
        """Return the outputs for `sample_indices`, from runs of up to about `max_calls` calls."""
        samples_per_batch = (
            len(sample_indices)
            if self._history_size is None
            else max(max_calls // self._history_size, 1)
        )
        outputs: list[Sequence[Array]] = []
        for first in range(0, len(sample_indices), samples_per_batch):
            stage = f"measuring the loss: {first:,} of {len(sample_indices):,}"
            self.tools.progress.stage(self.archive.digest[:12], stage)
            batch_indices = sample_indices[first : first + samples_per_batch]
            calls = self.calls_for(batch_indices)
            resets = np.flatnonzero(np.isin(calls, self.starts)).tolist()
            batch_outputs = run([self.calls[number] for number in calls], resets=resets).outputs
            outputs += [
                batch_outputs[position] for position in np.searchsorted(calls, batch_indices)
            ]
        return outputs


def _even_indices(total: int, max_count: int) -> Array:
    """Return up to `max_count` evenly spaced indices below `total`, since samples may be sorted."""
    return np.arange(min(max_count, total)) * total // min(max_count, total)


def _max_relative_error(loss: Loss, expected: Sequence[Array], module_outputs: Tensors) -> float:
    """Return a module's largest output error, as a fraction of the original model's range.

    The evaluation has it for each single value, but not for the outputs of a classifier.
    """
    errors = [largest_error(loss.evaluation) if loss.evaluation else 0.0]
    for number, original in enumerate(output.astype(np.float64) for output in expected):
        actual = np.stack([sample[number] for sample in module_outputs]).reshape(original.shape)
        errors.append(float(np.abs(actual - original).max() / (np.ptp(original) or 1.0)))
    return max(errors)
