"""A simulated farm whose workers compress models."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from tests.support.scheduler.world import MODEL, Worker, World, built, request
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.job.pool_messages import (
    BuildTask,
    CompressedForm,
    CompressionOutcome,
    JudgeTask,
    MeasuredLoss,
    PoolTask,
    TaskStatus,
)
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.contract.module.compression import Form, LayerChange, Loss, Measure
from tinymlaas.contract.module.coverage import Coverage, SampleCheck

LAYER = LayerChange(layer="1", operator="Conv", channels_before=8, channels=4)
FLASH = {"plain": 9000, "fine": 5200, "middle": 4800, "coarse": 4000}
NAMES = {sha256(name.encode()): name for name in FLASH}


def _form(name: str) -> CompressedForm:
    sizes = dict.fromkeys(("flash_bytes", "ram_bytes", "instructions", "cycles"), 2000)
    form = Form(name=name, options={}, fits=True, expected_loss=0, layers=(LAYER,), **sizes)
    inspection = MODEL.model_copy(update={"source_digest": sha256(name.encode())}, deep=True)
    return CompressedForm(form=form, inspection=inspection)


def what(task: PoolTask) -> str:
    work = task.work
    if isinstance(work, BuildTask):
        return f"build {NAMES.get(work.job.source_digest, 'plain')}"
    if isinstance(work, JudgeTask) and work.comparing:
        return f"measure {NAMES.get(work.comparing.job.source_digest, 'plain')}"
    asked = getattr(work, "compressing", None)
    return work.kind if asked is None else "compress" if asked.goal else "check"


@dataclass
class Farm(World):
    """Its forms lose `losses`. The steps `without_result` end with no result of their kind."""

    losses: dict[str, float] = field(default_factory=dict)
    without_result: tuple[str, ...] = ()
    evaluations: dict[str, Evaluation] = field(default_factory=dict)

    @property
    def steps(self) -> list[str]:
        return [s for _, _, t in self.started if (s := what(t)) not in ("quantise", "inspect")]

    def _done(self, worker: Worker) -> None:
        task, facts = worker.task, dict[str, Any]()
        step, _, name = what(task).partition(" ")
        if step == "build":
            outcome = built(task)
            numbers = {"flash_bytes": FLASH[name], "max_rel_error": 0.0}
            numbers["coverage"] = Coverage.model_construct(inputs=5, references=("r",))
            report = outcome.report.model_copy(update=numbers)
            facts["outcome"] = outcome.model_copy(update={"report": report})
        elif step in self.without_result or step not in ("check", "compress", "measure"):
            return super()._done(worker)
        elif step == "measure":
            value = self.losses.get(name, 0.0)
            loss = Loss(
                measure=Measure.ACCURACY,
                value=value,
                low=-1,
                high=1,
                samples=400,
                evaluation=self.evaluations.get(name),
            )
            facts = {"loss": MeasuredLoss(loss=loss, max_error=0.1), "check": SampleCheck()}
        else:
            forms = tuple(map(_form, [*FLASH][1:])) if step == "compress" else ()
            facts["compression"] = CompressionOutcome(checking="c" * 64, forms=forms)
        return self.end(worker, TaskStatus.DONE, **facts)


def lossy(job: str, flash: int, loss: float | None = 0.01, **changes: Any) -> CompileRequested:
    samples = {"samples": Payload.of(b"samples", "a"), "only": True}
    race = {"limits": {"flash_bytes": flash, "loss": loss}}
    return request("a", job, calibration=samples, race=race, **changes)
