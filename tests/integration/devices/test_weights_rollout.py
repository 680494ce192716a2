"""New weights reach real agents through a device server, after a check on labelled samples."""

from __future__ import annotations

import re
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from tests.integration.devices.fleets import Site
from tests.support import retrained_models as models
from tests.support.cli.limited_modules import X, Y, compile_with_limits
from tests.support.cli.ramp_detectors import STREAM, write_detector, write_ramps
from tests.support.cli.retraining import compile_module, predict
from tests.support.cli.runner import Cli, Ran
from tests.support.web.api.served_api import ACME, served
from tinymlaas.client.fleet.linked_code import updatable_sources
from tinymlaas.client.jobs.http.client import HttpClient
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.contract.fleets.rollout_order import RolloutPlan
from tinymlaas.devices.simulation import compile_simulator
from tinymlaas.module.archive import read_archive
from tinymlaas.module.signing.keys import load_public_key


@pytest.mark.slow
def test_weights_are_compared_with_the_linked_ones_and_then_with_the_last(
    site: Site, cli: Cli, tmp_path: Path
) -> None:
    cli.environment["TINYMLAAS_STORE"] = str(site.folder / "store")
    x = models.samples(1, 300, models.WIDTH)
    np.savez(cli.home / "x.npz", x=x, labels=predict(models.classifier(2), x).argmax(axis=1))
    for name, model in {"1": (1,), "2": (2,), "3": (3,), "wide": (2, 20)}.items():
        (cli.home / f"{name}.onnx").write_bytes(models.classifier(*model))
    np.savez(cli.home / "unlabelled.npz", x=x)  # the other models are at chance on those labels
    int8 = ("--calibration", "unlabelled.npz")
    module = compile_module(cli, "1.onnx", *int8, "--int8", "--labels", "a,b,c", board="host")
    other = compile_module(cli, "wide.onnx", "-o", "other", board="host")
    program = compile_simulator(tmp_path, code=updatable_sources(read_archive(module.read_bytes())))
    key = load_public_key(next(cli.home.rglob("development.pub")).read_bytes())

    def start(*arguments: str | Path, status: int = 0) -> Ran:
        ran = cli("rollout", "start", *arguments, "--canary", "100%", "--change-scales")
        assert ran.status == status, ran.err
        return ran

    with site.devices(program, 2, key=key):
        assert site.versions() == {LINKED_VERSION}
        assert "--for MODULE.zip" in start("2.onnx", status=2).err
        assert "no device has the code" in start("wide.onnx", "--for", other, status=2).err
        assert "layer 0" in start("wide.onnx", "--for", module, *int8, status=2).err
        assert "leave it out" in start("--firmware", "2.onnx", "--for", module, status=2).err
        assert not site.fleet.rollouts().rollouts

        better = start("2.onnx", "--for", module, *int8, "--data", "x.npz")
        assert "against the weights that are linked into net" in better.err
        order = site.fleet.order(re.findall(r"rollout +(\S+)", better.out)[0])
        assert (order.classes, order.expected.former) == (("a", "b", "c"), LINKED_VERSION)
        assert order.linked_ids == (site.device("sim-1").facts.linked_id,)
        assert site.end(order.rollout_id).devices.done == 2
        site.until(lambda: site.versions() == {order.version})

        assert cli("image", "3.onnx", "--for", module, *int8).status == 0
        assert "give --for" in start("3.tmi", "--data", "x.npz", status=2).err
        worse = start("3.tmi", "--for", module, "--data", "x.npz", status=2)
        assert f"is worse on 300 samples, against the module of {order.rollout_id}" in worse.err


