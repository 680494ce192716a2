"""A barometer that reports jolts: its module, its keys, and its updates."""

from __future__ import annotations

import ctypes
import tempfile
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import numpy as np

import tinymlaas
from tests.integration.devices.lives.device import build_firmware
from tests.integration.devices.lives.releases import RELEASES, Release
from tests.support.compiler.onnx_networks import Net
from tests.support.devices.images import signed
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.client.fleet.images import describe_image, link_image
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import read_archive
from tinymlaas.module.image import HEADER_BYTES, Image, encode_selftest_table
from tinymlaas.module.signing import key_list
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.targets import catalog

WINDOW = 12
KEY_COUNT = 6


def write_jolt_model(path: Path, limit: float) -> Path:
    """Write a classifier whose class 1 means that two readings differ by more than `limit`."""
    net = Net(1, WINDOW, 1)
    readings = net("Transpose", "x", perm=[0, 2, 1])
    changes = net("Relu", net("Conv", readings, np.float32([[[-1, 1]], [[1, -1]]])))
    largest = net("Flatten", net("GlobalMaxPool", changes))
    weights = np.float32([[0, 0], [5, 5]]) / limit
    logits = net("Gemm", largest, weights, np.float32([5, 0]), transB=1)
    path.write_bytes(net.model(net("Softmax", logits)))
    return path


def with_wrong_last_answer(weights: Image) -> Image:
    end = weights.selftest - HEADER_BYTES - 8
    wrong = np.float32(1e6).tobytes()
    return replace(weights, content=weights.content[: end - 4] + wrong + weights.content[end:])


def with_wrong_self_test(image: Image) -> Image:
    table = encode_selftest_table(1, 0.0, [np.float32([1e6, 1e6]).tobytes()])
    return replace(image, content=image.content[: image.selftest - HEADER_BYTES] + table)


@dataclass(frozen=True)
class Keyring:
    """What a key list or a firmware says of the keys. The last `trusted` one signs new images."""

    version: int = 0
    trusted: tuple[int, ...] = (0,)
    revoked: tuple[int, ...] = ()
    root: int = 0


class Product:
    """Keys and roots are named by their numbers.

    Its updates are weights if it is `updatable`, and otherwise images of code.
    """

    def __init__(self, folder: Path, *, updatable: bool) -> None:
        model = write_jolt_model(folder / "net.onnx", 2.0)
        built = tinymlaas.compile(
            model, "host", folder, compiler="native", first=True, updatable=updatable, stream=1
        )
        self.updatable = updatable
        self._folder = folder
        self._module = read_archive(built.path.read_bytes())
        if updatable:
            retrained = write_jolt_model(folder / "new.onnx", 2.5)
            self._good = make_weights(retrained, self._module, Options()).image
            self._wrong = with_wrong_last_answer(self._good)
        else:
            self._good = describe_image(link_image(self._module).image, self._module, None)
            self._wrong = with_wrong_self_test(self._good)
        self.roots = [LocalSigner.generate() for _ in range(2)]
        self.keys = [LocalSigner.generate() for _ in range(KEY_COUNT)]
        self._images: dict[object, bytes] = {}
        self._key_lists: dict[object, bytes] = {}

    @property
    def kind(self) -> str:
        return "weights" if self.updatable else "code"

    def export(self, folder: Path) -> None:
        trusted = [self.keys[0].public_key]
        module = self._module if self.updatable else None
        export_agent_sources(folder, None, trusted, root=self.roots[0].public_key, module=module)
        if not self.updatable:
            (folder / "net.h").write_bytes(self._module.members["include/net.h"])

    @cached_property
    def firmware(self) -> ctypes.CDLL:
        self.export(self._folder / "agent")
        return build_firmware(self._folder / "agent")

    @cached_property
    def earlier_firmwares(self) -> dict[Release, ctypes.CDLL]:
        """A firmware for each released agent that takes this kind of image."""
        self.export(today := self._folder / "today")
        releases = [release for release in RELEASES if release.takes_weights or not self.updatable]
        firmwares = {release: release.build(today, self._folder) for release in releases}
        return {release: firmware for release, firmware in firmwares.items() if firmware}

    def build_with_agent_of(self, commit: str) -> ctypes.CDLL | None:
        """Return today's firmware with the agent of 0.5.0 or later, or None without the history."""
        self.export(folder := Path(tempfile.mkdtemp(dir=self._folder)))
        options = (folder / "agent_options.h").read_bytes()
        if not Release(commit).extract(folder):
            return None
        (folder / "agent_options.h").write_bytes(options)
        return build_firmware(folder)

    def sign_image(
        self, version: int, key: int = 0, *, is_wrong: bool = False, **changes: object
    ) -> bytes:
        """Return an image; `changes` are to the fields of its header."""
        name = (version, key, is_wrong, *changes.items())
        if name not in self._images:
            image = self._wrong if is_wrong else self._good
            # What an earlier image has left in a slot must not complete this one. Every third is
            # large enough to have checkpoints.
            ending = version.to_bytes(4, "big") * (1 if version % 3 else 2200)
            fields = {"content": image.content + ending} | changes
            self._images[name] = signed(image, self.keys[key], version, **fields)
        return self._images[name]

    def sign_foreign_image(self, version: int, key: int) -> bytes:
        """Return weights for other code, or code for another core."""
        if self.updatable:
            code_id = self._good.content[:31] + bytes([self._good.content[31] ^ 1])
            content = code_id + self._good.content[32:]
            return self.sign_image(version, key, content=content, code_id=code_id.hex())
        other_core = catalog.get("nucleo-l4r5zi").capability_class()
        return signed(self._good, self.keys[key], version, target=other_core)

    def sign_large_image(self, version: int, key: int, size: int) -> bytes:
        """Return the start of an image that has more than `size` bytes."""
        content = self._good.content.ljust(size - HEADER_BYTES + 1, b"\0")
        return signed(self._good, self.keys[key], version, content=content)[:1024]

    def sign_key_list(self, keyring: Keyring, newest: int, former_root: int | None = None) -> bytes:
        """Return the list of a keyring; the `former_root` signs one that hands over."""
        name = (keyring, newest, former_root)
        if name not in self._key_lists:
            root = self.roots[keyring.root]
            keys = tuple(self.keys[key].public_key for key in keyring.trusted)
            revoked = tuple(self.keys[key].public_key.fingerprint[:8] for key in keyring.revoked)
            content = key_list.KeyList(keyring.version, root.public_key, keys, revoked, newest)
            former = None if former_root is None else self.roots[former_root]
            self._key_lists[name] = key_list.sign_key_list(content, root, former)
        return self._key_lists[name]
