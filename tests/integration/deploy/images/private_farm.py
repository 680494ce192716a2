"""Runs the image `private-farm` as the line in docs/start/install.md has Docker run it."""

from __future__ import annotations

import os
import re
import shlex
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.integration.deploy.images.buildah import Image, output
from tests.integration.deploy.pods.container import Container, Mount, Running
from tests.integration.deploy.pods.network import Network
from tests.support.cli.runner import Cli
from tests.support.project.project import DIGITS, ROOT
from tinymlaas.system import guardian

SECONDS = 900


def options() -> list[tuple[str, str]]:
    """Return the options of the page's line that have a value."""
    (line,) = re.findall(r"^docker run .*", (ROOT / "docs/start/install.md").read_text(), re.M)
    words = shlex.split(line)
    return [(word, words[at + 1]) for at, word in enumerate(words) if word.startswith("-")]


@contextmanager
def started(image: Image, volume: Path, namespace: str, name: str) -> Iterator[str]:
    """Yield what it has printed once it is ready; then stop it as `docker stop` does."""
    assert ("--security-opt", "seccomp=unconfined") in options()
    user = int(image.config["User"].partition(":")[0])
    container = Container(
        image.config["Entrypoint"],
        image.variables,
        [Mount(dict(options())["-v"].partition(":")[2], volume)],
        uid=user,
        gid=user,
        filter=b"",
        network=namespace,
        hostname=name,
        files={"/etc/hosts": f"127.0.0.1 localhost {name}\n"},
        read_only_root=False,
        root=image.root,
    )
    running = Running(container, volume.with_name(f"{name}.log"))
    running.start()
    try:
        deadline = time.monotonic() + SECONDS
        while "ready:" not in running.said():
            assert running.runs, running.said()
            assert time.monotonic() < deadline, running.said()
            time.sleep(0.2)
        yield running.said()
        running.signal(signal.SIGTERM)
        assert running.wait(SECONDS) == 0, running.said()
    finally:
        running.kill()


def check(image: Image, cli: Cli) -> None:
    """Compile on it with nothing but what it prints; again after a restart."""
    network = Network()
    with network.enter_node():
        url = f"http://{network.add('farm')}:{dict(options())['-p'].rpartition(':')[2]}"
        with guardian.scratch_folder("private-farm") as folder:
            # A new volume gets owner and mode of the image's folder.
            volume, made = folder / "volume", (image.root / "farm").stat()
            volume.mkdir(made.st_mode)
            os.chown(volume, made.st_uid, made.st_gid)
            asked = ("--board", "nucleo-l4r5zi", "--farm", url, "--json")
            with started(image, volume, network.namespace("farm"), "first") as said:
                assert "TINYMLAAS_API_URL=http://127.0.0.1:9100" in said
                cli.environment.update(re.findall(r"(TINYMLAAS_API_TOKEN)=(\S+)", said))
                module = cli("compile", DIGITS / "digits.onnx", *asked).json["module"]
                assert cli("verify", module, "--require-sandbox").status == 0
                samples = ("--int8", "--calibration", DIGITS / "calibration_digits.npz")
                ran = cli("compile", DIGITS / "digits.onnx", *asked, *samples, "--first")
                assert ran.json["status"] == "done", ran.err
                (token,) = re.findall(r"token of the status page: (\S+)", said)
                page = output("curl", "-fsS", "--noproxy", "*", "--oauth2-bearer", token, url)
                assert "digits" in page
            with started(image, volume, network.namespace("farm"), "second"):
                again = cli("compile", DIGITS / "digits.onnx", *asked)
                assert again.json["candidates"][again.json["chosen"]]["cached"], again.err
                assert "first connection to the farm" not in again.err
