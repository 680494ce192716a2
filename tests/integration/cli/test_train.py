"""`tinymlaas train`, from recordings to a module whose answers are those of its report."""

from __future__ import annotations

import json
import zipfile

import numpy as np
import pytest

import tinymlaas
from tests.integration.cli.sensor_example import run_sensor_example
from tests.support.cli.runner import Cli
from tests.support.cli.tones import BOARD, CLASSES, MODULE, QUICK, make_tones, write_tones
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.updatable import read_constants
from tinymlaas.module.weights_image import decode_weights

SYSTEMS = ("cmake", "zephyr")


def test_the_report_counts_the_answers_of_the_module(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_tones(cli.home)
    files = ("--report", "report.html", "--report-data", "--export", ",".join(SYSTEMS))
    done = cli("train", "tones.npz", *QUICK, "--json", *files)
    assert done.status == 0, done.err
    report, tones = done.json["training"], make_tones()
    assert report["learnt"]
    assert report["balanced_accuracy"]["low"] > 0.5
    assert (report["test_windows"], report["test_groups"]) == (120, 4)
    assert (cli.home / done.json["model"]).is_file()
    page = (cli.home / "report.html").read_text()
    assert ("&lt;high&gt;" in page, "<high>" in page) == (True, False)
    assert "tinymlaas train tones.npz" in page
    assert page.count("120 recordings") == 3

    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    module = tinymlaas.load(cli.home / MODULE)
    assert report.pop("preview")["classes"]  # which the module's record lacks
    assert json.loads(module.result.training.model_dump_json()) == report
    answers = module.predict(tones["x"][tones["test"]])
    truth = np.array(CLASSES)[tones["labels"][tones["test"]]]
    names = report["classes"]
    counted = [[int(((truth == a) & (answers == b)).sum()) for b in names] for a in names]
    assert counted == report["confusion"]
    assert all(word in module.summary() for word in ("balanced", "recall", "was chosen"))

    readings = tones["x"][tones["test"]] * tones["resolution"]
    for system in SYSTEMS:
        printed, periods = run_sensor_example(cli.home / f"tones-{system}", readings)
        assert printed == list(answers)
        assert np.median(periods) == pytest.approx(20_000, abs=100)
    failing = readings[:3].copy()
    failing[1, -1] = failing[2] = np.nan
    printed, _ = run_sensor_example(cli.home / "tones-cmake", np.vstack([failing, readings[3:4]]))
    assert printed == [*answers[:2], "The sensor gives no readings.", answers[3]]
    printed, _ = run_sensor_example(cli.home / "tones-cmake", readings[:1], clock_hz=20)
    assert "too coarse" in printed[0]
    assert "train with --stream" in (cli.home / "tones-cmake/example/sensor.c").read_text()

    again = cli("train", "tones.npz", *QUICK, COLUMNS="200")
    assert again.err.index("50 Hz") < again.err.index("train: ")
    lines = again.out.splitlines()
    labels = [line[:12].strip() for line in lines[:4]]
    assert labels == ["accuracy", "tested on", "record next", "live use"]
    assert "compiler    native" in again.out
    assert len([line for line in lines if "without their fastest" not in line]) <= 16, again.out


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("tones.npz",), "name a board"),
        (("missing", "--board", BOARD), "no file or folder missing"),
        (("tones.npz", "--board", BOARD, "--effort", "0"), "effort"),
        (("tones.npz", "--board", BOARD, "--normal", "low", "--min-accuracy", "99%"), "detector"),
        (("tones.npz", "--board", BOARD, "--for", "tones.npz"), "tones.npz"),
    ],
)
def test_a_mistake_gets_one_line(cli: Cli, words: tuple[str, ...], said: str) -> None:
    write_tones(cli.home)
    done = cli("train", *words)
    (line,) = done.lines
    assert (done.status, said in line) == (2, True), line


