"""Each code that stops ends a command with an error, and a farm stops its jobs likewise."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration.cli.stopping_cases import (
    CASES,
    HOST,
    INT8_ONLY,
    PLUGIN,
    TESTED_ELSEWHERE,
    Case,
    write_table,
)
from tests.support.cli.runner import Cli
from tests.support.farm import farm
from tests.support.http_api import Http
from tests.support.project.project import ROOT
from tinymlaas import HttpClient
from tinymlaas.contract.codes import Code, CodeLevel, code_of
from tinymlaas.contract.levels import LEVELS
from tinymlaas.targets import catalog

TOKEN = "the-token-of-tenant-acme"
# A loss with labels, one without them, and samples that show nothing.
LOSSES = (Code.DOUBTFUL_LOSS, Code.UNPROVEN_DAMAGE, Code.QUANTISED_AT_CHANCE)
QUICK_CODES = (Code.DOUBTFUL_LOSS, Code.BLIND_CAMERA)
# No form can provoke these: they need a module of an earlier job.
CODES_OF_MODULES = {
    Code.WEIGHTS_BREAK_LIMIT,
    Code.LIMIT_UNCHECKED,
    Code.WORSE_THAN_FORMER,
    Code.WEIGHTS_TOO_SLOW,
    Code.OTHER_UNITS,
    Code.NO_NORMAL_CLASS,
}
# Only a job's quantising or training finds these, so the command on this machine has run the same
# code as a farm. DOUBTFUL_LOSS and BELOW_MIN_ACCURACY stand for them there.
CODES_OF_RESULTS = {
    Code.LIKELY_LOSS,
    Code.UNPROVEN_DAMAGE,
    Code.QUANTISED_AT_CHANCE,
    Code.LEARNT_NOTHING,
    Code.TOO_FEW_TO_TEST,
    Code.MOSTLY_FALSE_ALARMS,
}
FORM_CODES = [code for code in CASES if code not in CODES_OF_MODULES | CODES_OF_RESULTS]
# A code for each command that uses a farm: `compile`, `train`, `train --for` and `image`.
COMMAND_CODES = (
    Code.DOUBTFUL_LOSS,
    Code.TEST_OVERLAPS_TRAINING,
    Code.OTHER_UNITS,
    Code.WORSE_THAN_FORMER,
)
# The options of `train` that the HTTP API takes in its field `training`.
TRAINING_FIELDS = ("effort", "window", "untested", "table")


@pytest.fixture(scope="module")
def farm_url(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("farm")
    variables = {
        "TINYMLAAS_API_TOKENS": f"acme={TOKEN}",
        "TINYMLAAS_KEYRING": str(folder / "keys" / "keyring.json"),
        "XDG_CACHE_HOME": str(caches),
    }
    with farm(folder, ["native", "shifter"], compilers=[PLUGIN], **variables) as running:
        yield running.schedulers[0].url


def list_stops(answer: Any) -> list[str]:
    """Return the codes of an answer's notes and reasons that stop."""
    return [entry["code"] for entry in answer.get("codes", ()) if entry["level"] == "stops"]


def assert_command_stops(cli: Cli, case: Case, code: Code) -> None:
    stopped = cli(*case.command, "--json")
    assert code.code in list_stops(stopped.json), stopped.json.get("reasons")
    assert stopped.status == {"rejected": 2, "failed": 1}[case.state]
    if case.way_on:
        assert case.way_on[0] in " ".join(stopped.json["reasons"])
        allowed = cli(*case.command, *case.way_on, "--json")
        assert (allowed.status, list_stops(allowed.json)) == (0, []), allowed.out
        assert not list_stops(allowed.json.get("quantisation") or {})


