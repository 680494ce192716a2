"""Defines the sample picture with a detector's boxes that a job's report shows, and its key."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.models.box_layout import DetectedBox
from tinymlaas.storage import keys


class BoxPicture(Model):
    """One of the user's samples, with the objects that a module has found in it."""

    # The digests of the module and of the sample files, by which retention and erasure find this.
    module: str
    files: tuple[str, ...]
    # The size of the picture, in the unit of the boxes.
    width: Annotated[int, Field(gt=0)]
    height: Annotated[int, Field(gt=0)]
    # The picture as a JPEG file in Base64, which may be smaller.
    jpeg: Annotated[str, Field(pattern=r"^[A-Za-z0-9+/=]+$")]
    # Its objects, best first.
    boxes: tuple[DetectedBox, ...]


def box_picture_key(module: str, files: Iterable[str], service: str, pool: str) -> keys.Key:
    """Return the key of the picture that `pool` has chosen for a module from the sample `files`."""
    facts = {"module": module, "pictured": sorted(set(files)), "service": service}
    return keys.accuracy(pool, digest_of(facts))
