"""tinymlaas works beside other packages called broker, scheduler, storage and workers."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.integration.farm.processes.running_up import farm_up
from tests.integration.project.install.installed import Installed, build, project
from tests.support import running
from tests.support.fixtures import s3_store  # noqa: F401 - a fixture
from tests.support.project.project import ROOT
from tinymlaas.broker.connection import connect
from tinymlaas.broker.declaration import delete_topology
from tinymlaas.broker.topology import Names, topology
from tinymlaas.storage.s3 import S3Store
from tinymlaas.system import guardian

FORMER = ("broker", "scheduler", "storage", "workers")
POOL = "native"

# Prints where each package was found.
WHERE = """
import importlib, json, sys
import tinymlaas.broker.topology, tinymlaas.scheduler.core, tinymlaas.storage.keys
import tinymlaas.workers.tasks.pool_worker
print(json.dumps([importlib.import_module(name).__file__ for name in sys.argv[1:]]))
"""

# A user's program, beside packages of its own.
PROGRAM = """
import json, sys
import broker, scheduler, storage, workers
from tinymlaas import Client
model, out = sys.argv[1:]
with Client() as client:
    client.submit(model, "nucleo-l4r5zi", job_id="digits", compiler="native")
    status = client.result("digits", 300)
    module = client.fetch("digits", out).module
whose = {each.WHOSE for each in (broker, scheduler, storage, workers)}
print(json.dumps([status.status, str(module), *whose]))
"""


def build_empty_wheel(name: str, folder: Path) -> str:
    """Return a wheel with the empty package `name`. Those of PyPI would run strangers' code."""
    (folder / name).mkdir(parents=True)
    (folder / name / "__init__.py").touch()
    (folder / "pyproject.toml").write_text(f'[project]\nname = "{name}"\nversion = "1.0"\n')
    return str(build("wheel", folder, folder / "wheel"))


@pytest.fixture(scope="module")
def installed() -> Iterator[Installed]:
    """Other packages of these names, and tinymlaas from an sdist."""
    with guardian.scratch_folder("names") as folder:
        sdist = build("sdist", project(folder / "project"), folder / "sdist")
        subprocess.run(["tar", "-xf", sdist], cwd=folder, check=True)
        sources = folder / sdist.name.removesuffix(".tar.gz")
        wheel = build("wheel", sources, folder / "wheel")
        made = Installed(folder)
        made.install("--no-index", *(build_empty_wheel(name, folder / name) for name in FORMER))
        pinned = ("--constraint", (ROOT / "constraints.txt").as_uri())
        made.install(*pinned, f"tinymlaas[farm,laptop] @ {wheel.as_uri()}")
        yield made


@pytest.fixture(scope="module")
def folder(installed: Installed) -> Path:
    """A user's project with packages of these names."""
    made = installed.folder / "mine"
    for name in FORMER:
        (made / name).mkdir(parents=True)
        (made / name / "__init__.py").write_text('WHOSE = "mine"\n')
    (made / "program.py").write_text(PROGRAM)
    return made


@pytest.fixture
def services(s3_store: S3Store) -> Iterator[Mapping[str, str]]:  # noqa: F811
    """The variables of a broker and a bucket for one farm."""
    names = Names(f"{s3_store.bucket}.")
    yield {
        **running.s3_variables(),
        "TINYMLAAS_AMQP_URL": running.amqp_url(),
        "TINYMLAAS_S3_BUCKET": s3_store.bucket,
        "TINYMLAAS_QUEUE_PREFIX": names.prefix,
    }
    with connect(running.amqp_url(), "test") as connection:
        delete_topology(connection, topology([POOL, "prepare"], names))


def test_packages_with_clashing_names_are_not_shadowed(installed: Installed) -> None:
    found = json.loads(installed.run(installed.python, "-c", WHERE, *FORMER))
    for name, origin in zip(FORMER, found, strict=True):
        assert Path(origin).match(f"site-packages/{name}/__init__.py")
        distribution = next(Path(origin).parents[1].glob(f"{name}-*.dist-info"))
        assert f"{name}/__init__.py," in (distribution / "RECORD").read_text()


def test_model_compiles_beside_packages_with_clashing_names(
    installed: Installed, folder: Path
) -> None:
    model = ROOT / "examples" / "digits" / "digits.onnx"
    words = ("compile", str(model), "--board", "nucleo-l4r5zi", "--first", "--compiler", "native")
    assert "verified" in installed.run(installed.tinymlaas, *words, cwd=folder)


@pytest.mark.slow
def test_a_vendor_checks_a_compiler_with_the_wheel(installed: Installed, folder: Path) -> None:
    shutil.copytree(ROOT / "examples" / "plugin", folder / "plugin")
    words = ("compilers", "check", "plugin", "--board", "host")
    assert "ok: plugin" in installed.run(installed.tinymlaas, *words, cwd=folder)


@pytest.mark.parametrize("name", ["scheduler", "workers", "signer"])
def test_our_programs_start_beside_packages_with_clashing_names(
    installed: Installed, folder: Path, name: str
) -> None:
    said = installed.run(installed.python, "-m", f"tinymlaas.{name}", "--help", cwd=folder)
    assert f"usage: python -m tinymlaas.{name}" in said


def test_signer_works_in_a_project_with_clashing_package_names(
    installed: Installed, folder: Path
) -> None:
    (folder / "signer").mkdir(mode=0o700)
    places = ("--keys", str(folder / "keys"), "--socket", str(folder / "signer" / "socket"))
    said = installed.run(
        *(installed.python, "-m", "tinymlaas.signer", "--life", "--pool", "tvm", *places),
        cwd=folder,
    )
    assert (folder / "keys" / "builder-tvm.key").exists(), said


@pytest.mark.slow
def test_farm_runs_a_job_in_a_project_with_clashing_package_names(
    installed: Installed, folder: Path, services: Mapping[str, str]
) -> None:
    """Its folder comes before all installed packages, for the farm's processes too."""
    variables = {**services, **installed.environment, "PYTHONPATH": str(folder)}
    asked = ("--pool", POOL)
    program = (installed.tinymlaas,)
    state = folder / "farm"
    with farm_up(state, *asked, variables=variables, program=program, folder=folder) as up:
        model = ROOT / "examples" / "digits" / "digits_int8.tflite"
        said = installed.run(
            *(installed.python, "program.py", str(model), str(folder / "out")),
            cwd=folder,
            **up.env,
        )
        status, module, whose = json.loads(said)
        assert (status, whose) == ("done", "mine")
        told = installed.run(installed.tinymlaas, "verify", module, "--json", cwd=folder, **up.env)
        assert json.loads(told)["signer"]
        status = installed.run(
            installed.tinymlaas, "status", "digits", "--json", cwd=folder, **up.env
        )
        assert json.loads(status)["status"] == "done"
