"""`tinymlaas detect` against firmware that listens to the same recording, and a plain scorer."""

from __future__ import annotations

import json
import subprocess
import zipfile
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.detection import FEATURES, plain_score, sound, tone_model, write_wav
from tinymlaas import evaluate_detector

COMPILE = ("compile", "net.onnx", "--compiler", "native", "--first")
STREAM = ("--features", "f.toml", "--stream", "2")
CLASSES = ("--labels", "other,low,high")
_LISTEN = """
#include <stdio.h>
#include <stdlib.h>
#include "net.h"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
int main(int count, char **words) {
  static net_detector detector;
  net_init(arena);
  if (count > 1) net_detector_init(&detector, 3, strtof(words[1], 0), 10, 1u << NET_CLASS_OTHER);
#ifdef NET_DETECTOR_THRESHOLD
  else if (net_detector_start(&detector) != 0) return 1;
#endif
  for (int hops = 1; fread(net_input(0), 2 * NET_HOP, 1, stdin); hops++) {
    net_invoke();
    const int32_t hit = net_detect(&detector, net_output(0));
    const double seconds = (double)hops * NET_HOP / NET_SAMPLE_RATE;
    if (hit >= 0) printf("%.6f %s\\n", seconds, net_class_name(hit));
  }
}
"""


def _compiled(cli: Cli, board: str, *more: str, single: bool = False) -> str:
    (cli.home / "net.onnx").write_bytes(tone_model(single=single))
    (cli.home / "f.toml").write_text(FEATURES)
    built = cli(*COMPILE, *STREAM, "--board", board, *more)
    assert built.status == 0, built.err
    return f"net-{board}.zip"


def _recording(folder: Path, seconds: int) -> tuple[np.ndarray, list[tuple[float, float, str]]]:
    """Write long.wav and its label track. Some events are faint, and some beeps are no events."""
    random, tones, events = np.random.default_rng(3), [], []
    for slot in range(2, seconds - 5, 5):
        start, name = round(slot + random.random(), 3), str(random.choice(["low", "high"]))
        events.append((start, round(start + random.uniform(0.3, 0.6), 3), name))
        tones.append((*events[-1], 10 ** random.uniform(-1.7, -0.5)))
        tones.append((slot + 3.5, slot + 3.5 + random.uniform(0.02, 0.16), name, 0.3))
    write_wav(folder / "long.wav", samples := sound(seconds, tones, 4))
    (folder / "long.txt").write_text("".join(f"{a}\t{z}\t{name}\n" for a, z, name in events))
    return samples, events


def _firmware(home: Path, module: str) -> Path:
    folder = home / module.removesuffix(".zip")
    zipfile.ZipFile(home / module).extractall(folder)
    (folder / "listen.c").write_text(_LISTEN)
    command = ["gcc", "-Wall", "-Wconversion", "-Werror", "-Iinclude", "listen.c", "lib/libnet.a"]
    subprocess.run([*command, "-lm", "-o", "listen"], cwd=folder, check=True)
    return folder / "listen"


def _heard(firmware: Path, samples: np.ndarray, *words: str) -> list[tuple[float, str]]:
    lines = subprocess.check_output([firmware, *words], input=samples.tobytes()).decode()
    return [(float(time), name) for time, name in map(str.split, lines.splitlines())]


