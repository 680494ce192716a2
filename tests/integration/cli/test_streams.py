"""Streams as a user meets them: compile, run a recording, find hits, export, make an image."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.integration.module.exports import builds
from tests.support.cli.runner import Cli
from tests.support.cli.streamed_signal import (
    CLASSES,
    COMPILE,
    HOP,
    MODULE,
    SIGNAL,
    WINDOW,
    WINDOWS,
    _outputs,
    check_a_stream_is_timed_and_runs_a_recording,
    scores,
)
from tests.support.compiler.stream.stateful_models import two_lstms
from tinymlaas.models.onnx.ort import ort
from tinymlaas.module.archive import read_archive
from tinymlaas.workers.build.delivery.device_image import make_image

__all__ = ["scores"]  # pytest finds them by name


@pytest.mark.slow
def test_a_stream_is_timed_and_runs_a_recording(cli: Cli, scores: np.ndarray) -> None:
    check_a_stream_is_timed_and_runs_a_recording(cli, scores)


@pytest.mark.slow
def test_stream_runs_recordings_in_any_layout_and_labelled_windows(
    cli: Cli, scores: np.ndarray
) -> None:
    np.savez(cli.home / "windows.npz", x=WINDOWS[::7], labels=scores.argmax(1)[::7])
    built = cli(*COMPILE, "--data", "windows.npz", "--min-accuracy", "1")
    assert built.status == 0, built.err
    assert "100.00% (15 of 15)" in cli("run", MODULE, "windows.npz").out
    hops = SIGNAL.reshape(-1, HOP, 3).swapaxes(1, 2)
    for array in (SIGNAL.T, SIGNAL.T[None], SIGNAL[None], hops):
        np.save(cli.home / "walk.npy", array)
        np.testing.assert_allclose(_outputs(cli, "walk.npy"), scores, 0, 1e-5)
    assert len(_outputs(cli, "walk.npy", "--limit", "5")) == 5
    np.save(cli.home / "short.npy", SIGNAL[:2])
    assert "has 2 steps of time, and a hop takes 4" in cli("run", MODULE, "short.npy").err
    np.save(cli.home / "wide.npy", np.hstack([SIGNAL, SIGNAL]))
    assert "would be clips of 2 steps of time" in cli("run", MODULE, "wide.npy").err


_LISTEN = """
#include <stdio.h>
#include "net.h"
int main(void) {
  net_detector detector;
  NET_OUTPUT0_TYPE scores[3];
  if (net_detector_init(&detector, 0, 0.0f, 0, 0) != -1) return 1;
  if (net_detector_init(&detector, 3, 0.6f, 5, 1u << NET_CLASS_CALM) != 0) return 1;
  for (int hop = 0; fread(scores, sizeof scores, 1, stdin); hop++) {
    const int32_t hit = net_detect(&detector, scores);
    if (hit >= 0) printf("%d %d\\n", hop, (int)hit);
  }
  return NET_WINDOW_HOPS != 6;
}
"""


@pytest.mark.slow
@pytest.mark.parametrize("dtype", ["float32", "int8"])
def test_stream_module_supports_hits_export_image_and_rebuild(
    cli: Cli, scores: np.ndarray, cache: Path, dtype: str
) -> None:
    np.savez(cli.home / "windows.npz", x=WINDOWS)
    quantise = ("--calibration", "windows.npz", "--int8") * (dtype == "int8")
    built = cli(*COMPILE, *quantise, "--labels", ",".join(CLASSES), "--export", "cmake")
    assert built.status == 0, built.err
    assert dtype != "int8" or "verified bit for bit" in built.out
    assert "not compared" not in built.err
    np.save(cli.home / "walk.npy", SIGNAL)
    settings = ("--threshold", "0.6", "--smooth", "3", "--pause", "5", "--ignore", "calm")
    ran = cli("run", MODULE, "walk.npy", "--json", *settings).json
    hits = [(hit["hop"], CLASSES.index(hit["name"])) for hit in ran["hits"]]

    outputs = np.array(ran["outputs"], dtype)[:, 0]
    real = (outputs + 128.0) / 256 if dtype == "int8" else outputs
    wanted: list[tuple[int, int]] = []
    for hop in range(WINDOW // HOP + 1, len(real)):
        means = real[hop - 2 : hop + 1, 1:].mean(0)
        if means.max() >= 0.6 and (not wanted or hop > wanted[-1][0] + 5):
            wanted.append((hop, 1 + means.argmax()))
    assert hits == wanted
    assert {number for _, number in hits} == {1, 2}

    (cli.home / "listen.c").write_text(_LISTEN)
    for compiler in ("gcc -std=c11", "g++ -x c++"):
        strict = "-Wall -Wextra -Wconversion -Werror -O2 -Inet-cmake/include listen.c -o listen"
        subprocess.run(f"{compiler} {strict}".split(), cwd=cli.home, check=True)
        printed = subprocess.check_output([cli.home / "listen"], input=outputs.tobytes())
        assert [tuple(map(int, line.split())) for line in printed.splitlines()] == wanted
    assert "32 of 32 golden" in builds.cmake_m4(cli.home / "net-cmake", program="net_golden")
    assert make_image(read_archive((cli.home / MODULE).read_bytes()), cache).image.content
    assert "identical" in cli.run_unforked("rebuild", MODULE).out


@pytest.mark.usefixtures("scores")
def test_rate_without_a_stream_is_reported_as_inferences(cli: Cli) -> None:
    built = cli("compile", "net.onnx", "--board", "host", "--first", "--rate", "50")
    assert built.status == 0, built.err
    assert built.err.count("--rate 50 is read as 50 inferences a second") == 1
    assert "add --stream" in built.err
    assert "rate        50 inferences a second" in built.out


@pytest.mark.slow
def test_state_is_kept_and_run_over_a_sequence(cli: Cli) -> None:
    (cli.home / "net.onnx").write_bytes(file := two_lstms())
    built = cli(*COMPILE[:-2], "--state", "auto", "--rate", "100")
    assert built.status == 0, built.err
    assert "recognised as state" in built.err
    assert "100 hops a second take" in built.out
    steps = np.random.default_rng(0).normal(size=(30, 4)).astype("f4")
    np.save(cli.home / "steps.npy", steps)
    session, state, wanted = ort.InferenceSession(file), [np.zeros((1, 1, 8), "f4")] * 4, []
    names = [each.name for each in session.get_inputs()]
    for x in steps:
        y, *state = session.run(None, dict(zip(names, (x[None, None], *state), strict=True)))
        wanted.append(y.ravel())
    np.testing.assert_allclose(_outputs(cli, "steps.npy"), wanted, 0, 1e-5)
