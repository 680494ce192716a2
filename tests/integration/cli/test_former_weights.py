"""`image --for` compares new weights with the module's own, by the task's metric."""

from __future__ import annotations

import pytest

from tests.support.cli.limited_modules import compile_with_limits
from tests.support.cli.ramp_detectors import STREAM, write_detector, write_ramps
from tests.support.cli.retraining import compile_module
from tests.support.cli.runner import Cli
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.replay.other_weights import with_image


def test_weights_that_are_worse_than_the_modules_own_need_accept_worse(cli: Cli) -> None:
    module = compile_with_limits(cli)
    command = ("image", "swapped.onnx", "--for", module, "--data", "test.npz")
    refused = cli(*command)
    assert (refused.status, "the accuracy is 50%, and was 100%" in refused.err) == (2, True)
    assert not (cli.home / "swapped.tmi").exists()
    accepted = cli(*command, "--accept-worse")
    assert (accepted.status, "as you have accepted" in accepted.err) == (0, True)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["host", "nucleo-l4r5zi"])
def test_a_stream_is_compared_by_misses_false_alarms_and_delay(cli: Cli, board: str) -> None:
    write_ramps(cli.home / "takes" / "test")
    write_ramps(cli.home / "takes" / "train")
    for name, level in (("old", 0.2), ("late", 0.8), ("nervous", 0.0)):
        write_detector(cli.home / f"{name}.onnx", level)
    # After this pause, the late model hits again in the last hop of each clip's padding.
    detector = ("--detector", "threshold=0.5,pause=13,ignore=idle")
    module = compile_module(cli, "old.onnx", *STREAM, "--rate", "50", *detector, board=board)
    options = ("--for", module, "--data", "takes")

    late = cli("image", "late.onnx", *options)
    assert late.status == 0, late.err
    assert "on 40 events" in late.err
    assert "0 missed, and 0 before; 0 false alarms, and 0 before" in late.err
    assert "a delay of 0.56 s, and 0.16 s before" in late.err  # 0.8 and 0.2 of 0.64 s, in hops

    # Each image is judged with its own detector's settings.
    deaf = ("old.onnx", *options, "--detector", "threshold=1.5,pause=3,ignore=idle")
    assert "40 missed, and 0 before" in cli("image", *deaf).err
    assert cli("image", *deaf, "--accept-worse").status == 0
    weights = image.decode((cli.home / "old.tmi").read_bytes())
    settings = read_record(with_image(read_archive(module.read_bytes()), weights)).detector
    assert (settings.threshold, settings.pause, settings.ignore) == (1.5, 3, ("idle",))

    nervous = cli("image", "nervous.onnx", *options, "--detector", "threshold=0.3,ignore=idle")
    assert (nervous.status, "it has more false alarms" in nervous.err) == (2, True), nervous.err


@pytest.mark.slow
def test_a_stream_without_a_rate_is_compared_on_whole_clips(cli: Cli) -> None:
    write_ramps(cli.home / "takes")
    write_detector(cli.home / "old.onnx", 0.2)
    write_detector(cli.home / "late.onnx", 0.8)
    write_detector(cli.home / "mirrored.onnx", 0.2, sign=-1)
    options = ("--for", compile_module(cli, "old.onnx", *STREAM, board="host"), "--data", "takes")
    assert "the accuracy is 100%, and was 100%" in cli("image", "late.onnx", *options).err
    mirrored = cli("image", "mirrored.onnx", *options)
    assert (mirrored.status, "the accuracy is 33.3%, and was 100%" in mirrored.err) == (2, True)