@pytest.mark.slow
def test_detect_matches_firmware_on_an_annotated_recording_and_tunes(cli: Cli) -> None:
    module = _compiled(cli, "host", *CLASSES)
    samples, events = _recording(cli.home, 600)  # two pieces
    given = ("--threshold", "0.5", "--smooth", "3", "--pause", "10")
    ran = cli("detect", module, "long.wav", *given, "--json")
    assert ran.status == 0, ran.err
    report, firmware = ran.json, _firmware(cli.home, module)
    rows = {row["threshold"]: row for row in report["thresholds"]}
    hours = (600 - sum(end - start for start, end, _ in events)) / 3600
    for threshold in (0.1, 0.9, 0.5):
        score = plain_score(events, _heard(firmware, samples, str(threshold)), 1.0)
        row = rows[threshold]
        assert (row["misses"], row["false_accepts"]) == (len(score.missed), len(score.wrong))
        assert row["per_hour"] == pytest.approx(len(score.wrong) / hours)
        assert row["delay"] == pytest.approx(np.median(score.delays), abs=1e-5)
    assert min(len(score.missed), len(score.wrong)) > 3
    assert [hit["seconds"] for hit in report["wrong_hits"]] == score.wrong
    assert [miss["seconds"] for miss in report["missed"]] == score.missed
    assert {hit["file"] for hit in report["wrong_hits"]} == {"long.wav"}

    limit = ("--limit", "false-accepts=10/h")
    tuned = cli("detect", module, "long.wav", *limit, "-o", "tuned.zip", "--plot", "a.png")
    assert tuned.status == 0, tuned.err
    assert "playing: 100% of 1 recordings" in tuned.err
    assert "cannot tell whether the rate of false accepts is at most 10 per hour" in tuned.err
    assert (cli.home / "a.png").read_bytes().startswith(b"\x89PNG")
    best = plain_score(events, _heard(_firmware(cli.home, "tuned.zip"), samples), 1.0)
    assert len(best.wrong) <= 10 * hours
    assert len(best.missed) <= min(r["misses"] for r in rows.values() if r["per_hour"] <= 10)
    assert tuned.out.count("  long.wav  ") == len(best.wrong) + len(best.missed) < 50

    again = cli("detect", "tuned.zip", "long.wav", "--limit", "misses=0", "--json")
    assert (again.status, again.json["origin"]) == (1, "header")
    assert again.json["point"]["misses"] == len(best.missed)
    assert "not met: the share of misses is" in again.err


def _clips(home: Path, positive: str, negative: str) -> None:
    """A word in the middle, one that fills a short clip, and one from a phone; and one without."""
    write_wav(home / f"clips/{positive}/a.wav", sound(2, [(0.5, 1, "low", 0.3)], 1))
    write_wav(home / f"clips/{positive}/b.wav", sound(0.3, [(0, 0.3, "low", 0.3)], 2))
    write_wav(home / f"clips/{positive}/c.wav", sound(2, [(1, 1.4, "low", 0.3)], 3, 48000), 48000)
    write_wav(home / f"clips/{negative}/d.wav", sound(20, [(5, 6, "high", 0.3)], 4))


def test_wake_word_detecting_all_positives_scores_full_accuracy(cli: Cli) -> None:
    module = _compiled(cli, "host", single=True)
    _clips(cli.home, "1", "0")
    ran = cli("run", module, "clips", "--json")
    assert ran.json["accuracy"] == 1
    assert "judged by the hop with its highest score" in ran.err

    write_wav(cli.home / "tv/e.wav", sound(10, [(7, 7.5, "low", 0.3)], 5))
    report = cli("detect", module, "clips", "tv", "--smooth", "8", "--json").json
    assert (report["events"], report["point"]["misses"], report["background_seconds"]) == (3, 0, 30)
    (wrong,) = report["wrong_hits"]
    assert (wrong["file"], wrong["kind"], wrong["name"]) == ("tv/e.wav", "spurious", "event")
    assert 7 < wrong["seconds"] < 7.5

    (cli.home / "marks.csv").write_text("start,end\n7000,7500\n")
    for words, said in (
        (("tv/e.wav", "--events", "marks.csv"), "line 2: the event starts at 7,000 s, but e.wav"),
        (("tv", "--limit", "false-accepts=1"), "the recordings have no events"),
    ):
        refused = cli("detect", module, *words)
        assert refused.status == 2
        assert said in refused.lines[0]


