"""Recognises a rollout that brings an earlier model back, whose answers are then not judged.

An older model that is rolled out again is recognised by its digest and its self-test's answers, if
its rollout was `done` on most of these devices and is not deleted.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

from tinymlaas.contract.client_errors import UnknownRollout
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import (
    DeviceProgress,
    RolloutState,
    RolloutStatus,
    Step,
)
from tinymlaas.contract.module.scales import describe_scale_change
from tinymlaas.module import image
from tinymlaas.module.image import Image
from tinymlaas.storage.port import ObjectDamaged


class ImageSource(Protocol):
    """A fleet, in the store or over HTTP."""

    def image(self, digest: str) -> bytes:
        """Return a signed image."""


def find_earlier_rollout(
    fleet: ImageSource,
    new_images: Sequence[Image],
    orders: Iterable[RolloutOrder],
    read_progress: Callable[
        [RolloutOrder], tuple[RolloutStatus, Iterable[tuple[str, DeviceProgress]]]
    ],
    running: Mapping[str, int],
) -> str:
    """Return the first of the `orders` whose model the `new_images` bring back, if there is one.

    The result is that rollout's id, or "". `running` has each device's module version, 0 for none.
    The rollout must have been done, and have reached a device that now runs another model.
    Most devices with a module must have had the model: a try on a few proves nothing.
    """
    # A digest of only zeros identifies no model.
    new_images = [new_image for new_image in new_images if new_image.model_digest.strip("0")]
    orders_with_model = (
        [order for order in orders if _has_model(fleet, order, new_images)] if new_images else []
    )
    versions = {order.version for order in orders_with_model}
    earlier_id = ""
    devices_with_model = set[str]()
    for other in orders_with_model:
        status, rows = read_progress(other)
        if status.state is RolloutState.DONE:
            reached = {name for name, row in rows if row.step is Step.DONE} & running.keys()
            devices_with_model |= reached
            if any(running[name] not in versions for name in reached):
                earlier_id = earlier_id or other.rollout_id
    return earlier_id if 2 * len(devices_with_model) > sum(map(bool, running.values())) else ""


def _has_model(fleet: ImageSource, order: RolloutOrder, new_images: Sequence[Image]) -> bool:
    """Return whether the rollout `order` has sent the same model as one of the `new_images`."""
    digests = {new_image.model_digest for new_image in new_images}
    for sent in order.images:
        if sent.model_digest in digests or not sent.model_digest:  # older versions did not note it
            with contextlib.suppress(UnknownRollout, ObjectDamaged, VerificationError):
                stored = image.decode(fleet.image(sent.digest))
                if any(_is_same_model(stored, new_image) for new_image in new_images):
                    return True
                if stored.model_digest not in digests:
                    return False
    return False


def _is_same_model(first: Image, other: Image) -> bool:
    """Return whether two images are of one file, and answer alike, whichever compiler made them.

    The digest alone does not say so: other features in front of a network leave it as it is.
    """
    if first.model_digest != other.model_digest:
        return False
    if describe_scale_change(image.scales(first), image.scales(other), followed=0):
        return False
    return first.content == other.content or image.selftests_agree(first, other)
