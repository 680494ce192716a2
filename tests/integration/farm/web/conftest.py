"""One farm with two schedulers and one browser for all tests of this folder."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.farm import FarmProcess, RunningFarm, farm
from tests.support.stub_compiler import install
from tinymlaas import Client
from tinymlaas.system import guardian

if TYPE_CHECKING:
    from selenium.webdriver.remote.webdriver import WebDriver

TOKEN = "a-token-that-nobody-guesses"
API_TOKENS = {"acme": "the-token-of-tenant-acme", "lab": "the-token-of-tenant-lab"}


@dataclass(frozen=True)
class Place:
    """The farm; one scheduler is active, the other stands by."""

    running: RunningFarm

    def scheduler(self, word: str) -> FarmProcess:
        """Return the one that says it is `word`."""
        schedulers = self.running.schedulers
        return next(each for each in schedulers if each.get("/readyz")[1].startswith(word))

    @property
    def active(self) -> str:
        """URL of the one that schedules."""
        return self.scheduler("active").url

    @property
    def standby(self) -> str:
        """URL of the other."""
        return self.scheduler("standby").url


@pytest.fixture(scope="package")
def place() -> Iterator[Place]:
    with guardian.scratch_folder("test-status") as folder:
        stub = install(folder / "stub")
        with farm(
            folder / "farm",
            ["stub"],
            compilers=[stub.folder],
            schedulers=2,
            TINYMLAAS_STATUS_TOKEN=TOKEN,
            TINYMLAAS_API_TOKENS=",".join(map("=".join, API_TOKENS.items())),
        ) as running:
            yield Place(running)


@pytest.fixture(scope="package")
def real_farm() -> Iterator[str]:
    """The URL of a farm that has our own compiler, the stub, and a keyring."""
    tokens = f"acme={API_TOKENS['acme']}"
    with guardian.scratch_folder("test-page") as folder:
        stub, pools = install(folder / "stub").folder, ["native", "stub"]
        variables = {"TINYMLAAS_API_TOKENS": tokens, "TINYMLAAS_STATUS_TOKEN": TOKEN}
        with farm(folder / "farm", pools, compilers=[stub], **variables) as running:
            keyring = Path(running.environment["TINYMLAAS_KEYS"], "keyring.json")
            scheduler = running.scheduler(TINYMLAAS_KEYRING=str(keyring))
            running.await_ready()
            yield scheduler.url


@pytest.fixture
def client(place: Place, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    for name, value in place.running.environment.items():
        if name.startswith(("AWS_", "TINYMLAAS_")):
            monkeypatch.setenv(name, value)
    with Client(tenant="acme") as found:
        yield found
        # The farm has one worker: a job that a failed test left running would block the next tests.
        for job in found.jobs().jobs:
            found.cancel(job.job_id)


@pytest.fixture(scope="module")  # cookies and the console's lines must not reach another file
def browser() -> Iterator[WebDriver]:
    from tests.support.browser import chromium  # `make test` does not install Selenium

    with chromium() as driver:
        yield driver
