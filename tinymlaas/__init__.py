"""tinymlaas: TinyML as a Service, a farm of ML compilers behind one interface.

`__all__` is the stable API: docs/reference/python.md.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

# `__getattr__` runs each of these imports when its name is first used.
if TYPE_CHECKING:
    from tinymlaas.broker.errors import BrokerBlocked, BrokerError, BrokerUnavailable
    from tinymlaas.client.compiled_model import CompiledModel, load
    from tinymlaas.client.delivery.exporting import Export
    from tinymlaas.client.fleet.fleet import Fleet
    from tinymlaas.client.inference.features.feature_check import check_features
    from tinymlaas.client.inference.features.training_files import write_features
    from tinymlaas.client.inference.sample_runs import run_samples
    from tinymlaas.client.jobs.client import Client
    from tinymlaas.client.jobs.http.client import HttpClient
    from tinymlaas.client.jobs.job_client import Job, JobClient
    from tinymlaas.client.orders.data_set_summary import inspect_data
    from tinymlaas.client.orders.feature_files import compute_features, read_features, read_wav
    from tinymlaas.client.workflows.compilation import compile
    from tinymlaas.client.workflows.detector_evaluation import evaluate_detector
    from tinymlaas.client.workflows.fit.interface import boards, fit
    from tinymlaas.client.workflows.quantisation import quantize
    from tinymlaas.client.workflows.training import train
    from tinymlaas.contract.client_errors import (
        FarmBusy,
        FarmUnavailable,
        JobLost,
        NoModule,
        NoScheduler,
        NotFinished,
        Refused,
        UnknownDevice,
        UnknownJob,
        UnknownRollout,
    )
    from tinymlaas.contract.codes import code_of
    from tinymlaas.contract.device import DeviceProfile
    from tinymlaas.contract.errors import (
        DoesNotFit,
        Failure,
        InvalidBoard,
        InvalidModel,
        Rejection,
        RetryableFailure,
        StoreError,
        TinymlaasError,
        ToolchainError,
        UnknownBoard,
        UnsupportedModel,
        UsageError,
        VerificationError,
    )
    from tinymlaas.contract.fleets.rollout_order import RolloutPlan
    from tinymlaas.contract.fleets.rollout_status import RolloutStatus
    from tinymlaas.contract.front_ends.feature_keys import Features
    from tinymlaas.contract.front_ends.feature_reports import FeatureCheck, WrittenFeatures
    from tinymlaas.contract.front_ends.image_keys import ImageFeatures
    from tinymlaas.contract.front_ends.scale_front_end import ScaleFeatures
    from tinymlaas.contract.job.client_messages import JobState
    from tinymlaas.contract.job.job_status import FetchedModule, JobStatus
    from tinymlaas.contract.levels import level_of
    from tinymlaas.contract.progress import Progress
    from tinymlaas.contract.requests.activations import Activations
    from tinymlaas.contract.requests.objective import Objective
    from tinymlaas.contract.requests.options import Options
    from tinymlaas.contract.requests.race import Limits, Race
    from tinymlaas.contract.results.data_set_summary import DataSetSummary
    from tinymlaas.contract.results.detection import DetectionReport
    from tinymlaas.contract.results.fit import BoardFit, FitReport
    from tinymlaas.contract.results.quantisation import QuantisationReport
    from tinymlaas.contract.results.report import (
        CandidateReport,
        CandidateStatus,
        CompileResult,
        ResultStatus,
        RunReport,
    )
    from tinymlaas.storage.port import StoreUnavailable

__version__ = "0.9.0"

__all__ = [
    "compile", "train", "load", "run_samples", "evaluate_detector", "Client", "HttpClient",
    "JobClient", "Job", "Fleet", "Progress", "fit", "quantize", "boards",
    # What is asked for
    "Options", "Objective", "Activations", "Race", "Limits", "DeviceProfile", "RolloutPlan",
    # Features
    "Features", "ImageFeatures", "ScaleFeatures", "read_features", "compute_features", "read_wav",
    "check_features", "FeatureCheck", "write_features", "WrittenFeatures",
    "inspect_data", "DataSetSummary",
    # Results
    "CompiledModel", "CompileResult", "ResultStatus", "CandidateReport", "CandidateStatus",
    "RunReport", "DetectionReport", "JobStatus", "JobState", "FetchedModule", "RolloutStatus",
    "Export", "code_of", "level_of", "FitReport", "BoardFit", "QuantisationReport",
    # Errors
    "TinymlaasError", "Rejection", "UsageError", "InvalidModel", "UnsupportedModel",
    "UnknownBoard", "InvalidBoard", "DoesNotFit", "VerificationError", "Refused", "NoModule",
    "UnknownJob", "UnknownDevice", "UnknownRollout", "Failure", "ToolchainError", "StoreError",
    "StoreUnavailable", "BrokerError", "BrokerUnavailable", "JobLost", "RetryableFailure",
    "NoScheduler", "NotFinished", "FarmUnavailable", "FarmBusy", "BrokerBlocked",
]  # fmt: skip

# In a clone these are links to folders beside this one.
_LINKED_PACKAGES = tuple(
    f"tinymlaas.{name}" for name in ("broker", "scheduler", "storage", "workers")
)


def __getattr__(name: str) -> object:
    """Import a public name on first use, so that ``import tinymlaas`` itself stays fast."""
    if name not in __all__:  # Python asks here before it imports a subpackage
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from tinymlaas.system.lazy_imports import import_lazy_name

    return import_lazy_name(__name__, name)


def __dir__() -> list[str]:
    """Return all names, so that an interactive Python completes those not loaded yet."""
    return sorted({*globals(), *__all__})


class _LinkedPackageFinder:
    """Finds the linked folders where Git for Windows has checked their links out as text files."""

    @staticmethod
    def find_spec(name: str, *_: object) -> object:
        if name not in _LINKED_PACKAGES:
            return None
        from importlib.machinery import PathFinder
        from os.path import dirname

        return PathFinder.find_spec(name, [dirname(__path__[0])])


sys.meta_path.append(_LinkedPackageFinder)  # type: ignore[arg-type]
