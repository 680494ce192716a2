"""Makes the constants of a new model for a stored updatable module, and verifies them with it.

An updatable module can take new weights without new code; its constants are these weights, encoded.
Verification runs the module's stored library, and not newly generated code. So the result holds for
the devices that have this module, even if our kernels have changed since. The checks are the same
as in a build.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas import sandbox
from tinymlaas.contract.errors import Failure, UnsupportedModel
from tinymlaas.contract.front_ends.sensor import RATE_TOLERANCE
from tinymlaas.contract.front_ends.stream import MAX_SMOOTHED
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.module.coverage import VISIBLE_PATH
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.module.timing import WORK_PATH
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models import class_names, input_columns
from tinymlaas.models.column_names import split_name, to_key
from tinymlaas.models.float_origin import was_quantised_from_float
from tinymlaas.models.readings import find_readings
from tinymlaas.module.archive import Archive
from tinymlaas.module.box_self_test import BOX_TEST_PATH
from tinymlaas.module.golden_files import PROVEN_FILE
from tinymlaas.module.golden_vectors import Vectors, encode_golden
from tinymlaas.module.image import Image
from tinymlaas.module.record import class_names_of, encode_record, read_record
from tinymlaas.module.toolchain.footprint import with_stack
from tinymlaas.module.updatable import read_layout, require_updatable
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.replay.archive_run import run_archive
from tinymlaas.module.verify.replay.other_weights import with_constants
from tinymlaas.module.verify.run import RunResult
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.compiling.updatable_code import describe_code
from tinymlaas.workers.build.evaluation.anomaly_threshold import compute_threshold
from tinymlaas.workers.build.evaluation.sample_check import compare_on_samples
from tinymlaas.workers.build.inspection.model_inspection import read_graph_scales
from tinymlaas.workers.build.updates.image_of_weights import (
    Outputs,
    pack_weights,
    require_verified,
    run_with_self_test,
)
from tinymlaas.workers.build.updates.weights_cost import NewWeightsRun, check_cost
from tinymlaas.workers.build.verification.arena_comparison import ArenaView
from tinymlaas.workers.build.verification.detector_boxes import describe_detector, list_real_outputs
from tinymlaas.workers.build.verification.disputed_outputs import blame_the_file_if_disputed
from tinymlaas.workers.build.verification.output_verification import Verifier, promises_exactness
from tinymlaas.workers.build.verification.reference_outputs import (
    fetch_model_files,
    load_or_make_reference,
    make_reference,
)
from tinymlaas.workers.build.verification.undefined_answers import lacks_clamps
from tinymlaas.workers.build.verification.verification_results import PassedVerification
from tinymlaas.workers.compilers.interface import Compiler
from tinymlaas.workers.compilers.native.weights_job import encode_weights

WHO = "weights"  # the name of this step in progress reports
_ADVICE = "compile it as a new module, which needs a firmware update"


@dataclass(frozen=True)
class NewWeights:
    """Verified new weights for an updatable module, with the run that verified them.

    Attributes:
        image: The unsigned weights image.
        notes: Remarks for the user.
        module: The stored module with these weights, only for reading and running.
        error: Its largest error against the model, as a share of the output's range.
        accuracy: Its accuracy on the user's labelled samples.
    """

    image: Image
    module: Archive
    ran: RunResult
    notes: tuple[str, ...] = ()
    error: float | None = None
    accuracy: float | None = None


def make_new_weights(
    stored: Archive,
    job: CandidateJob,
    tools: BuildTools,
    samples: Sequence[UserFile] = (),
    normal: UserFile | None = None,
    max_seconds: float | None = None,
) -> NewWeights:
    """Encode the job's model as new weights for the `stored` module; verify and pack them.

    They are also verified on the user's `samples`. The `normal` ones set an anomaly threshold.
    `max_seconds` replaces the module's limit on the time.

    Raises:
        Rejection: the model does not suit the module; the reason says where, and what to do.
        Failure: the module's code computes wrong numbers with them, or a tool failed.
    """
    require_verified(stored)
    files = fetch_model_files(job, tools.store)
    cache = tools.toolchain_cache
    tools.progress.stage(WHO, "encoding")
    constants = sandbox.call(
        encode_weights,
        read_layout(stored),
        files.static,
        files.summary,
        step=sandbox.WorkKind.COMPILE,
        what="encoding the weights",
    )
    record = _describe_model(stored, job, files.static)
    _check_header_still_holds(stored, record, files.summary)
    module = with_constants(_with_new_metadata(stored, job, record), constants)
    # Only a quantised model that is not promised to be bit-exact needs a second build, which shows
    # the results of its inner layers.
    compiler = tools.compilers.get(job.compiler)
    exact = promises_exactness(compiler.describe(), files.summary, job.task.kernels)
    probe_compiler = compiler if files.quantised and not exact else None
    verdict, inputs, simulation, self_test_outputs = _verify(
        module, job, files, probe_compiler, tools
    )
    _check_box_layout(read_record(stored), record.classes, files, verdict.golden)
    module = _with_results(module, verdict, simulation)
    # Check that the new weights need no more time or stack than is allowed.
    run = NewWeightsRun(stored, module, simulation, cache, inputs if files.summary.trees else ())
    notes = (*verdict.coverage.notes, *check_cost(run, max_seconds))
    error = verdict.numerics.max_rel_error
    if samples:
        checked = compare_on_samples(module, job, samples, tools, shows_layers=bool(probe_compiler))
        notes = (*notes, *checked.remarks)
        error = max(error, checked.numerics.max_rel_error if checked.numerics else 0.0)
    if normal is not None:
        tools.progress.stage(WHO, "scoring the normal samples")
        threshold = _compute_threshold(module, job, files, normal, tools)
        record = record.model_copy(update={"anomaly_threshold": threshold})
        module = replace(module, members={**module.members, **encode_record(record)})
        notes = (*notes, *filter(None, [threshold.doubt]))
    weights_image = pack_weights(module, cache, simulation, self_test_outputs)
    tools.progress.end(WHO, "verified")
    return NewWeights(weights_image, module, simulation, notes, error)


def _describe_model(stored: Archive, job: CandidateJob, model: bytes) -> ModuleRecord:
    """Return a copy of the `stored` module's metadata, updated for a retrained `model`.

    Class names, scales, columns, and the sensor's and detector's settings are replaced.
    """
    old = read_record(stored)
    embedded_classes = class_names.read_embedded(model)
    classes = class_names.UserClassNames.from_names(
        job.classes, embedded_classes
    ) or class_names_of(old)
    code = require_updatable(stored)
    return old.model_copy(
        update={
            "classes": tuple(name.encode(errors="replace").decode() for name in classes),
            "own_classes": tuple(class_names.find_own_names(classes)),
            "from_float": was_quantised_from_float(model),
            "scales": read_graph_scales(job.task.summary, model),
            "detector": job.detector,
            "input_costs": None,  # they were those of the first weights
            "columns": input_columns.read_embedded(model),
            "readings": find_readings(job.task.summary, model, job.sensor),
            "updatable": describe_code(
                code.code_id,
                job,
                model,
                has_test_sequence=code.has_test_sequence,
                saturates=code.saturates,
            ),
        }
    )


def _check_header_still_holds(stored: Archive, new: ModuleRecord, summary: ModelSummary) -> None:
    """Refuse a new model whose tensors, columns, labels or rate differ from the C header's.

    The firmware was compiled with that header, and new weights cannot change it.
    """
    old = read_record(stored)
    manifest = stored.manifest
    inputs, outputs = ([x.spec for x in side] for side in (manifest.inputs, manifest.outputs))
    # An input's name may list the table columns that it takes.
    columns = [[split_name(x) for x in side] for side in (summary.inputs, inputs)]
    if not all(map(any, columns)):  # a model may have been fitted without their names
        columns = [[], []]
    # Each entry is a pair: what the new model has, and what the header states.
    facts = {
        "inputs": (_list_types(summary.inputs), _list_types(inputs)),
        "outputs": (_list_types(summary.outputs), _list_types(outputs)),
        "columns": tuple(columns),
        "categories": (_list_categories(new), _list_categories(old)),
        "labels": (
            list(class_names.find_label_numbers(class_names_of(new), summary.outputs)),
            list(class_names.find_label_numbers(class_names_of(old), outputs)),
        ),
        "decision": (_describe_decision(new), _describe_decision(old)),
    }
    if new.readings and old.readings:
        axes = tuple([*map(to_key, readings.names)] for readings in (new.readings, old.readings))
        if sorted(axes[0]) == sorted(axes[1]):  # other headings may well mean the same axes
            facts["axes"] = axes
        rate = new.readings.rate
        old_rate = old.readings.rate
        if rate and old_rate and abs(rate / old_rate - 1) > RATE_TOLERANCE:
            facts["rate"] = (f"{rate:g} Hz", f"{old_rate:g} Hz")
    for fact_name, (in_model, in_header) in facts.items():
        if in_model != in_header:
            raise UnsupportedModel(
                f"the model does not suit the module's header: it has the {fact_name} "
                f"{str(in_model)[:200]}, and the module {str(in_header)[:200]}; {_ADVICE}"
            )
    max_hops = max(MAX_SMOOTHED, old.detector.smooth if old.detector else 1)
    if new.detector is not None and new.detector.smooth > max_hops:
        raise UnsupportedModel(
            f"--detector: the firmware can smooth over {max_hops} hops at most, and the new "
            f"detector asks for more. Smooth over fewer, or {_ADVICE}"
        )


def _check_box_layout(
    record: ModuleRecord, classes: Sequence[str], files: ModelFiles, golden: Vectors
) -> None:
    """Refuse a detector that clearly writes its coordinates otherwise than the header reads them.

    The scores stay where they are, since new weights have the same graph. They are compared only
    with new names of `classes`, so that a module with an earlier release's guess takes new weights.
    """
    if (in_header := record.box_layout) is None:
        return
    facts = describe_detector(
        files, classes, record.box_meanings, record.box_words, record.box_heads
    )
    outputs = list_real_outputs(facts, golden)
    if tuple(classes) != record.classes and (fact := facts.find_contradiction(in_header, outputs)):
        raise UnsupportedModel(
            f"the class names do not suit the module's header: {fact}; {_ADVICE}"
        )
    in_model = facts.follow_coordinates(in_header, outputs)
    if in_model != in_header:
        names = [output.name for output in files.summary.outputs]
        raise UnsupportedModel(
            f"the model does not suit the module's header: its {in_model.describe(names)}, and the "
            f"module's {in_header.describe(names)}; {_ADVICE}"
        )


def _list_types(specs: Sequence[TensorSpec]) -> str:
    return ", ".join(f"{spec.dtype}{list(spec.shape)}" for spec in specs)


def _list_categories(record: ModuleRecord) -> dict[int, list[str]]:
    return {column.place: list(column.categories) for column in record.columns if column.categories}


def _describe_decision(record: ModuleRecord) -> str:
    """Name how the model decides on a class, for comparing and for an error message."""
    code = record.updatable
    if code is None or code.decided_class is None:
        return "'highest score'"
    if code.decision_threshold is None:
        return "'own label'"
    return f"'threshold for class {code.decided_class}'"


def _with_new_metadata(stored: Archive, job: CandidateJob, record: ModuleRecord) -> Archive:
    """Return a copy of the `stored` module whose metadata describe the job's new model.

    It gets that model's digest, inputs and outputs, and `record`. Its code and weights stay.
    """

    def described(old: Sequence[ArenaTensor], new: Sequence[TensorSpec]) -> tuple[ArenaTensor, ...]:
        return tuple(ArenaTensor(spec=b, offset=a.offset) for a, b in zip(old, new, strict=True))

    summary = job.task.summary
    first = stored.manifest
    manifest = first.model_copy(
        update={
            "model_digest": job.source_digest,
            "inputs": described(first.inputs, summary.inputs),
            "outputs": described(first.outputs, summary.outputs),
            "stream": summary.stream,
            "front_end": summary.front_end,
        }
    )
    outdated = {WORK_PATH, BOX_TEST_PATH, *map(PROVEN_FILE.format, range(len(first.outputs)))}
    if record.updatable and record.updatable.operators != require_updatable(stored).operators:
        outdated.add(VISIBLE_PATH)  # it names tensors by their operator's index in the file
    members = {path: data for path, data in stored.members.items() if path not in outdated}
    return replace(stored, manifest=manifest, members=members | encode_record(record))


def _verify(
    module: Archive,
    job: CandidateJob,
    files: ModelFiles,
    probe_compiler: Compiler | None,
    tools: BuildTools,
) -> tuple[PassedVerification, Sequence[Sample], RunResult, Outputs]:
    """Run the module on generated inputs, and compare its outputs and arena with the reference.

    Also return those inputs, and its answers to the image's self-test, which takes the same run.

    Raises:
        Failure: the module's results differ from the reference's.
    """

    def say(stage: str) -> None:
        tools.progress.stage(WHO, stage)

    say("running the reference")
    summary = files.summary
    target = job.task.target
    cache = tools.toolchain_cache
    reference = load_or_make_reference(job, tools.pool, tools.store, lambda: make_reference(files))
    reference = reference.head(budget.GOLDEN_SAMPLES + budget.extra_count(summary, target))
    say("running in the simulator")
    view = ArenaView.from_members(module.members)
    dumped_samples = view.samples_to_show(reference.inner, target)
    simulation, self_test_outputs = run_with_self_test(
        module, reference.samples, cache, thorough=True, arena_samples=dumped_samples
    )
    # Take the deepest stack of all inputs, unless the module is older (`stack_is_bound` is None).
    # That states the stack of its golden inputs only, and its devices may refuse more.
    if simulation.stack and read_record(module).stack_is_bound is not None:
        simulation = replace(simulation, stack_bytes=simulation.stack.deepest)
    description = tools.compilers.get(job.compiler).describe()
    exact = promises_exactness(description, summary, job.task.kernels)
    record = read_record(module)
    verifier = Verifier(
        job=job,
        files=files,
        compiler=probe_compiler,
        exact=exact,
        cache=cache,
        machine=simulation.machine,
        say=say,
        classes=record.classes,
        without_clamps=lacks_clamps(record, summary),
    )
    try:
        with blame_the_file_if_disputed(verifier, reference, simulation.outputs):
            verdict = verifier.verify_generated_inputs(reference, simulation.outputs)
        verifier.verify_arenas(reference, view, simulation.arenas)
    except Failure as error:
        advice = f"the module's code cannot be trusted with these weights: {_ADVICE}"
        raise type(error)(*error.reasons, advice) from error
    return verdict, reference.samples, simulation, self_test_outputs


def _with_results(module: Archive, verdict: PassedVerification, simulation: RunResult) -> Archive:
    """Return `module` with the errors, golden vectors and stack that the new weights have shown."""
    manifest: ModuleManifest = module.manifest
    footprint = manifest.footprint
    if simulation.stack_bytes and simulation.stack_bytes > (footprint.stack_bytes or 0):
        # This also checks the board's RAM.
        footprint = with_stack(footprint, simulation.stack_bytes, manifest.target)
    verification = manifest.verification
    if verification is not None:  # a measured tolerance belongs to the golden data
        new_fields = {"numerics": verdict.numerics, "samples": verdict.golden.samples}
        verification = verification.model_copy(update=new_fields)
    inputs, outputs = ([x.spec for x in side] for side in (manifest.inputs, manifest.outputs))
    return replace(
        module,
        manifest=manifest.model_copy(update={"footprint": footprint, "verification": verification}),
        members={**module.members, **encode_golden(verdict.golden, inputs, outputs)},
    )


def _compute_threshold(
    module: Archive, job: CandidateJob, files: ModelFiles, normal: UserFile, tools: BuildTools
) -> AnomalyThreshold:
    return compute_threshold(
        job.task,
        files,
        normal,
        lambda samples: run_archive(module, samples, tools.toolchain_cache, sequence=False).outputs,
        job.sensor,
    )
