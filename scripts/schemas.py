"""Write the JSON Schemas of the contract into tinymlaas/contract/schemas/ (--check: compare)."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from tinymlaas.client.audit.affected import Affected
from tinymlaas.client.audit.evidence import Evidence
from tinymlaas.client.ci_gate.verdict import CheckReport
from tinymlaas.client.delivery.exporting import Exports
from tinymlaas.contract.base import Model
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.fleets.device_keys import FleetKeys
from tinymlaas.contract.fleets.devices import DeviceList, Enrolment, ImportedKeys
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutChanged, RolloutList, RolloutStatus
from tinymlaas.contract.fleets.wake import WakeSent
from tinymlaas.contract.front_ends.feature_reports import FeatureCheck, WrittenFeatures
from tinymlaas.contract.job.client_messages import (
    CancelRequested,
    CompileRequested,
    JobChanged,
    JobEnded,
    StatusAsked,
)
from tinymlaas.contract.job.job_status import FetchedModule, JobStatus, Submitted
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, Outcome
from tinymlaas.contract.job.pins import Pin, PinList
from tinymlaas.contract.job.pool_messages import (
    RollCalled,
    TaskEnded,
    TaskKilled,
    TaskProgressed,
    TaskSent,
    WorkerAlive,
    WorkerSeen,
)
from tinymlaas.contract.job.queue_messages import JobList, QueueAsked, QueueReport, QueueStatusReply
from tinymlaas.contract.job.usage import Usage
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.compiler import (
    Compiled,
    CompilerDescription,
    CompileTask,
    Estimate,
    Support,
    Unsupported,
)
from tinymlaas.contract.module.compression import CompressionReport
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.results.compiler_check import CompilerCheck
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.contract.results.detection import DetectionReport
from tinymlaas.contract.results.erasure_report import ErasureReport
from tinymlaas.contract.results.fit import FitReport
from tinymlaas.contract.results.image_report import ImageReport
from tinymlaas.contract.results.key_report import KeysReport
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.rebuild import RebuildReport
from tinymlaas.contract.results.report import (
    Comparison,
    CompileResult,
    ErrorReport,
    RunReport,
    VerifyReport,
)
from tinymlaas.contract.results.store_report import CopyReport, SigningReport, StoreReport
from tinymlaas.contract.webhooks import (
    DeliveryList,
    NewWebhook,
    RotatedSecret,
    WebhookEvent,
    WebhookList,
)
from tinymlaas.module.signing.keyring import Keyring

FOLDER = Path(__file__).parents[1] / "tinymlaas" / "contract" / "schemas"
SCHEMAS: dict[str, type[Model]] = {
    "affected": Affected,
    "candidate-job": CandidateJob,
    "check-report": CheckReport,
    "compile-result": CompileResult,
    "compiled": Compiled,
    "compiler-check": CompilerCheck,
    "compiler-description": CompilerDescription,
    "device-list": DeviceList,
    "device-profile": DeviceProfile,
    "enrolment": Enrolment,
    "imported-keys": ImportedKeys,
    "fleet-keys": FleetKeys,
    "erasure-report": ErasureReport,
    "error-report": ErrorReport,
    "estimate": Estimate,
    "event-cancel": CancelRequested,
    "event-compile": CompileRequested,
    "event-job-ended": JobEnded,
    "event-job-state": JobChanged,
    "event-roll-call": RollCalled,
    "event-rollout-state": RolloutChanged,
    "event-queue": QueueAsked,
    "event-queue-state": QueueStatusReply,
    "event-status": StatusAsked,
    "event-task": TaskSent,
    "event-task-ended": TaskEnded,
    "event-task-killed": TaskKilled,
    "event-task-progress": TaskProgressed,
    "comparison": Comparison,
    "event-wake": WakeSent,
    "event-worker": WorkerSeen,
    "event-worker-alive": WorkerAlive,
    "data-set-summary": DataSetSummary,
    "evidence": Evidence,
    "exports": Exports,
    "feature-check": FeatureCheck,
    "features-written": WrittenFeatures,
    "fetched-module": FetchedModule,
    "fit-report": FitReport,
    "image-report": ImageReport,
    "inspection": Inspection,
    "job-status": JobStatus,
    "keyring": Keyring,
    "keys-report": KeysReport,
    "model-summary": ModelSummary,
    "module-manifest": ModuleManifest,
    "module-record": ModuleRecord,
    "outcome": Outcome,
    "compression-report": CompressionReport,
    "quantisation-report": QuantisationReport,
    "job-list": JobList,
    "usage": Usage,
    "queue-report": QueueReport,
    "ran": Ran,
    "rebuild-report": RebuildReport,
    "rollout-list": RolloutList,
    "rollout-order": RolloutOrder,
    "rollout-status": RolloutStatus,
    "run-report": RunReport,
    "detection-report": DetectionReport,
    "run-task": RunTask,
    "store-report": StoreReport,
    "store-copy-report": CopyReport,
    "store-signing-report": SigningReport,
    "pin": Pin,
    "pin-list": PinList,
    "submitted": Submitted,
    "support": Support,
    "task": CompileTask,
    "unsupported": Unsupported,
    "verify-report": VerifyReport,
    "webhook": WebhookEvent,
    "webhook-deliveries": DeliveryList,
    "webhook-list": WebhookList,
    "webhook-new": NewWebhook,
    "webhook-secret": RotatedSecret,
}


def render(model: type[Model]) -> str:
    """Return the schema of `model` as it is checked in."""
    schema = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        **model.model_json_schema(),
    }
    # OpenAPI's keyword, not JSON Schema's: AsyncAPI has one of that name with another type.
    for each in schema.get("$defs", {}).values() if issubclass(model, Event) else ():
        for field in each.get("properties", {}).values():
            field.pop("discriminator", None)
    if model in (JobChanged, JobEnded):  # only a request may leave a file's digest out
        payload = schema["$defs"]["Payload"]
        del payload["if"]
        payload["required"] = payload.pop("else")["required"]
    return json.dumps(schema, indent=2, sort_keys=True) + "\n"


def main(arguments: list[str]) -> int:
    """Write all schemas, or with --check say which are stale; return the exit status."""
    wanted = {f"{name}.schema.json": render(model) for name, model in SCHEMAS.items()}
    present = {path.name: path.read_text() for path in FOLDER.glob("*.json")}
    if arguments == ["--check"]:
        stale = sorted(name for name in wanted | present if wanted.get(name) != present.get(name))
        if stale:
            print(f"stale schemas, run 'make schemas': {', '.join(stale)}", file=sys.stderr)
        return 1 if stale else 0
    FOLDER.mkdir(exist_ok=True)
    for name in present.keys() - wanted.keys():
        (FOLDER / name).unlink()
    for name, text in wanted.items():
        (FOLDER / name).write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
