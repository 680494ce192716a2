"""Defines records of past compiler comparisons, used to try the likely best candidates first."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.contract.tensors import DType

Count = Annotated[int, Field(ge=0, le=1 << 60)]


class PastCandidateResult(Model):
    """The size and speed of one candidate build in a past job; unknown numbers are None."""

    compiler: str
    kernels: str
    options: dict[str, str] = {}
    status: CandidateStatus
    instructions: Count | None = None
    flash_bytes: Count | None = None
    ram_bytes: Count | None = None


class PastVariantResults(Model):
    """One variant of a model, such as float or int8, and its candidates in a past job.

    `operators` counts the model's operators by name.
    """

    format: ModelFormat
    dtype: DType
    macs: Count
    operators: Annotated[dict[str, Count], Field(max_length=1000)]
    entries: Annotated[tuple[PastCandidateResult, ...], Field(max_length=1000)]


class RaceRecord(Model):
    """The results of a completed comparison of candidate builds, for all variants of a model."""

    model_digest: Sha256
    forms: Annotated[tuple[PastVariantResults, ...], Field(min_length=1, max_length=8)]
