"""What the commands tell people about a rollout."""

from __future__ import annotations

import pytest

from tests.support.devices.counting_fleet import Counting, evidence
from tests.support.devices.rollout_world import IMAGE, World
from tinymlaas.cli import rollout_view as view
from tinymlaas.cli.output import Output
from tinymlaas.contract.fleets.rollout_status import Command, DeviceCounts
from tinymlaas.devices.rollout import Rollout

Capture = pytest.CaptureFixture[str]


def shown(rollout: Rollout, capsys: Capture) -> str:
    view.show(Output(), rollout.status())
    return capsys.readouterr().out


def test_key_revocation_is_reported_with_advice(capsys: Capture) -> None:
    world = World(8)
    world.start()
    world.run()
    for name in list(world.devices)[:6]:
        world.change(name, version=1, revoked_version=2)
    world.restart()
    world.run()
    first = world.rollouts[0]
    assert shown(first, capsys).splitlines()[:4] == [
        "done        2 done, 6 stopped by a revoked key",
        "revoked     its signing key was revoked, so 6 of 8 devices no longer run it",
        "next        roll out your model again: tinymlaas rollout start MODEL",
        "devices     2 of 8 run it",
    ]
    assert "revoked" in view.explain_unsuccessful_rollout(first.status().summary())
    assert first.status().devices == DeviceCounts(done=8)
    world.start()
    world.run()
    assert ["revoked" in shown(each, capsys) for each in world.rollouts] == [False, False]


def test_rollout_shows_rolled_back_only_once_its_devices_are(capsys: Capture) -> None:
    world = World(8)
    rollout = world.start(groups=("3", "100%"), approve=True)
    world.run()
    away = next(name for name, each in world.devices.items() if each.facts.version == 2)
    world.change(away, online=False)
    rollout.apply_command(Command.BACK, world.now)
    world.run(10)
    said = shown(rollout, capsys)
    assert said.startswith("stopped     5 not updated, 2 going back, 1 not back\nnext ")
    assert ("going back  its owner" in said, "rolled back" in said) == (True, False)
    world.run()
    assert (rollout.state, "rolled back" in shown(rollout, capsys)) == ("back", False)
    world.change(away)
    world.run()
    said = shown(rollout, capsys)
    assert said.startswith("back        5 not updated, 3 back\ndevices ")
    assert "rolled back its owner asked for it" in said


def test_device_that_cannot_go_back_is_named_until_a_newer_rollout_takes_it(
    capsys: Capture,
) -> None:
    world = World(2)
    rollout = world.start()
    world.run()
    rollout.apply_command(Command.BACK, world.now)
    world.run(10)
    rollout.on_update_ended("d0", world.now, "it had no module before")
    world.run()
    assert shown(rollout, capsys).splitlines()[:3] == [
        "stopped     1 not back, 1 back",
        "reason      1 of its devices cannot roll back",
        "next        roll out the model that they should run: tinymlaas rollout start MODEL",
    ]
    assert "withdrawn   its owner asked for it\nd0: it had no module" in shown(rollout, capsys)
    world.start()
    world.run()
    assert (rollout.state, "cannot roll back" in shown(rollout, capsys)) == ("back", False)


@pytest.mark.parametrize(("on_failure", "state"), [("back", "stopped"), ("pause", "paused")])
def test_rollout_state_is_shown_under_one_name(
    on_failure: str, state: str, capsys: Capture
) -> None:
    world = Counting(10, mean_us=11000)
    rollout = world.start(on_failure=on_failure)
    world.run(100)
    said = shown(rollout, capsys)
    assert [line.split()[0] for line in said.splitlines()[:3]] == [state, "reason", "next"]
    assert "halted" not in said


@pytest.mark.parametrize(("classes", "judged"), [((1, 0, 0), False), ((90, 7, 3), True)])
def test_class_shares_are_evaluated_only_if_several_classes_occur(
    classes: tuple[int, ...], judged: bool, capsys: Capture
) -> None:
    world = Counting(10, {"classes": classes})
    rollout = world.start(groups=("5", "100%"))
    world.run()
    found, said = evidence(rollout), shown(rollout, capsys)
    assert (rollout.state, found.verdict == "no-worse", "no worse" in said) == (
        "done",
        judged,
        judged,
    )
    assert ("not enough evidence: nearly all inferences had one class" in said) != judged
    assert found.inferences < rollout.status().field[0].inferences
    assert f"inferences compared: {found.inferences:,};" in said
    assert "including inferences that were not compared:\nversion" in said


def test_watch_prints_only_the_lines_that_change(capsys: Capture) -> None:
    world = Counting(10, inferences=0.1)
    rollout = world.start(soak=10)
    world.run(30)
    statuses = []
    for _ in range(3):
        world.run(10)
        statuses.append(rollout.status())
    assert view.print_status_changes(Output(), statuses) is statuses[-1]
    labels = [line.split()[0] for line in capsys.readouterr().out.splitlines()]
    assert labels == ["running", "waiting", "next", "waiting", "waiting"]


@pytest.mark.parametrize(("code_id", "label"), [("", "1"), ("c" * 64, "linked")])
def test_counters_name_the_linked_weights(code_id: str, label: str, capsys: Capture) -> None:
    world = Counting(10)
    for name in world.devices:
        world.change(name, code_id=code_id)
    rollout = world.start(images=(IMAGE.model_copy(update={"code_id": code_id}),))
    world.run()
    rows = [line.split() for line in shown(rollout, capsys).splitlines() if line]
    assert [row[0] for row in rows if row[1] == "10" and row[2] != "of"][-2:] == ["2", label]
    assert [row[1] for row in rows if row[0] == "classes"] == ["2", label]


def test_rollout_without_a_verdict_says_while_it_is_still_judged(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = Counting(10, {"classes": (1, 0, 0)})
    rollout = world.start(groups=("100%",))
    world.run()
    until = rollout.status().gates.judged_until
    for now, is_judged in ((until - 1, True), (until + 1, False)):
        monkeypatch.setattr(view.time, "time", lambda now=now: now)
        assert ("may still be rolled back" in shown(rollout, capsys)) == is_judged
