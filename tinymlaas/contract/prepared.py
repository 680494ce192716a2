"""Defines what a client knows of a job's files that is lost when it prepares them for the job."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.requests.race import Share

MAX_HEADINGS_BYTES = 6000  # as JSON; a farm takes orders of 16 KiB
MAX_ADDRESS_CHARS = 2000
# Visible ASCII without a login, a query or a fragment, which may hold secrets.
_ADDRESS = r"^(https|s3)://[A-Za-z0-9%._:\[\]-]+(/[!$-;=@-~]*)?$"
ModelAddress = Annotated[str, Field(max_length=MAX_ADDRESS_CHARS, pattern=_ADDRESS)]


class Prepared(Model):
    """Facts for a module's record, which the farm cannot check.

    `converted_from` is the SHA-256 of the file of which the client has made the model, such as a
    pickle. `headings` are those of a DataFrame that it has packed as an array. `min_accuracy` is
    the limit by which the client judges a training. `address` is where it has fetched the model.
    """

    converted_from: Sha256 | None = omittable(None)
    headings: Annotated[tuple[str, ...], Field(max_length=MAX_HEADINGS_BYTES)] = omittable(())
    min_accuracy: Share | None = omittable(None)
    address: ModelAddress | None = omittable(None)