@pytest.mark.slow
def test_a_farm_gives_each_device_the_weights_for_its_code(
    site: Site, cli: Cli, tmp_path: Path
) -> None:
    x = models.samples(1, 300, models.WIDTH)
    np.savez(cli.home / "x.npz", x=x, labels=predict(models.classifier(2), x).argmax(axis=1))
    for seed in (1, 2):
        (cli.home / f"{seed}.onnx").write_bytes(models.classifier(seed))
    np.savez(cli.home / "unlabelled.npz", x=x)  # the other models are at chance on those labels
    int8 = ("--calibration", "unlabelled.npz")
    small = compile_module(cli, "1.onnx", *int8, "--int8", board="host")
    exact = compile_module(cli, "1.onnx", "-o", "float", board="host")
    unshipped = compile_module(cli, "2.onnx", "-o", "unshipped", board="host")
    programs = []
    for name, module in (("small", small), ("exact", exact)):
        (tmp_path / name).mkdir()
        code = updatable_sources(read_archive(module.read_bytes()))
        programs.append(compile_simulator(tmp_path / name, code=code))
    key = load_public_key(next(cli.home.rglob("development.pub")).read_bytes())
    url = served(SimpleNamespace(fleet=site.fleet))
    cli.environment |= {"TINYMLAAS_API_URL": url, "TINYMLAAS_API_TOKEN": ACME}
    assert cli("image", "2.onnx", "--for", exact).status == 0

    with site.devices(programs[0], 1, key=key), site.devices(programs[1], 2, 2, key=key):
        both = ("--for", small, "--for", exact, "--for", unshipped, *int8, "--data", "x.npz")
        ran = cli("rollout", "start", "2.onnx", *both, "--canary", "100%", "--change-scales")
        assert ran.status == 0, ran.err
        order = site.fleet.order(re.findall(r"rollout +(\S+)", ran.out)[0])
        assert len({each.code_id for each in order.images}) == 2
        assert len(order.linked_ids) == 3
        assert site.end(order.rollout_id).devices.done == 3
        site.until(lambda: site.versions() == {order.version})


@pytest.mark.slow
def test_no_rollout_takes_weights_that_break_the_modules_limit(
    site: Site, cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli.environment["TINYMLAAS_STORE"] = str(site.folder / "store")
    int8 = ("--calibration", "test.npz", "--int8")
    module = compile_with_limits(cli, *int8, "--min-accuracy", "90%")
    program = compile_simulator(tmp_path, code=updatable_sources(read_archive(module.read_bytes())))
    key = load_public_key(next(cli.home.rglob("development.pub")).read_bytes())
    np.savez(cli.home / "wide.npz", x=2 * X + 2)  # gives the image other scales
    model = ("swapped.onnx", "--calibration", "wide.npz")
    assert cli("image", *model, "--for", module, "--drop-limit", "min-accuracy").status == 0
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)

    with site.devices(program, 1, key=key):
        start = ("rollout", "start", "--for", module, "--data", "test.npz", "--accept-worse")
        for weights in (model, ("swapped.tmi",)):
            refused = cli(*start, *weights)
            assert (refused.status, "its accuracy is 50%" in refused.err) == (2, True), refused.err
        unchecked = cli("rollout", "start", *model, "--for", module)
        assert (unchecked.status, "cannot be checked" in unchecked.err) == (2, True)
        fleet = HttpClient(served(SimpleNamespace(fleet=site.fleet)), ACME).fleet
        with pytest.raises(Rejection, match="its accuracy is 50%"):
            fleet.start_images(
                [(cli.home / "swapped.tmi").read_bytes()], data=(X, Y), modules=module
            )
        assert not site.fleet.rollouts().rollouts

        lowered = cli(*start, "swapped.tmi", "--min-accuracy", "40%", "--change-scales")
        assert lowered.status == 0, lowered.err
        plan = RolloutPlan(accept_worse=True, change_scales=True)
        batches = ((X[at : at + 40], Y[at : at + 40]) for at in (0, 40, 80))
        given = {"calibration": X, "data": batches, "modules": module, "min_accuracy": 0.4}
        fleet.start(cli.home / "swapped.onnx", plan, **given)
        assert "accuracy 50.00% on 120 labelled samples" in "".join(fleet.remarks)


@pytest.mark.slow
def test_a_streams_weights_are_compared_by_events_as_a_model_and_as_an_image(
    site: Site, cli: Cli, tmp_path: Path
) -> None:
    cli.environment["TINYMLAAS_STORE"] = str(site.folder / "store")
    write_ramps(cli.home / "takes")
    write_detector(cli.home / "old.onnx", 0.2)
    write_detector(cli.home / "late.onnx", 0.8)
    write_detector(cli.home / "mirrored.onnx", 0.2, sign=-1)
    module = compile_module(cli, "old.onnx", *STREAM, "--rate", "50", board="host")
    program = compile_simulator(tmp_path, code=updatable_sources(read_archive(module.read_bytes())))
    key = load_public_key(next(cli.home.rglob("development.pub")).read_bytes())
    assert cli("image", "mirrored.onnx", "--for", module).status == 0

    with site.devices(program, 1, key=key):
        start = ("rollout", "start", "--for", module, "--data", "takes")
        for weights in ("mirrored.onnx", "mirrored.tmi"):
            refused = cli(*start, weights)
            assert (refused.status, "40 missed, and 0 before" in refused.err) == (2, True)
        late = cli(*start, "late.onnx")
        assert (late.status, "0 missed, and 0 before" in late.err) == (0, True), late.err
