"""A fleet of simulated devices under packet loss: a good module, a bad one, a killed server.

    python benchmarks/devices.py [--count 1000] [--loss 5%] [--model FILE]

The devices run the agent's C code. Bytes are those of all datagrams that the server sends, lost and
repeated ones included, against the bytes of the images. It fails if a rollout ends wrongly.
"""

from __future__ import annotations

import argparse
import sys
import time
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))

import tinymlaas  # noqa: E402
from tests.integration.devices.fleets import Site  # noqa: E402
from tinymlaas.client.fleet import images  # noqa: E402
from tinymlaas.contract.fleets.rollout_status import DeviceCounts  # noqa: E402
from tinymlaas.devices.simulation import compile_simulator  # noqa: E402
from tinymlaas.module import image  # noqa: E402
from tinymlaas.module.archive import read_archive  # noqa: E402
from tinymlaas.module.signing import image_signature  # noqa: E402

TRAFFIC = 'tinymlaas_device_traffic_bytes_total{direction="%s"}'


class Run:
    """Three rollouts of `good` to `count` devices."""

    def __init__(self, site: Site, good: image.Image, count: int) -> None:
        """Start nothing yet."""
        self.site = site
        self.good = good
        self.count = count
        self._began = time.monotonic()

    def start(self, version: int, content: bytes | None = None) -> str:
        """Start a rollout, and the clock."""
        made = replace(self.good, version=version, content=content or self.good.content)
        data = image.encode(image_signature.sign(made, self.site.signer))
        self._began = time.monotonic()
        return self.site.start(data, groups=("5", "20%", "100%"))

    def reach(self, rollout: str, done: int) -> None:
        """Wait until so many devices have the module."""
        self.site.until(lambda: self.site.fleet.status(rollout).devices.done >= done)

    def report(self, what: str) -> None:
        """Print the time since the start or the last report, and the server's memory."""
        megabytes = self.site.metric("process_resident_memory_bytes") / 1e6
        print(f"{what:<56}{time.monotonic() - self._began:5.0f} s {megabytes:5.0f} MB", flush=True)
        self._began = time.monotonic()

    def first(self) -> None:
        """Bring the whole image to all."""
        before = {way: self.site.metric(TRAFFIC % way) for way in ("sent", "received")}
        self.reach(self.start(1), self.count)
        size = len(image.encode(self.good))
        self.report(f"an image of {size:,} bytes on {self.count:,} devices")
        for way, earlier in before.items():
            ratio = (self.site.metric(TRAFFIC % way) - earlier) / (size * self.count)
            print(f"  bytes {way} / bytes of the images: {ratio:.3f}")

    def bad(self) -> None:
        """Roll out a module whose self-test expects another output."""
        content = self.good.content
        ended = self.site.end(self.start(2, content[:-1] + bytes([content[-1] ^ 0x40])))
        assert (ended.state, self.site.versions()) == ("back", {1})
        assert ended.devices.waiting >= self.count - 5
        self.report(f"a bad module: {ended.devices.failed} failed, all run the former one")

    def interrupted(self, off: int) -> str:
        """Roll out the next while `off` devices are off, and kill the server twice."""
        rollout = self.start(3)
        for share in (0.1, 0.4):
            self.reach(rollout, int(share * self.count))
            self.site.restart()
        self.reach(rollout, self.count - off)
        assert self.site.end(rollout).devices == DeviceCounts(done=self.count - off, waiting=off)
        self.report(f"a delta, {off} devices off, the server killed twice")
        return rollout


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--loss", default="5%")
    parser.add_argument("--model", type=Path, default=ROOT / "examples/digits/digits.onnx")
    asked = parser.parse_args()
    loss = float(asked.loss.rstrip("%")) / 100
    off = max(1, asked.count // 20)
    with TemporaryDirectory() as folder, Site(Path(folder), patience=3600) as site:
        module = tinymlaas.compile(asked.model, "host", folder, first=True)
        run = Run(
            site, images.link_image(read_archive(module.path.read_bytes())).image, asked.count
        )
        program = compile_simulator(site.folder)
        with site.devices(program, asked.count - off, off + 1, loss):
            with site.devices(program, off, 1, loss):
                run.first()
                run.bad()
            rollout = run.interrupted(off)
            with site.devices(program, off, 1, loss):
                run.reach(rollout, asked.count)
                assert site.versions() == {3}
                run.report("those that were off, once they return")


if __name__ == "__main__":
    main()
