"""`compile --farm` beside a compile on this machine, and the other commands over HTTP."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.integration.client.amqp.farms import Proxy
from tests.integration.client.remote.conftest import FLAGS, INT8, TOKEN, toured
from tests.portable.tour import BOARD, MODULE, digests
from tests.support.cli import recorded_modules as recorded
from tests.support.cli.autoencoders import ORDER, autoencoder, normal, scored
from tests.support.cli.named_classes import classifier, names_in
from tests.support.cli.runner import Cli
from tests.support.compression.networks import wave_classifier, waves
from tests.support.farm import RunningFarm
from tests.support.project.project import DIGITS
from tests.support.waiting import until
from tinymlaas import HttpClient
from tinymlaas.contract.client_errors import NotFinished, Refused, UnknownJob
from tinymlaas.storage.erasure import plan_erasure


def test_client_needs_no_posix_only_modules(given: Path, tmp_path: Path) -> None:
    assert "this is win32" in toured("without_posix.py", given, tmp_path / "tour")


def test_farm_compile_matches_local_compile(laptop: Cli, user: Cli, url: str) -> None:
    words = ("compile", INT8, *FLAGS, "-o", "out", "--export", "cmake", "--report", "report.html")
    here, there = laptop(*words, "--profile"), user(*words, "--profile", "--farm", url)
    assert (there.status, there.out) == (here.status, here.out) == (0, here.out), there.err
    ours, theirs = digests(laptop.home / "out"), digests(user.home / "out")
    assert ours.pop(f"{MODULE}.intoto.jsonl") != theirs.pop(f"{MODULE}.intoto.jsonl")
    assert MODULE in ours
    assert ours == theirs
    assert ours[MODULE] in (user.home / "report.html").read_text()
    assert "first connection to the farm" in there.err

    user.environment["TINYMLAAS_API_URL"] = url
    here, there = laptop(*words, "--json"), user(*words, "--json")
    theirs = there.json
    assert theirs["candidates"][theirs["chosen"]].pop("finish_digest"), "only a farm has that step"
    assert theirs == here.json
    assert "first connection to the farm" not in there.err
    checked = user("verify", f"out/{MODULE}")
    assert (checked.status, f"signed by the farm at {url}" in checked.err) == (0, True)
    assert laptop("verify", user.home / "out" / MODULE).status == 2, "who has not met the farm"


@pytest.mark.slow
@pytest.mark.parametrize("model", ["net.onnx", "net.pkl"])
def test_the_record_is_the_same_from_a_laptop_a_farm_and_fetch(
    laptop: Cli, user: Cli, url: str, running: RunningFarm, model: str
) -> None:
    recorded.write_files(user.home)
    recorded.write_forest(user.home)
    samples = recorded.INT8 if model == "net.onnx" else ("--data", "fit.csv")
    words = (model, *FLAGS[:2], "--compiler", "native/portable", *samples, "--clock", "16MHz")
    here = recorded.succeed(
        laptop.run_unforked("compile", *words, "-o", "here", "--json", cwd=user.home)
    )
    user.environment["TINYMLAAS_API_URL"] = url
    there = recorded.compile_module(user, *words, "-o", "there")
    recorded.succeed(user("submit", *words, "--job-id", model[4:], "--wait"))
    fetched = recorded.succeed(user("fetch", model[4:], "-o", "fetched", "--json"))
    paths = (user.home / here.json["module"], there, user.home / fetched.json["module"])
    assert len({path.read_bytes() for path in paths}) == 1
    record = recorded.record_of(there)
    assert (record["headings"], record["board"]["clock_hz"]) == ([*recorded.NAMES], 16_000_000)
    assert ("converted_from" in record["origin"]) == (model == "net.pkl")
    recorded.succeed(user("verify", paths[2]))
    winner = (done := user("status", model[4:], "--json").json)["candidates"][done["chosen"]]
    doomed = plan_erasure(running.store, "acme", datetime.now(UTC)).shared
    paths = " ".join(each.key.path for each in doomed)
    assert all(winner[f"{name}_digest"] in paths for name in ("module", "built", "finish"))
    assert f"modules/{winner['module_digest']}/images/" in paths


def test_farm_compiles_for_a_project_defined_chip_with_a_time_limit(user: Cli, url: str) -> None:
    (user.home / "platformio.ini").write_text("[env:mine]\nboard = nucleo_g474re\n")
    words = ("compile", INT8, "--board", "platformio.ini", "--clock", "64MHz", "--farm", url)
    done = user(*words, "--compiler", "native", "--max-time", "50ms")
    assert done.status == 0, done.err
    assert "at 64 MHz" in done.out
    assert "platformio.ini is taken as cortex-m4" in done.err
    late = user(*words, "--compiler", "native", "--max-time", "5us")
    assert (late.status, "more than the 0.005 ms allowed" in late.err) == (2, True)


@pytest.mark.parametrize(
    "words", [(INT8, "--max-flash", "1k"), (DIGITS / "README.md",), ("missing.onnx",)]
)
def test_farm_compile_rejects_the_same_input_as_local_compile(
    laptop: Cli, user: Cli, url: str, words: tuple[str, ...]
) -> None:
    here, there = laptop("compile", *words, *FLAGS), user("compile", *words, *FLAGS, "--farm", url)
    assert (there.status, there.out, there.lines) == (2, here.out, here.lines)
    assert here.status == 2


@pytest.mark.slow
def test_farm_compresses_and_evaluates_without_labels(user: Cli, url: str) -> None:
    np.save(user.home / "unlabelled.npy", np.load(DIGITS / "test_digits.npz")["x"])
    words = ("compile", DIGITS / "digits.onnx", *FLAGS, "--max-flash", "5400", "--max-loss", "5%")
    files = ("--calibration", DIGITS / "calibration_digits.npz", "--data", "unlabelled.npy")
    ran = user(*words, *files, "--report", "report.html", "--farm", url)
    assert ran.status == 0, ran.err
    assert "of classes differ from the original's on 360 samples" in ran.out
    assert 'id="changes"' in (user.home / "report.html").read_text()


@pytest.mark.slow
def test_farm_trains_a_student(user: Cli, url: str) -> None:
    (user.home / "net.onnx").write_bytes(wave_classifier())
    (user.home / "small.onnx").write_bytes(wave_classifier(8, fitted=False))
    np.savez(user.home / "fit.npz", x=waves(400, 1)[0])
    np.savez(user.home / "check.npz", **dict(zip(("x", "labels"), waves(300, 2), strict=True)))
    files = ("--calibration", "fit.npz", "--data", "check.npz", "--max-loss", "4%")
    student = ("--student", "small.onnx")
    ran = user("compile", "net.onnx", *FLAGS, *files, *student, "--farm", url, "--json")
    assert ran.status == 0, ran.err
    chosen = ran.json["candidates"][ran.json["chosen"]]
    variants = chosen["compression"]["variants"]
    assert any(each.get("student") for each in variants)
    assert chosen["compression"]["student"]["generated"] is False
    plain = min(each["cycles"] for each in ran.json["candidates"] if not each.get("compression"))
    assert chosen["cycles"] < plain / 4
    assert user("run", ran.json["module"], "check.npz", "--json").json["accuracy"] > 0.95


def test_a_farm_takes_an_anomaly_threshold_from_the_samples(user: Cli, url: str) -> None:
    (user.home / "pump.onnx").write_bytes(autoencoder())
    np.savez(user.home / "fit.npz", x=(samples := normal(600)))  # too large to go in the message
    words = ("compile", "pump.onnx", *ORDER, "--calibration", "fit.npz", "--int8")
    ran = user(*words, "--anomaly-score", "--farm", url)
    assert ran.status == 0, ran.err
    assert "exceeded by 1.0% of 600 normal samples" in " ".join(ran.out.split())
    threshold, scores = scored(user.home / "pump-nucleo-l4r5zi.zip", samples)
    assert (scores > threshold).sum() == 6


def test_farm_compile_reports_connection_and_trust_errors(
    user: Cli, url: str, running: RunningFarm
) -> None:
    def reason(status: int, *more: str, **variables: str) -> str:
        ran = user("compile", INT8, *FLAGS, "--farm", *more, **variables)
        assert ran.status == status
        assert not list(user.home.glob("*.zip"))
        return " ".join(ran.lines)

    assert "does not accept your" in reason(2, url, TINYMLAAS_API_TOKEN="x" * 20)
    assert "not the HTTP API" in reason(1, running.workers["prepare"][0].url)
    assert user("keys", "new").status == 0
    own = str(user.home / ".config/tinymlaas/keyring.json")
    assert "not signed by a trusted key" in reason(2, url, TINYMLAAS_KEYRING=own)


def test_job_commands_work_with_api_url_and_token(user: Cli, url: str) -> None:
    user.environment["TINYMLAAS_API_URL"] = f"{url}/v1/"
    assert user("submit", INT8, *FLAGS, "--job-id", "one", "--deadline", "30m").status == 0
    assert "status      done" in user("watch", "one").out
    assert "one" in user("jobs").out
    fetched = user("fetch", "one", "-o", "out", "--json").json
    assert (fetched["tenant"], fetched["module"]) == ("acme", f"out/{MODULE}")
    assert "has no job" in user("status", "two").err


@pytest.fixture
def home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    for name in ("KEYS", "STORE"):
        monkeypatch.setenv(f"TINYMLAAS_{name}", str(tmp_path / name))
    return tmp_path


def test_python_api_compiles_on_a_farm_over_http(url: str, home: Path, given: Path) -> None:
    asked = {"compiler": "native", "name": "digits_int8"}
    made = tinymlaas.compile(INT8.read_bytes(), BOARD, home, farm=url, token=TOKEN, **asked)
    assert made.path.read_bytes() == (given / MODULE).read_bytes()
    with HttpClient(url, TOKEN) as farm:
        assert farm.submit(INT8, BOARD, job_id="mine", **asked).result().status == "done"
        module = farm.load("mine", home / "loaded")
        assert (module.report.ram_bytes, module.report.cycles) == (
            made.report.ram_bytes,
            made.report.cycles,
        )
        assert module.report().read_bytes() == farm.report("mine")
        assert tinymlaas.load(module.path).report.module_digest == made.report.module_digest
        with pytest.raises(Refused, match="different request"):
            farm.submit(INT8, "rpi-pico", job_id="mine", **asked)
        with pytest.raises(UnknownJob):
            farm.result("never")


def test_farm_job_survives_a_lost_connection_but_ctrl_c_cancels_it(
    user: Cli, url: str, running: RunningFarm, home: Path
) -> None:
    worker, farm = running.workers["native"][0], HttpClient(url, TOKEN)
    proxy = Proxy(url)
    near = f"127.0.0.1:{proxy.port}"
    command = [sys.executable, "-m", "tinymlaas", "compile", INT8, *FLAGS, "--farm", near]
    os.kill(worker.pid, signal.SIGSTOP)
    try:
        with subprocess.Popen(
            [*command, "--name", "held"], env=user.environment, cwd=home, stderr=subprocess.PIPE
        ) as process:
            assert any(b"farm: " in line for line in process.stderr)
            (job,) = farm.jobs().jobs
            with pytest.raises(NotFinished):
                farm.result(job.job_id, 0.1)
            before = proxy.connections
            proxy.cut()
            proxy.mend()
            until(lambda: proxy.connections > before)
            process.send_signal(signal.SIGINT)
            assert process.wait() == -signal.SIGINT
    finally:
        os.kill(worker.pid, signal.SIGCONT)
        proxy.close()
    assert farm.result(job.job_id, 90).status == "cancelled"


@pytest.mark.slow
def test_doctor_checks_the_configured_farm(user: Cli, url: str, running: RunningFarm) -> None:
    assert user("doctor", "--no-jobs", "--json", TINYMLAAS_API_URL=url).json["farm"] is True
    refused = user("doctor", "--json", TINYMLAAS_API_URL=url, TINYMLAAS_API_TOKEN="x" * 20)
    assert (refused.json["farm"], "does not accept your" in refused.out) == (False, True)
    assert "pools: native" in user("doctor", "--no-jobs", **running.environment).out


@pytest.mark.slow
def test_the_longest_list_of_class_names_goes_through_a_farm(user: Cli, url: str) -> None:
    names = [f"{'ж' * 20} {number}" for number in range(4096)]
    classifier(user.home / "m.onnx", len(names))
    (user.home / "labels.txt").write_text("\n".join(names), "utf-8")
    order = (
        "m.onnx",
        "--board",
        BOARD,
        "--compiler",
        "native",
        "--first",
        "--labels",
        "labels.txt",
    )
    ran = user("compile", *order, "--report", "report.html", "--farm", url)
    assert ran.status == 0, ran.err
    assert names_in(user.home / f"m-{BOARD}.zip") == names
    assert names[-1] in (user.home / "report.html").read_text("utf-8")