@pytest.mark.slow
def test_the_same_request_gives_the_same_module_and_its_model_compiles(cli: Cli) -> None:
    write_tones(cli.home)
    first = cli.run_unforked(
        "train", "tones.npz", *QUICK, "--plot", "plot.png", "--export", "cmake"
    )
    again = cli("train", "tones.npz", *QUICK, "-o", "again")
    anew = cli("train", "tones.npz", *QUICK, "-o", "anew", TINYMLAAS_STORE=str(cli.home / "empty"))
    assert (first.status, again.status, anew.status) == (0, 0, 0)
    stored = ["train: done, in the store" in each.err for each in (first, again, anew)]
    assert stored == [False, True, False]
    assert len({(cli.home / at / MODULE).read_bytes() for at in ("", "again", "anew")}) == 1
    assert (cli.home / "plot.png").read_bytes().startswith(b"\x89PNG")
    assert (cli.home / "tones-cmake").is_dir()

    assert cli("rebuild", MODULE, TINYMLAAS_STORE=str(cli.home / "other")).status == 0
    line = next(each for each in first.out.splitlines() if each.startswith("model   "))
    words = line.replace("; to compile it again, add ", " ").split()[1:]
    compiled = cli("compile", *words, *QUICK[:4], "--name", "own", "--json")
    with zipfile.ZipFile(cli.home / compiled.json["module"]) as archive:
        assert "#define OWN_CLASS_MIDDLE" in archive.read("include/own.h").decode()


@pytest.mark.slow
def test_training_again_gives_weights_for_the_code_that_devices_have(cli: Cli) -> None:
    write_tones(cli.home)
    write_tones(cli.home, "more.npz", x=make_tones(seed=2)["x"] * 2 + 500)
    first = cli("train", "tones.npz", *QUICK, "--updatable", "--json")
    before = (cli.home / MODULE).read_bytes()
    again = cli.run_unforked("train", "more.npz", "--for", MODULE, "--effort", "0.1", "--json")
    assert again.status == 0, again.err
    assert again.json["training"]["design"] == first.json["training"]["design"]
    assert (cli.home / MODULE).read_bytes() == before
    assert again.json["training"]["comparison"]["basis"].startswith("120 held-out windows")
    write_tones(cli.home, "in-g.npz", resolution=0.001 / 9.81)
    refused = cli("train", "in-g.npz", "--for", MODULE)
    assert (refused.status, "0.102 times as large" in refused.err) == (2, True), refused.err
    assert "0.102 times as large" in cli("run", MODULE, "in-g.npz").err
    assert "times as large" not in cli("run", MODULE, "tones.npz").err
    code = read_record(read_archive(before)).code_id
    weights = decode_weights(image.decode((cli.home / again.json["image"]).read_bytes()))
    assert weights.code_id == code
    assert weights.constants == read_constants(
        read_archive((cli.home / again.json["module"]).read_bytes())
    )


@pytest.mark.slow
def test_training_again_is_held_to_the_modules_accuracy(cli: Cli) -> None:
    write_tones(cli.home)
    tones = make_tones()
    is_wrong = tones["test"] & (np.arange(360) % 4 == 0)
    write_tones(cli.home, "worse.npz", labels=(tones["labels"] + is_wrong) % 3)
    limits = ("--min-accuracy", "80%", "--max-ram", "32k", "--max-time", "2ms")
    first = cli("train", "tones.npz", *QUICK, "--updatable", "--first", *limits)
    assert first.status == 0, first.err
    command = ("train", "worse.npz", "--for", MODULE, "--effort", "0.1", "--first")
    refused = cli(*command)
    assert (refused.status, "asks for 80.0%" in refused.err) == (2, True), refused.err
    assert not list(cli.home.rglob("*.tmi"))
    again = cli(*command, "--min-accuracy", "50%", "--json")
    assert (cli.home / again.json["image"]).is_file()
    assert "cannot be checked" not in again.out + again.err
    kept = read_record(read_archive((cli.home / again.json["module"]).read_bytes())).limits
    assert (kept.accuracy, kept.ram_bytes, kept.seconds) == (0.5, 32 * 1024, 0.002)

    good = {each: each.read_bytes() for each in (cli.home / "retrained").iterdir()}
    refused = cli(*command, "--json")
    assert (refused.status, refused.json["module"]) == (2, f"retrained/rejected/{MODULE}")
    assert {each: each.read_bytes() for each in good} == good
    assert "asks for 80.0%" in cli("image", refused.json["module"]).err


