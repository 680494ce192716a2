"""Plays a rollout with labelled samples, on the updates of `labelled_world.py`."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from tests.support.devices.rollouts.labelled_world import (
    BETTER,
    CASES,
    HIDDEN,
    WORSE,
    AlarmWorld,
    LabelledWorld,
    smooth,
)
from tests.support.devices.rollouts.replaying_device import EPOCH, ReplayingDevice, make_image
from tests.support.devices.rollouts.trained_world import DAY
from tinymlaas.client.inference.former_module import MAX_LABELLED_SAMPLES, choose_rows
from tinymlaas.contract.fleets.field import ExpectedChange, Verdict
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutStatus, Step
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.sample_verdict import judge_samples
from tinymlaas.data.evaluate.truth import Truth, TruthKind
from tinymlaas.devices.rollout import Rollout

SIZES = (1, 5, 20)
KINDS = (BETTER, WORSE, BETTER, HIDDEN)
TASKS = ("digits", "friedman")
_PAST_SECONDS = DAY / 2
_HOUR = 3600

World = LabelledWorld | AlarmWorld


class Outcome(NamedTuple):
    """How a rollout has ended.

    Attributes:
        words: What it last said about the model.
        stays: Whether it is done, and all devices run the model.
        is_gone: Whether no device runs the model.
        is_held: Whether a gate holds it on its first devices, so that it does not reach all.
        verdict: What the devices' evidence says, if the rollout has started.
    """

    words: str
    stays: bool
    is_gone: bool
    is_held: bool = False
    verdict: Verdict | None = None


def make_world(seed: int, tasks: tuple[str, ...] = TASKS) -> tuple[World, str]:
    """Return a world and the kind of its model; 120 seeds in a row have all combinations."""
    rest, kind = divmod(seed, len(KINDS))
    rest, case = divmod(rest, len(CASES))
    rest, size = divmod(rest, len(SIZES))
    if CASES[case] == "rare events":
        return AlarmWorld(seed, KINDS[kind], SIZES[size]), KINDS[kind]
    task = tasks[0 if CASES[case] == "added class" else rest % len(tasks)]
    return LabelledWorld(seed, task, CASES[case], KINDS[kind], SIZES[size]), KINDS[kind]


def judge_start(world: World) -> tuple[str, ExpectedChange | None]:
    """Return why the start is refused, if it is, and what devices are to expect."""
    x, truth = world.samples()
    labels = truth if world.classifies else None
    rows = choose_rows(len(x), MAX_LABELLED_SAMPLES, labels)
    before, after = world.former(x[rows]), world.claimed(x[rows])
    if not np.isfinite(after).all():
        return "it gives numbers that are not finite", None
    if world.case == "state":
        before, after = smooth(before), smooth(after)
    context = Context(["y"], truth=Truth(TruthKind.VALUES, truth[rows, None]))
    if labels is not None:
        context = Context(["y"], {"y": Meaning.PROBABILITIES}, labels[rows])
    places = range(before.shape[1]) if before.shape != after.shape else None
    found = judge_samples([before], [after], context, places)
    return found.worse or found.differs, found.expected.model_copy(update={"former": 1})


def simulate(world: World) -> Outcome:
    """Start a rollout with default options, and drive it for a day as the server's loop does."""
    refusal, expected = judge_start(world)
    if refusal:
        return Outcome(f"refused: {refusal}", stays=False, is_gone=True)
    meaning = (
        Meaning.PROBABILITIES if world.classifies else Meaning.VALUES if world.stated else None
    )
    devices = {}
    for name in map(str, range(world.size)):
        x, rows = world.site(int(name), int((_PAST_SECONDS + DAY + _HOUR) // world.period))
        outputs = world.former(x), world.new(x)
        devices[name] = ReplayingDevice(
            name, np.hstack(outputs), rows, int(world.period), sleeps=world.case == "sleep"
        )
    widths = outputs[0].shape[1], outputs[1].shape[1]
    former, new = (make_image(n, widths, meaning, world.case == "state") for n in (1, 2))
    for device in devices.values():
        device.install(former)
        for now in (world.period, _PAST_SECONDS):
            device.live(now)
            device.report(now)
    sent = RolloutImage(
        **{"core": "host", "fpu": "none", "mve": "none", "dsp": False, "digest": "0" * 64},
        **{"bytes": 0, "arena_bytes": 0, "meaning": meaning},
    )
    order = RolloutOrder(
        rollout_id=f"net-{world.seed + 1}",
        model="net",
        version=2,
        images=(sent,),
        change_interface=widths[0] != widths[1],
        expected=expected,
    )
    status = _run_day(Rollout(order), devices, new, sleeps=world.case == "sleep")
    running = sum(device.status.facts.version == 2 for device in devices.values())
    for device in devices.values():
        device.close()
    evidence = status.detail.evidence
    words = status.going_back or (evidence.summary if evidence else status.detail.why)
    return Outcome(
        words,
        stays=status.state == "done" and running == world.size,
        is_gone=not running,
        is_held=status.detail.hold is not None and 0 < running < world.size,
        verdict=evidence.verdict if evidence else None,
    )


def _run_day(
    rollout: Rollout, devices: dict[str, ReplayingDevice], file: bytes, *, sleeps: bool
) -> RolloutStatus:
    """Devices report each hour, and unless they sleep also when they have news."""
    now = _PAST_SECONDS
    for device in devices.values():
        rollout.on_device_status(device.status, EPOCH + now)
    while now <= _PAST_SECONDS + DAY and rollout.state != "back":
        for name in rollout.advance(EPOCH + now, lambda _: True):
            if rollout.progress[name].step is Step.RETURNING:
                devices[name].go_back()
            else:
                rollout.on_device_status(devices[name].report(now), EPOCH + now)
                devices[name].install(file)
                rollout.on_update_progress(name, EPOCH + now, activated=True)
        step = _HOUR - now % _HOUR if sleeps or rollout.state == "done" else 120
        now = now + step
        updating = set(rollout.updating)
        for name, device in devices.items():
            if device.live(now) or name in updating or now % _HOUR == 0:
                rollout.on_device_status(device.report(now), EPOCH + now)
            has_new = device.status.facts.version == 2
            if name in updating and has_new == (rollout.progress[name].step is Step.UPDATING):
                rollout.on_update_ended(name, EPOCH + now)
    return rollout.status(())
