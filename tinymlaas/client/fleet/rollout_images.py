"""Has a client make the images of a rollout: of code, or of weights for updatable modules.

A *rollout* installs a model on a fleet's devices, and an *image* is the signed file that a device
loads. An *updatable* module keeps its code in the firmware, and takes only weights. A device with
such a module reports its `code_id`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.device_keys import FleetKeys
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.contract.fleets.rollout_order import (
    RolloutPlan,
)
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import (
    SAMPLE_SWITCHES,
    WEIGHTS_LIMITS,
    ModelSource,
    Options,
    flag,
    unalias,
)
from tinymlaas.module.image import Image
from tinymlaas.module.signing.keys import Signer

if TYPE_CHECKING:
    from tinymlaas.client.fleet.fleet_preflight import RolloutSource

Modules = Sequence[str | Path] | str | Path
"""The files of updatable modules, or that of one."""


class ImageBuilder(Protocol):
    """Compiles, compares and signs a rollout's images; a client provides it."""

    def make(
        self,
        model: ModelSource,
        devices: Iterable[DeviceFacts],
        arguments: Mapping[str, Any],
        say: Callable[[str], None],
        meaning: str | None = None,
    ) -> list[Image]:
        """Return one unsigned image for each hardware class of `devices`."""

    def make_weights(
        self,
        model: ModelSource,
        devices: Iterable[DeviceFacts],
        modules: Modules,
        options: Options,
        say: Callable[[str], None],
        meaning: str | None = None,
    ) -> list[Image]:
        """Return one unsigned image of weights for the code of each of the `modules`."""

    def check_weights(self, images: Iterable[Image], modules: Modules, options: Options) -> None:
        """Check finished images of weights against their modules' limits, such as accuracy."""

    def compare_with_running(
        self,
        fleet: RolloutSource,
        images: Iterable[Image],
        devices: Iterable[DeviceFacts],
        plan: RolloutPlan,
        options: Options,
    ) -> RolloutPlan:
        """Compare new images with the running module on samples; add the result to the plan."""

    def sign(self, images: Iterable[Image], version: int, signers: Iterable[Signer]) -> list[bytes]:
        """Encode the images with this version number, signed once by each signer."""

    def check_keys(self, files: Iterable[bytes], fleet_keys: Callable[[], FleetKeys]) -> None:
        """Refuse images that a revoked key has signed."""


def with_limits(
    options: Options,
    limits: Mapping[str, Any],
    modules: Modules,
    allowed: Sequence[str] = WEIGHTS_LIMITS,
) -> Options:
    """Return a rollout's `options` with `limits` for new weights, such as a minimum accuracy.

    `modules` are the updatable modules that get the weights. If there are any, samples that come
    from an iterator are collected, so that they can be read again. The `SAMPLE_SWITCHES` are taken
    with and without modules.

    Raises:
        TypeError: a keyword is no such limit.
        UsageError: there are no modules, or a limit is not among the `allowed` ones.
    """
    limits = unalias(limits)
    if "drop_limits" in limits and not modules:
        raise UsageError("--drop-limit is for new weights: give --for MODULE.zip")
    for name in (keyword for keyword in limits if keyword not in ("drop_limits", *SAMPLE_SWITCHES)):
        if name not in WEIGHTS_LIMITS:
            raise TypeError(f"a rollout got an unexpected keyword argument {name!r}")
        if not modules:
            raise UsageError(f"{flag(name)} is for new weights: give --for MODULE.zip")
        if name not in allowed:
            raise UsageError(
                f"{flag(name)} is checked when an image is made: give it to 'tinymlaas image'"
            )
    if modules and isinstance(options.data, Iterator):  # its samples are read more than once
        from tinymlaas.client.orders.sample_files import collect_job_samples

        options, _ = collect_job_samples(options, ())
    return replace(options, **limits)


def with_linked_ids(plan: RolloutPlan, modules: Modules) -> RolloutPlan:
    """Return the plan with the ids of the weights that are linked into the updatable `modules`."""
    if not modules:
        return plan
    from tinymlaas.client.inference.modules import verify
    from tinymlaas.module.updatable import compute_linked_id, linked_weights, read_constants

    linked_ids = set(plan.linked_ids or ())
    for path in [modules] if isinstance(modules, str | Path) else modules:
        archive = verify(Path(path)).archive
        linked_ids.add(compute_linked_id(linked_weights(archive), read_constants(archive)).hex())
    return plan.model_copy(update={"linked_ids": tuple(sorted(linked_ids))})


def make_images(
    maker: ImageBuilder,
    model: ModelSource,
    devices: Sequence[DeviceFacts],
    modules: Modules,
    plan: RolloutPlan,
    options: Options,
    say: Callable[[str], None],
    meaning: str | None,
) -> list[Image]:
    """Return weights images for `modules`, or code images for `devices` if no module is given.

    Raises:
        UsageError: the devices take the other kind of image, or `options` are for a compiler.
    """
    if modules:
        if (options.compiler, options.objective) != ("auto", Objective.LATENCY):
            raise UsageError("--for keeps the module's code: leave out --compiler and --objective")
        options = replace(options, classes=plan.classes or None)
        return maker.make_weights(model, devices, modules, options, say, meaning)
    if all(device.code_id for device in devices):
        raise UsageError(
            f"the devices take only weights for the code in their firmware "
            f"({devices[0].code_id[:12]}): give that firmware's module as --for MODULE.zip"
        )
    arguments = {name: options[name] for name in ("compiler", "objective", "calibration")}
    arguments |= {name: True for name in ("accept_loss", "average_channels") if options[name]}
    return maker.make(model, [x for x in devices if not x.code_id], arguments, say, meaning)