def post_job(http: Http, home: Path, command: tuple[str, ...]) -> Any:
    """Send the job of a command as a form, so that no client of ours can judge it."""
    verb, model, *words = command
    if (home / model).is_dir():
        model = Path(shutil.make_archive(str(home / model), "zip", home / model)).name
    fields = {"model": model}
    for word, following in zip(words, [*words[1:], "--"], strict=True):
        if word.startswith("--"):
            fields[word[2:].replace("-", "_")] = "true" if following.startswith("--") else following
    if "labels" in fields:  # the form keeps that name for a job's tags
        fields["classes"] = fields.pop("labels")
    if verb == "train":
        goal = {name: json.loads(fields.pop(name)) for name in TRAINING_FIELDS if name in fields}
        fields["training"] = json.dumps(goal)
    if fields["board"].endswith(".toml"):
        fields["device"] = catalog.get(fields.pop("board")).model_dump_json()
    paths = {name: home / value for name, value in fields.items() if len(value) < 100}
    files = {name: (path.name, path.read_bytes()) for name, path in paths.items() if path.is_file()}
    texts = {name: value for name, value in fields.items() if name not in files}
    return http("POST", "/v1/jobs?wait=110", 200, data=texts, files=files).json()


def test_each_code_that_stops_has_a_case() -> None:
    stopping_codes = {code for code in Code if LEVELS[code.code] is CodeLevel.STOPS}
    assert stopping_codes == CASES.keys() | TESTED_ELSEWHERE.keys()
    for file, test in TESTED_ELSEWHERE.values():
        assert f"def {test}(" in (ROOT / "tests" / file).read_text()


@pytest.mark.parametrize(
    "code",
    [
        pytest.param(code, id=code.code, marks=() if code in QUICK_CODES else pytest.mark.slow)
        for code in CASES
    ],
)
def test_code_stops_a_command_on_this_machine(code: Code, cli: Cli) -> None:
    cli.environment["TINYMLAAS_COMPILERS"] = str(PLUGIN)
    assert_command_stops(cli, CASES[code](cli), code)


@pytest.mark.slow
@pytest.mark.parametrize("code", COMMAND_CODES, ids=lambda code: code.code)
def test_code_stops_a_command_on_a_farm(code: Code, cli: Cli, farm_url: str) -> None:
    cli.environment |= {"TINYMLAAS_API_URL": farm_url, "TINYMLAAS_API_TOKEN": TOKEN}
    assert_command_stops(cli, CASES[code](cli), code)


@pytest.mark.slow
@pytest.mark.parametrize("code", FORM_CODES, ids=lambda code: code.code)
def test_code_stops_a_job_on_a_farm(code: Code, cli: Cli, farm_url: str) -> None:
    cli.environment |= {"TINYMLAAS_API_URL": farm_url, "TINYMLAAS_API_TOKEN": TOKEN}
    case = CASES[code](cli)
    job = post_job(Http(farm_url, TOKEN), cli.home, case.command)
    assert (job["status"], code.code in list_stops(job)) == (case.state, True), job["reasons"]
    assert not job.get("module")


@pytest.mark.slow
@pytest.mark.parametrize("code", LOSSES, ids=lambda code: code.code)
def test_a_loss_lets_the_float_module_win_and_stops_quantize(code: Code, cli: Cli) -> None:
    CASES[code](cli)
    result = cli(*INT8_ONLY[:-1], "--data", "test.npz", "--json").json
    winner = result["candidates"][result["chosen"]]
    assert (winner["quantised"], list_stops(result)) == (False, [])
    assert code.code in [stop for report in result["candidates"] for stop in list_stops(report)]

    command = ("quantize", "net.onnx", "--calibration", "fit.npz", "--data", "test.npz")
    assert (cli(*command).status, (cli.home / "net_int8.tflite").exists()) == (2, False)
    assert_command_stops(cli, Case(command, ("--accept-loss",)), code)


@pytest.mark.slow
def test_samples_at_chance_stop_a_compression_but_not_the_float_module(cli: Cli) -> None:
    CASES[Code.QUANTISED_AT_CHANCE](cli)
    limit = ("--calibration", "fit.npz", "--max-loss", "2%")
    result = cli("compile", "net.onnx", *HOST, *limit, "--json").json
    assert not result["candidates"][result["chosen"]]["quantised"]
    command = ("compress", "net.onnx", "--board", "nucleo-f446re", *limit)
    assert_command_stops(cli, Case(command), Code.QUANTISED_AT_CHANCE)
    assert "compressing makes it no smaller" in cli(*command, "--accept-loss").err


