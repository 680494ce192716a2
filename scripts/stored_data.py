"""Freezes what a release stores, as a file in tests/integration/stored_data/.

    python -m scripts.stored_data COMMIT [POOL]

Run it for each release that changes a stored format. The file stands for what users have, so it is
never made again: if a test of it fails, the product has broken a promise. It holds:

    laptop/         a home folder with a store and keys, and the module that was compiled there
    farm/keys/      a farm's keys
    farm/bucket/    its objects
    farm/request    the body of a request that was still queued when the farm stopped
    answers.json    what the release's own commands have printed about all this

The keys are made for the file, and sign nothing else.
"""

from __future__ import annotations

import argparse
import json
import shutil
import tarfile
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from scripts.commits import ROOT, tree_of
from tests.support import running
from tests.support.cli.runner import Cli
from tests.support.farm import farm, stop
from tinymlaas.broker.connection import connect

FOLDER = ROOT / "tests" / "integration" / "stored_data"
MODEL = "digits.tflite"
BOARD = ("--board", "nucleo-l4r5zi")
CENTURY = "36500d"
TOKEN = "t" * 32


class Release:
    """Runs a release's command line, and keeps its answers by their commands."""

    def __init__(self, tree: Path, home: Path) -> None:
        """Run the sources in `tree`, with the home folder `home`."""
        home.mkdir()
        shutil.copy(ROOT / "examples/digits/digits_int8.tflite", home / MODEL)
        self.cli = Cli(home, home / ".cache")
        del self.cli.environment["TINYMLAAS_STORE"]
        self.cli.environment["PYTHONPATH"] = str(tree)
        self.answers: dict[str, object] = {}

    def run(self, *arguments: str | Path) -> str | None:
        """Return what a command prints, or None if it fails, as in a release that lacks it."""
        process = self.cli(*arguments)
        if process.status:
            print("failed:", *arguments, *process.lines[-1:])
        return None if process.status else process.out

    def record(self, *commands: str) -> None:
        """Keep the JSON of those `commands` that the release has."""
        for command in commands:
            if output := self.run(*command.split(), "--json"):
                self.answers[command] = json.loads(output)


def use_laptop(release: Release, pool: str) -> None:
    """Compile and pin a module, rotate the key that has signed it, and revoke another key."""
    release.run("keys", "new")
    release.run("compile", MODEL, *BOARD, "--compiler", pool, "--first")
    (module,) = release.cli.home.glob("*.zip")
    with np.load(ROOT / "examples/digits/test_digits.npz") as samples:
        np.savez(release.cli.home / "samples.npz", **{name: samples[name][:8] for name in samples})
    release.run("store", "pin", module.name, "--note", "shipped")
    release.run("keys", "rotate", "--overlap", CENTURY)
    release.run("keys", "new", "--builder", "stolen")
    listing = json.loads(release.run("keys", "list", "--json") or "")
    release.run("keys", "revoke", listing["keys"][-1]["fingerprint"], "--reason", "stolen")
    release.record("keys list", "store pins", f"run {module.name} samples.npz")


def use_farm(release: Release, pool: str, folder: Path) -> None:
    """Run a farm, and write its keys, its objects and a queued request into `folder`."""
    sources = release.cli.environment["PYTHONPATH"]
    variables: dict[str, Any] = {
        "TINYMLAAS_WEBHOOK_HOSTS": "localhost",
        "TINYMLAAS_API_TOKENS": f"default={TOKEN}",
    }
    farm_folder = release.cli.home / "farm"
    with farm(farm_folder, [pool], PYTHONPATH=sources, **variables) as started:
        release.cli.environment = started.environment
        submit = partial(release.run, "submit", MODEL, *BOARD, "--job-id")
        for job, options in (("built", ("--first",)), ("too-large", ("--max-flash", "100"))):
            _ = submit(job, *options, "--label", "team=a") or submit(job, *options)
            release.run("watch", job)
        release.run("store", "pin", "built", "--note", "shipped")
        release.run("devices", "add", "pump-1", "--label", "site=oslo")
        release.record("status built", "status too-large", "jobs", "store pins", "devices list")
        api = {"TINYMLAAS_API_URL": started.schedulers[0].url, "TINYMLAAS_API_TOKEN": TOKEN}
        release.cli.environment = started.environment | api
        # No rollout ends, so it is never called.
        release.run("webhooks", "add", "https://localhost/hook", "--event", "rollout.ended")
        release.record("webhooks list")
        release.cli.environment = started.environment
        stop(started.processes())  # the scheduler writes the history and the usage
        release.record("usage")
        _ = submit("queued", "--first", "--label", "team=b") or submit("queued", "--first")
        with connect(started.amqp_url, "test") as connection:
            _, _, request = next(connection.channel().consume(started.names.compile_queue))
        shutil.copytree(farm_folder / "keys", folder / "keys")
        (folder / "request").write_bytes(request)
        for stored_object in started.store.list(""):
            path = folder / "bucket" / stored_object.key.path
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(started.store.get(stored_object.key))


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def main() -> None:
    """Freeze the data of the commit that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("pool", nargs="?", default="native")
    arguments = parser.parse_args()
    with tree_of(arguments.commit) as tree, tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch) / "frozen"
        folder.mkdir()
        laptop = Release(tree, folder / "laptop")
        use_laptop(laptop, arguments.pool)
        shutil.rmtree(folder / "laptop/.cache/tinymlaas/toolchain", ignore_errors=True)
        operator = Release(tree, Path(scratch) / "operator")
        use_farm(operator, arguments.pool, folder / "farm")
        answers = {"laptop": laptop.answers, "farm": operator.answers}
        (folder / "answers.json").write_text(json.dumps(answers, indent=1))
        version = (laptop.run("--version") or "").split()[-1]
        with tarfile.open(FOLDER / f"{version}-{arguments.commit[:7]}.tar.xz", "x:xz") as archive:
            for path in sorted(folder.iterdir()):
                archive.add(path, path.name, filter=_without_owner)
    running.close()


if __name__ == "__main__":
    main()
