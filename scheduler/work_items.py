"""Describes the tasks that go to pools, each with the digest that names its result.

A task inspects or quantises an order's model, or runs a module on the user's samples. The tasks
that build modules are listed by `candidates`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    BuildTask,
    Comparing,
    InspectTask,
    JudgeTask,
    ModelFile,
    QuantiseTask,
    Work,
)
from tinymlaas.contract.module.abilities import NONE, Abilities
from tinymlaas.contract.results.report import CandidateReport


@dataclass(frozen=True, slots=True)
class WorkItem:
    """One piece of work for `pool`. Its result is stored under the name `action`.

    `service` is the version of our software for which that name was made. A build has the
    `abilities` of its compiler.
    """

    action: str
    pool: str
    work: Work
    service: str
    abilities: Abilities = field(default_factory=lambda: NONE, compare=False)

    @property
    def kind(self) -> str:
        """The kind of work. Tasks of one kind and pool take a similar time."""
        work = self.work
        if isinstance(work, InspectTask) and work.training is not None:
            return "train"
        if not isinstance(work, QuantiseTask) or work.compressing is None:
            return work.kind
        if (goal := work.compressing.goal) is None:
            return "evaluate"
        return "train" if goal.fastest or work.compressing.student else "compress"

    @property
    def is_long(self) -> bool:
        """Whether the work usually takes minutes, and so goes into its pool's long lane."""
        return self.kind in ("compress", "train")


def inspection_hash(order: CompileOrder, service: str) -> str:
    """Return the digest of everything besides the model that an inspection depends on."""
    shapes = {name: list(shape) for name, shape in order.shapes.items()}
    signature = {"signature": order.signature} if order.signature is not None else {}
    stream = {"stream": asked.model_dump(mode="json")} if (asked := order.streaming) else {}
    return digest_of({"shapes": shapes, "service": service} | signature | stream)


def quantisation_item(order: CompileOrder, service: str) -> WorkItem:
    """Return the work of quantising the order's model. The order must have calibration samples."""
    calibration = order.calibration
    assert calibration is not None  # noqa: S101 - for the type checker: the caller has asked
    task = QuantiseTask(
        model=generic_file(order.model),
        samples=generic_file(calibration.samples, "calibration"),
        activations=calibration.activations,
        shapes=order.shapes,
        signature=order.signature,
        features=order.features,
        stream=order.streaming,
        classes=order.classes,
        criteria=order.criteria.stated(),
        data=_data_for_quantiser(order),
        sensor=order.sensor,
        updatable=bool(order.build_options().get("updatable")),
    )
    facts = {
        "quantise": order.model.digest,
        "samples": calibration.samples.digest,
        "activations": calibration.activations,
        "inspection": inspection_hash(order, service),
    }
    facts |= {"features": order.features.model_dump_json()} if order.features else {}
    facts |= {"classes": digest_of(list(order.classes))} if order.classes else {}
    facts |= {"sensor": task.sensor.model_dump_json()} if task.sensor else {}
    facts |= {"data": task.data.digest} if task.data else {}
    facts |= {"updatable": "yes"} if task.updatable else {}
    return WorkItem(digest_of(facts | order.criteria.facts()), PREPARE_POOL, task, service)


def _data_for_quantiser(order: CompileOrder) -> ModelFile | None:
    """Return the order's `data`, if the quantised model can be evaluated on it.

    Samples that continue each other can only be played through a module. With a limit on the loss,
    the module's own loss is measured on them.
    """
    played = order.streaming is not None or order.sequence
    if order.data is None or played or order.race.limits.loss is not None:
        return None
    return generic_file(order.data, "data")


def inspection_work_item(order: CompileOrder, quantised: str | None, service: str) -> WorkItem:
    """Return the work of inspecting the order's model, or its quantised form."""
    own = ModelFile(digest=quantised, filename="quantised.tflite") if quantised else None
    model = own or generic_file(order.model)
    facts = {"inspect": model.digest, "facts": inspection_hash(order, service)}
    signature = None if quantised else order.signature  # the quantised form has only one signature
    task = InspectTask(
        model=model, shapes=order.shapes, signature=signature, stream=order.streaming
    )
    return WorkItem(digest_of(facts), PREPARE_POOL, task, service)


def framework_check_item(order: CompileOrder, service: str) -> WorkItem | None:
    """Return the work of comparing a Keras model with its conversion; None without samples."""
    files = _sample_files(order)
    if not files:
        return None
    task = InspectTask(
        model=generic_file(order.model),
        shapes=order.shapes,
        compare_on=tuple(files),
        sensor=order.sensor,
    )
    facts = {"compare": task.model_dump_json(), "service": service}
    return WorkItem(digest_of(facts), PREPARE_POOL, task, service)


def _sample_files(order: CompileOrder) -> list[ModelFile]:
    calibration = order.calibration.samples if order.calibration else None
    given = {"data": order.data, "calibration": calibration}
    return [generic_file(each, name) for name, each in given.items() if each is not None]


def generic_file(payload: Payload, what: str = "model") -> ModelFile:
    """Return a reference to an uploaded file under a generic name, such as ``model``.

    Messages may quote the name, and other tenants who send the same file would see them.
    """
    ending = ".tflite" if payload.filename.lower().endswith(".tflite") else ""
    return ModelFile(digest=payload.digest, filename=what + ending)


def evaluation_work_item(
    order: CompileOrder, job: CandidateJob, report: CandidateReport, service: str, pool: str = ""
) -> WorkItem | None:
    """Return the task that evaluates a verified module on the user's samples, or None.

    Its accuracy is measured on labelled ones, and it is compared with the reference on all. A
    worker that reports no coverage is of a version that cannot compare.
    """
    module, files = report.module_digest, _sample_files(order)
    if module is None or not report.checked or not files:
        return None
    facts: dict[str, object] = {"judge": module, "samples": files[0].digest, "service": service}
    facts |= {"sequence": True} if order.sequence else {}
    comparing = None
    if report.coverage is not None:
        distinct = tuple({each.digest: each for each in files}.values())
        comparing = Comparing(job=job, files=distinct, only=order.data is None)
        facts |= {"compared": [each.digest for each in distinct], "only": comparing.only}
    elif order.data is None:
        return None
    criteria = order.criteria
    task = JudgeTask(
        module=module,
        samples=files[0],
        sequence=order.sequence,
        comparing=comparing,
        criteria=criteria.stated(),
    )
    return WorkItem(digest_of(facts | criteria.facts()), pool or report.compiler, task, service)


def candidate_of(need: WorkItem) -> CandidateJob:
    """Return the candidate that a build is for."""
    assert isinstance(need.work, BuildTask)  # noqa: S101 - for the type checker
    return need.work.job