@pytest.mark.slow
def test_no_entrance_states_an_accuracy_on_the_table_of_the_training(
    cli: Cli, farm_url: str
) -> None:
    model = CASES[Code.TEST_ON_KNOWN_RECORDINGS](cli).command[1]
    write_table(cli, "new.csv", seed=1)
    known = cli("run", "rows-host.zip", "rows.csv", "--json")
    assert (known.status, known.json["accuracy"], len(known.json["outputs"])) == (0, None, 300)
    assert "known-samples" in [entry["code"] for entry in known.json["codes"]]
    beside = cli("run", "rows-host.zip", "rows.csv", "--original", model, "--json").json
    assert (beside["accuracy"], beside["evaluation"]["labelled"]) == (None, False)

    command = ("compile", model, *HOST, "--data", "rows.csv")
    http = Http(farm_url, TOKEN)
    for job in (cli(*command, "-o", "own", "--json").json, post_job(http, cli.home, command)):
        assert job["candidates"][job["chosen"]].get("accuracy") is None
        assert "known-samples" in [entry["code"] for entry in job["codes"]]

    lines = (cli.home / "new.csv").read_text().splitlines()
    (cli.home / "two.csv").write_text("\n".join(lines[:201]))
    command = ("compile", model, *HOST, "--data", "two.csv", "-o", "again")
    for words in (("run", "rows-host.zip", "two.csv"), command):
        shown = cli(*words, COLUMNS="200").out
        assert re.search(r"accuracy +9\d\.\d+%.*the test has no sample of 'z'", shown), shown
    job = post_job(http, cli.home, command[:-2])
    assert job["candidates"][job["chosen"]]["accuracy"] > 0.9


@pytest.mark.slow
def test_the_route_for_tests_refuses_rows_copied_from_the_table(cli: Cli, farm_url: str) -> None:
    write_table(cli)
    write_table(cli, "new.csv", seed=1)
    http = Http(farm_url, TOKEN)
    trained = post_job(http, cli.home, ("train", "rows.csv", "--table", *HOST, "--effort", "0.1"))
    farm_client = HttpClient(farm_url, TOKEN)
    stops = []
    for name in ("rows.csv", "new.csv"):
        heading, *lines = (cli.home / name).read_text().splitlines()
        files = {"data": ("part.csv", "\n".join((heading, *lines[70:210])).encode())}
        job_id = http("POST", f"/v1/jobs/{trained['job_id']}/test", 202, files=files).json()[
            "job_id"
        ]
        *_, status = farm_client.watch(job_id)
        stops.append([code_of(reason) for reason in status.reasons])
    assert stops == [["test-on-known-recordings"], []]


@pytest.mark.slow
def test_quantising_states_no_accuracy_on_the_table_of_the_training(cli: Cli) -> None:
    write_table(cli)
    write_table(cli, "new.csv", seed=1)
    training = ("train", "rows.csv", "--table", *HOST, "--effort", "0.1", "--updatable", "--json")
    model = cli(*training, "--min-accuracy", "80%").json["model"]
    cases = (
        (("quantize", model, "--calibration", "rows.csv", "--data"), ".tflite"),
        (("compile", model, *HOST, "--quantised-only", "--calibration"), ""),
    )
    for command, suffix in cases:
        for name in ("rows", "new"):
            done = cli(*command, f"{name}.csv", "-o", f"from-{name}{suffix}", COLUMNS="200")
            has_figure = bool(re.search(r"accuracy.* \d+\.\d+%", done.out))
            has_warning = "no accuracy is stated" in done.out + done.err
            assert (done.status, has_figure, has_warning) == (0, name == "new", name == "rows")
    compress = ("compress", model, "--calibration", "new.csv", "--data", "rows.csv")
    assert "has learnt from these" in cli(*compress, "--limit", "recall=0.5", COLUMNS="200").err
    image = ("image", model, "--for", "rows-host.zip", "--calibration")
    assert "no labelled samples measure it" in " ".join(cli(*image, "rows.csv").err.split())
    assert cli(*image, "new.csv").status == 0