@pytest.mark.slow
def test_detect_on_host_matches_simulator_and_settings_are_compiled_in(cli: Cli) -> None:
    _recording(cli.home, 60)
    quantise = ("--calibration", "long.wav", "--int8", "--accept-loss")
    settings = ("--detector", "threshold=0.4,smooth=40,pause=9,ignore=other")
    module = _compiled(cli, "nucleo-l4r5zi", *CLASSES, *quantise, *settings)
    here, simulated = (
        cli("detect", module, "long.wav", "--smooth", "2", "--json", *more).json
        for more in ((), ("--simulate",))
    )
    assert here["machine"].startswith("this machine")
    assert simulated["machine"].endswith("(simulated)")
    assert here["detector"] == {"threshold": 0.4, "smooth": 2, "pause": 9, "ignore": ["other"]}
    assert here["thresholds"] == simulated["thresholds"]
    assert here["point"]["misses"] < here["events"] / 2
    header = zipfile.ZipFile(cli.home / module).read("include/net.h").decode()
    assert "#define NET_MOST_SMOOTHED 40u" in header
    assert "identical" in cli.run_unforked("rebuild", module).out
    wrong = cli(*COMPILE, *STREAM, "--board", "host", "--detector", "threshold=1,ignore=other")
    assert "--detector: the module has no class 'other'" in wrong.err


@pytest.mark.slow
@pytest.mark.parametrize("rate", ["31", "8000"])  # a rounded 31.25 calls, and the samples
def test_detect_feeds_audio_to_a_state_only_stream_as_run_does(cli: Cli, rate: str) -> None:
    n = Net(1, 256)
    n.inputs["h_in"] = (1, 2)
    level = n("ReduceMean", n("Abs", "x"), axes=[1], keepdims=1)
    score = n("Sigmoid", n("Mul", n("Sub", level, np.full(1, 0.05)), np.full(1, 100.0)))
    (cli.home / "net.onnx").write_bytes(n.model(score, n("Add", "h_in", level)))
    built = cli(*COMPILE, "--board", "host", "--state", "auto", "--rate", rate)
    assert built.status == 0, built.err
    write_wav(cli.home / "a.wav", sound(4, [(2.048, 2.5, "low", 0.3)], 1))
    assert len(cli("run", "net-host.zip", "a.wav", "--json").json["outputs"]) == 125
    found = cli("detect", "net-host.zip", "a.wav", "--json")
    assert "resampled" not in found.err
    assert [hit["seconds"] for hit in found.json["wrong_hits"]] == [2.08]


