"""New weights are held to their module's limits. NumPy gives the expected figures."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support import retrained_models as models
from tests.support.cli.limited_modules import (
    CENTRES,
    SWAPPED,
    X,
    Y,
    compile_with_limits,
    nearest_centre,
)
from tests.support.cli.retraining import (
    compile_module,
    predict,
    write_convolutions,
    write_trainings,
)
from tests.support.cli.runner import Cli
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.record import encode_record, read_record


@pytest.fixture
def here(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> Cli:
    """The command line, whose store and keys this process uses too."""
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    return cli


def notes_on(centres: np.ndarray, module: Archive, **options: object) -> str:
    return "\n".join(make_weights(nearest_centre(centres), module, Options(**options)).notes)


def test_weights_below_the_accuracy_are_signed_only_with_another_limit(cli: Cli) -> None:
    module = compile_with_limits(cli, "--min-accuracy", "90%")
    command = ("image", "swapped.onnx", "--for", module, "--data", "test.npz")
    refused = cli(*command)
    assert refused.status == 2
    assert "--min-accuracy 0.9: its accuracy is 50%" in refused.err
    assert not (cli.home / "swapped.tmi").exists()
    assert (
        cli(*command, "--min-accuracy", "50%", "--accept-worse", "--json").json["accuracy"] == 0.5
    )


def test_without_samples_there_is_no_image_unless_the_limit_is_dropped(cli: Cli) -> None:
    command = ("image", "swapped.onnx", "--for", compile_with_limits(cli, "--min-accuracy", "90%"))
    refused = cli(*command)
    assert (refused.status, "give --drop-limit min-accuracy" in refused.err) == (2, True)
    assert "it has 'min-accuracy'" in cli(*command, "--drop-limit", "accuracy").err
    assert not (cli.home / "swapped.tmi").exists()
    dropped = cli(*command, "--drop-limit", "min-accuracy")
    assert (dropped.status, "not held to the module's limit on" in dropped.err) == (0, True)


@pytest.mark.slow
def test_a_limit_that_cannot_be_judged_refuses_the_weights(here: Cli) -> None:
    limits = ("--min-accuracy", "50%", "--limit", "recall:c=90%", "--limit", "precision:a=90%")
    module = read_archive(compile_with_limits(here, "--labels", "a,b,c,d", *limits).read_bytes())
    for data in (None, X):
        with pytest.raises(
            Rejection, match=r"(?s)min-accuracy 0\.5 cannot be.*recall:c=0\.9 cannot"
        ):
            notes_on(SWAPPED, module, data=data)
    two_classes = (X[Y < 2], Y[Y < 2])
    with pytest.raises(Rejection, match="give --drop-limit recall:c"):
        notes_on(SWAPPED, module, data=two_classes)
    assert "limit on recall:c" in notes_on(
        SWAPPED, module, data=two_classes, drop_limits="recall:c"
    )

    with pytest.raises(Rejection, match=r"breaks --limit recall:c=0\.9"):
        notes_on(SWAPPED, module, data=(X, Y), limits="recall:a=50%")
    assert "accuracy 50.00% on 120" in notes_on(SWAPPED, module, data=(X, Y), limits="recall:c=0")
    with pytest.raises(Rejection, match=r"recall:e=0\.5 cannot be checked"):
        notes_on(CENTRES, module, data=(X, Y), limits="recall:e=50%")
    with pytest.raises(Rejection, match=r"breaks --limit precision:a"):
        notes_on(CENTRES * [[9], [1], [1], [1]], module, data=(X, Y))
    with pytest.raises(Rejection, match="its accuracy is 25%"):  # it gives one answer to all
        notes_on(CENTRES * [[1], [9], [9], [9]], module, data=(X, Y))

    earlier = encode_record(read_record(module).model_copy(update={"limits": None}))
    module = replace(module, members={**module.members, **earlier})
    notes = notes_on(SWAPPED, module, data=(X, Y))
    assert "did not record --min-accuracy" in notes
    assert "accuracy 50.00%" in notes


@pytest.mark.slow
def test_quantised_weights_are_judged_on_labelled_calibration_samples(here: Cli) -> None:
    flags = ("--int8", "--calibration", "test.npz", "--limit", "recall=90%", "--max-error", "0.1")
    module = read_archive(compile_with_limits(here, *flags).read_bytes())
    with pytest.raises(Rejection, match="breaks --limit recall"):
        notes_on(SWAPPED, module, calibration=(X, Y))
    with pytest.raises(Rejection, match=r"recall=0\.9 cannot be checked"):
        notes_on(SWAPPED, module, calibration=X)
    with pytest.raises(Rejection, match="breaks --max-error"):
        notes_on(SWAPPED, module, calibration=X, max_error=1e-5)


@pytest.mark.slow
def test_a_regression_gets_its_figure_and_its_limit(here: Cli) -> None:
    values = np.float32(X @ CENTRES.T - (CENTRES**2).sum(axis=1) / 2)
    np.savez(here.home / "values.npz", x=X, y=values)
    path = compile_with_limits(here, "--data", "values.npz", "--limit", "r2=90%")
    module = read_archive(path.read_bytes())
    assert "R² 100" in notes_on(CENTRES, module, data=(X, values))
    with pytest.raises(Rejection, match="breaks --limit r2"):
        notes_on(SWAPPED, module, data=(X, values))


@pytest.mark.slow
def test_weights_that_need_more_ram_or_time_need_other_limits(cli: Cli) -> None:
    write_convolutions(cli)
    plain = read_archive(compile_module(cli, "usual.onnx").read_bytes())
    ram = plain.manifest.footprint.ram_bytes
    instructions = plain.manifest.verification.instructions
    time = f"{read_record(plain).limits.milliseconds * 1.1}ms"
    limits = ("--max-ram", str(ram), "--max-instructions", str(instructions), "--max-time", time)
    module = compile_module(cli, "usual.onnx", *limits)
    same = cli("image", "usual.onnx", "--for", module)
    assert same.status == 0, same.err

    command = ("image", "slow.onnx", "--for", module, "--max-time")
    assert "breaks --max-time" in cli(*command, time).err
    refused = cli(*command, "1s")
    assert refused.status == 2
    assert f"breaks --max-instructions {instructions}" in refused.err
    assert "--max-ram" not in refused.err  # on Cortex-M, the stack is a bound for any weights
    assert f"breaks --max-ram {ram - 1}" in cli(*command, "1s", "--max-ram", str(ram - 1)).err
    assert cli(*command, "1s", "--max-ram", "64k", "--max-instructions", "99000000").status == 0


@pytest.mark.slow
def test_a_streams_weights_are_judged_on_labelled_clips(cli: Cli) -> None:
    write_trainings(cli, models.filter_bank, 16, 8)
    clips = models.samples(3, 40, 16, 8)
    first, second = (predict(models.filter_bank(seed), clips).argmax(axis=1) for seed in (1, 2))
    np.savez(cli.home / "clips.npz", x=clips, y=first)
    flags = ("--stream", "2", "--data", "clips.npz", "--min-accuracy", "95%")
    module = compile_module(cli, "1.onnx", *flags, board="host")
    refused = cli("image", "2.onnx", "--for", module, "--data", "clips.npz")
    assert f"its accuracy is {100 * np.mean(first == second):g}%" in refused.err
