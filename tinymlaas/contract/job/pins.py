"""Defines pins, which keep modules in the store whatever their age."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AwareDatetime, Field

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.patterns import JOB_ID

MAX_PINS = 10_000  # of a tenant
MAX_NOTE_CHARACTERS = 200


class PinRequest(Model):
    """What to pin: the module of the job with the id `target`, or the one with that SHA-256."""

    target: Annotated[str, Field(pattern=rf"^{JOB_ID}$")]
    note: Annotated[str, Field(max_length=MAX_NOTE_CHARACTERS)] = ""


class Pin(Model):
    """Keeps the module whose SHA-256 is `digest`, and the record of the job `job_id`.

    A deleted rollout leaves a pin of the `kind` model, which keeps the tenant's modules of the
    model with that SHA-256. `time` is when the pin was made; it is missing if the pin is damaged.
    """

    digest: Sha256
    kind: Literal["module", "model"] = "module"
    job_id: str | None = None
    note: str = ""
    time: AwareDatetime | None = None


class PinList(Model):
    """Pins of one tenant, the oldest first."""

    pins: tuple[Pin, ...]