@pytest.mark.slow
def test_detect_scores_a_sensor_log_by_row_labels_or_folder_name(cli: Cli) -> None:
    n = Net(1, 10, 3)
    mean = n("ReduceMean", n("MatMul", "x", np.array([[8], [0], [0]], "f4")), axes=[1], keepdims=0)
    (cli.home / "net.onnx").write_bytes(n.model(n("Sigmoid", n("Sub", mean, np.full(1, 4, "f4")))))
    built = cli(*COMPILE, "--board", "host", "--stream", "2", "--time-axis", "1", "--rate", "50")
    assert built.status == 0, built.err
    rows = np.zeros((1000, 4))
    rows[100:130, [0, 3]], rows[400:430, 3], rows[700:730, 0] = 1, 1, 1
    np.savetxt(cli.home / "walk.csv", rows, "%g", ",", header="x,y,z,label", comments="")
    report = cli("detect", "net-host.zip", "walk.csv", "--json").json
    assert (report["events"], [each["seconds"] for each in report["missed"]]) == (2, [8])
    assert [each["seconds"] for each in report["wrong_hits"]] == [14.12]
    words = [*np.where(rows[:600, 3], "fall", ""), *["sitting"] * 400]
    lines = (f"{x},0,0,{word}\n" for x, word in zip(rows[:, 0], words, strict=True))
    (cli.home / "words.csv").write_text("x,y,z,label\n" + "".join(lines))
    worded = cli("detect", "net-host.zip", "words.csv", "--positive", "fall", "--json").json
    assert (worded["events"], worded["point"]) == (2, report["point"])
    for name, part in (("falls/a", rows[96:134]), ("idle/b", rows[200:400])):
        (cli.home / name).parent.mkdir()
        np.savetxt(cli.home / f"{name}.csv", part[:, :3], "%g", ",", header="x,y,z", comments="")
    report = cli("detect", "net-host.zip", "falls", "idle", "--json").json
    assert (report["events"], report["missed"], report["wrong_hits"]) == (1, [], [])

    # The first log again, as Edge Impulse exports it.
    parts = [(0, 99, "idle"), (100, 129, "fall"), (130, 399, "idle"), (400, 429, "fall")]
    keys = ("startIndex", "endIndex", "label")
    periods = [dict(zip(keys, each, strict=True)) for each in [*parts, (430, 999, "idle")]]
    listed = {"path": "testing/a.json", "label": {"type": "multi-label", "labels": periods}}
    sensors = [{"name": name} for name in "xyz"]
    payload = {"interval_ms": 20, "sensors": sensors, "values": rows[:, :3].tolist()}
    with zipfile.ZipFile(cli.home / "export.zip", "w") as archive:
        archive.writestr("info.labels", json.dumps({"files": [listed]}))
        archive.writestr("testing/a.json", json.dumps({"payload": payload}))
    report = cli("detect", "net-host.zip", "export.zip", "--positive", "fall", "--json").json
    (missed,) = report["missed"]
    assert (report["events"], missed["file"], missed["seconds"]) == (
        2,
        "export.zip/testing/a.json",
        8,
    )
    assert len(cli("run", "net-host.zip", "export.zip", "--json").json["outputs"]) == 500

    # The sensor is 1.5% slow, which is 3 s in the end, and 6 s of its readings were lost.
    times = np.delete(np.arange(10_000) / 49.25, slice(100, 400))
    moving = ((times > 150) & (times < 150.6)) | ((times > 190) & (times < 190.6))
    rows = np.c_[times + 1000, moving, np.zeros((len(times), 2))]
    np.savetxt(cli.home / "gap.csv", rows, "%.4f", ",", header="time (s),x,y,z", comments="")
    (cli.home / "gap.txt").write_text("150\t150.6\n200\t201\n")
    report = cli("detect", "net-host.zip", "gap.csv", "--json").json
    assert [each["seconds"] for each in report["missed"]] == [200]
    assert [each["seconds"] for each in report["wrong_hits"]] == [pytest.approx(190.13, abs=0.05)]

    # The same log in memory, with its events by its own clock.
    import pandas as pd

    start = pd.Timestamp("2026-03-04 10:00")
    frame = pd.DataFrame(rows[:, 1:], start + pd.to_timedelta(times, "s"), [*"xyz"])
    for day in ("", "2026-03-04 "):
        (cli.home / "e.csv").write_text(f"start,duration\n{day}10:02:30,0.6\n{day}10:03:20,1\n")
        key = next(cli.home.rglob("*.pub"), None)
        found = evaluate_detector(
            cli.home / "net-host.zip", frame, events=cli.home / "e.csv", key=key
        )
        assert [each.seconds for each in found.missed] == [pytest.approx(200)]


_CHECKED = """
[[model]]
file = "net.onnx"
board = "host"
compiler = "native"
first = true
features = "f.toml"
stream = 2
labels = "other,low,high"
detector = { threshold = 0.5, smooth = 3, pause = 30, ignore = "other" }
allow = { flash = "50%", ram = "50%" }

[model.detect]
recordings = "long.wav"
limits = { false-accepts = "500/h", misses = "60%" }
"""


@pytest.mark.slow
def test_check_gates_on_limits_and_on_the_previous_commit(cli: Cli) -> None:
    _recording(cli.home, 120)
    (cli.home / "net.onnx").write_bytes(tone_model())
    (cli.home / "f.toml").write_text(FEATURES)
    (cli.home / "tinymlaas.toml").write_text(_CHECKED)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for words in (["init"], ["add", "net.onnx", "f.toml", "tinymlaas.toml"], ["commit", "-m", "1"]):
        subprocess.run([*git, *words], cwd=cli.home, check=True, capture_output=True)
    first = cli("check")
    assert first.status == 0, first.out + first.err
    assert "| misses | false accepts" in first.out

    (cli.home / "net.onnx").write_bytes(tone_model(needed=3.5))
    worse = cli("check", "--json")
    assert worse.status == 1
    (row,) = worse.json["rows"]
    assert row["before"]["misses"] < 0.6 < row["now"]["misses"]
    assert row["faults"][0].endswith("and must be at most 60%")
    assert row["faults"][1].startswith("misses rose from")
