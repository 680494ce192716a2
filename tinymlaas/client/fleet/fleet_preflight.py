"""Compares a rollout's module with the one that devices run, before the start."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from tinymlaas.client.fleet.fleet_history import find_earlier_rollout
from tinymlaas.client.fleet.fleet_room import (
    SEARCHED_ROLLOUTS,
    OrderSource,
    find_kind,
    find_order,
)
from tinymlaas.client.inference.former_module import (
    CandidateImage,
    NotCompared,
    compare_images,
    match_outputs,
)
from tinymlaas.contract.client_errors import UnknownRollout
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.fleets.devices import LINKED_VERSION, DeviceFacts
from tinymlaas.contract.fleets.field import ExpectedChange
from tinymlaas.contract.fleets.rollout_order import RolloutOrder, RolloutPlan
from tinymlaas.contract.fleets.rollout_status import DeviceProgress, RolloutStatus
from tinymlaas.contract.levels import raise_stops
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.requests.options import Options
from tinymlaas.module import image
from tinymlaas.module.image import Image
from tinymlaas.module.record import read_record
from tinymlaas.module.updatable import linked_weights
from tinymlaas.module.weights_image import decode_weights

_PAGE_DEVICES = 1000


class RolloutSource(OrderSource, Protocol):
    """Reads a fleet's earlier rollouts and their images, from the object store or over HTTP."""

    def status(
        self, rollout_id: str, *, after: str | None = None, limit: int | None = None
    ) -> RolloutStatus:
        """Return a rollout's state, and a page of its devices."""

    def image(self, digest: str) -> bytes:
        """Return a signed image."""


@dataclass(frozen=True)
class _Running:
    """The image that devices run, where it is from, and the names of its classes."""

    image: Image
    origin: str
    classes: tuple[str, ...]


def check_before_start(
    fleet: RolloutSource,
    candidates: Sequence[CandidateImage],
    devices: Sequence[DeviceFacts],
    plan: RolloutPlan,
    reading: Options,
    *,
    is_requested: bool,
    has_trained_on: Callable[[ModuleRecord, Options], bool] = lambda _record, _reading: False,
) -> ExpectedChange | None:
    """Compare the new module with the one that most `devices` run, and tell the user the result.

    `reading` has the samples as its `data`, and the options on how to read them.
    `has_trained_on` tells whether they have trained a module's own weights.
    With labelled samples, return the changes in answers that devices should then see. Unusable
    samples are an error only if the comparison `is_requested` by the user.

    Raises:
        Rejection: it is clearly worse, or differs much, and the plan does not accept that.
        UsageError: the samples do not go with the module.
    """
    try:
        candidate, running = _find_running_image(fleet, candidates, devices)
        new_indices = match_outputs(candidate.image, running.image, plan.classes, running.classes)
        verdict, basis = compare_images(
            candidate,
            running.image,
            reading,
            plan.classes,
            new_indices,
            accepts_worse=plan.accept_worse,
        )
    except (NotCompared, Failure, ImportError, UnknownRollout, UsageError) as problem:
        if is_requested and isinstance(problem, UsageError):
            raise
        fleet.remarks.append(Code.NOT_COMPARED(why=str(problem)))
        return None
    basis += f", against {running.origin}"
    if new_indices and not (plan.classes and running.classes):
        basis += " (classes are matched by number, since not both rollouts have --labels)"
    # Only for linked weights is it known which recordings have trained them.
    code = candidate.code if running.image.version == LINKED_VERSION else None
    has_head_start = bool(verdict.worse and code and has_trained_on(read_record(code), reading))
    note = verdict.to_comparison(
        basis, accepts_worse=plan.accept_worse, has_head_start=has_head_start
    ).to_message()
    raise_stops([note])
    differs = verdict.differs or _describe_moved_class(new_indices, running.classes, plan.classes)
    is_meant = plan.change_answers or plan.change_interface or plan.accept_worse
    if differs and not (is_meant or _is_earlier_model(fleet, candidates, devices)):
        labels = "" if verdict.expected else ", or labelled --data that shows which is better"
        raise Rejection(
            f"the new module answers differently on {basis}: {differs}; if that is meant, give "
            f"--change-answers{labels}"
        )
    fleet.remarks.append(note)
    # Samples for calibration need not show the change that the owner says is meant.
    if verdict.expected is None or (is_meant and not is_requested):
        return None
    return verdict.expected.model_copy(update={"former": running.image.version})


def _find_running_image(
    fleet: RolloutSource, candidates: Sequence[CandidateImage], devices: Iterable[DeviceFacts]
) -> tuple[CandidateImage, _Running]:
    """Return the new image for the version that most `devices` run, and that version's image.

    Raises `NotCompared` if no device runs one or it is not stored, and UsageError if the candidate
    is weights without their module.
    """
    by_kind = {find_kind(option.image): option for option in candidates}
    running = [facts for facts in devices if facts.version and find_kind(facts) in by_kind]
    if not running:
        raise NotCompared("no device runs one")
    # The commonest version; of equally common ones, the highest.
    version, _ = max(Counter(device.version for device in running).items(), key=lambda it: it[::-1])
    facts = next(device for device in running if device.version == version)
    candidate = by_kind[find_kind(facts)]
    if facts.code_id and candidate.code is None:
        raise UsageError("--data needs the code that these weights run in: give --for MODULE.zip")
    if facts.runs_linked_weights and candidate.code is not None:
        linked = replace(linked_weights(candidate.code), version=LINKED_VERSION)
        origin = f"the weights that are linked into {linked.name}"
        return candidate, _Running(linked, origin, decode_weights(linked).class_names)
    order = find_order(fleet, version, facts)
    if order is None or (sent := order.image_for(facts)) is None:
        raise NotCompared(f"no rollout has the image of version {version}")
    running_image = image.decode(fleet.image(sent.digest))
    return candidate, _Running(running_image, f"the module of {order.rollout_id}", order.classes)


def _describe_moved_class(
    new_indices: Sequence[int] | None, former_names: Sequence[str], names: Sequence[str]
) -> str:
    """Describe the first class whose index has changed or that is gone; "" if there is none."""
    for number, (name, new_index) in enumerate(zip(former_names, new_indices or (), strict=False)):
        if new_index != number:
            now = f"is {new_index}" if new_index < len(names) else "is gone"
            return f"class {name[:40]!r} was number {number}, and {now}"
    return ""


def _is_earlier_model(
    fleet: RolloutSource, candidates: Sequence[CandidateImage], devices: Sequence[DeviceFacts]
) -> bool:
    """Return whether the new images hold a model that the devices ran in an earlier rollout.

    The user may then be going back to it on purpose.
    """

    def read_rows(status: RolloutStatus) -> Iterator[tuple[str, DeviceProgress]]:
        yield from status.progress.items()
        while status.next:
            status = fleet.status(status.rollout_id, after=status.next, limit=_PAGE_DEVICES)
            yield from status.progress.items()

    def read_progress(
        order: RolloutOrder,
    ) -> tuple[RolloutStatus, Iterator[tuple[str, DeviceProgress]]]:
        status = fleet.status(order.rollout_id, limit=_PAGE_DEVICES)
        return status, read_rows(status)

    orders = (
        fleet.order(rollout.rollout_id) for rollout in fleet.rollouts(SEARCHED_ROLLOUTS).rollouts
    )
    new_images = [candidate.image for candidate in candidates]
    running = {d.name: d.version for d in devices}
    return bool(find_earlier_rollout(fleet, new_images, orders, read_progress, running))