@pytest.mark.slow
def test_the_sensor_example_for_esp_idf_keeps_the_rate(cli: Cli) -> None:
    write_tones(cli.home)
    options = ("--board", "esp32-c3-devkitm-1", "--first", "--export", "esp-idf")
    done = cli("train", "tones.npz", *QUICK[2:], *options)
    assert done.status == 0, done.err
    tones = make_tones(60, seed=1)
    printed, periods = run_sensor_example(cli.home / "tones-esp-idf", tones["x"] / 1000)
    assert np.mean(np.array(CLASSES)[tones["labels"]] == printed) > 0.8
    assert np.median(periods) == pytest.approx(20_000, abs=100)


@pytest.mark.slow
def test_a_board_that_is_too_small_is_refused(cli: Cli) -> None:
    write_tones(cli.home)
    done = cli("train", "tones.npz", *QUICK, "--max-flash", "300")
    assert (done.status, "no model meets the limits" in done.lines[0]) == (2, True)


@pytest.mark.slow
def test_with_shuffled_labels_it_says_that_it_has_learnt_nothing(cli: Cli) -> None:
    write_tones(cli.home, labels=np.random.default_rng(1).permutation(make_tones()["labels"]))
    done = cli("train", "tones.npz", *QUICK, "--export", "cmake")
    assert (done.status, "has learnt nothing" in done.lines[0]) == (2, True)
    assert "guessing gives 33.3%" in " ".join(done.out.split())
    assert not (cli.home / "tones-cmake").exists()
    refusal = cli("image", MODULE)
    assert (refusal.status, "has learnt nothing" in refusal.err) == (2, True)
    assert not list(cli.home.glob("*.tmi"))


@pytest.mark.slow
def test_arrays_of_normal_windows_give_a_detector(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    tones = make_tones(1800)
    x, is_low = tones["x"].transpose(0, 2, 1), tones["labels"] == 0
    quick = {"compiler": "native", "first": True, "effort": 0.1}
    groups = tones["groups"][is_low]
    module = tinymlaas.train(x[is_low], BOARD, cli.home, groups=groups, rate=50, **quick)
    normal, anomaly = module.result.training.classes
    others = make_tones(300, seed=1)["x"][::3].transpose(0, 2, 1)
    assert np.mean(module.predict(others) == normal) > 0.9
    assert np.mean(module.predict(others * 3) == anomaly) > 0.9


@pytest.mark.slow
def test_a_tables_regression_finds_its_columns_by_name_and_gets_new_weights(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    volts, celsius = np.random.default_rng(0).uniform(0, 3, (2, 80))
    rows = np.stack([volts, 400 + 90 * volts - 7 * celsius, celsius], axis=1)
    np.savetxt(cli.home / "gas.csv", rows, "%.4f", ",", header="volts,ppm,celsius", comments="")
    options = ("--table", "--regression", "ppm", "--updatable", "--details")
    done = cli("train", "gas.csv", *QUICK, *options)
    assert done.status == 0, done.err
    assert all(word in done.out for word in ("linear, on rows of 2 columns", "MAE", "R²"))

    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    (cli.home / "new.csv").write_text("celsius,ppm,volts\n1,573,2\n2,386,0\n")
    module = tinymlaas.load(cli.home / f"gas-{BOARD}.zip")
    assert module.predict(cli.home / "new.csv") == pytest.approx([573, 386], abs=0.1)
    assert "MAE" in cli("run", f"gas-{BOARD}.zip", "new.csv").out
    assert "MAE" not in cli("run", f"gas-{BOARD}.zip", "gas.csv").out

    again = cli("train", "gas.csv", "--for", f"gas-{BOARD}.zip", "--json")
    assert again.status == 0, again.err
    assert (cli.home / again.json["image"]).is_file()
