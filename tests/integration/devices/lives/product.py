"""A barometer that reports jolts: its module, its keys, and its updates."""

from __future__ import annotations

import ctypes
from dataclasses import replace
from functools import cached_property
from pathlib import Path

import numpy as np

import tinymlaas
from tests.integration.devices.lives.device import build_firmware
from tests.unit.compiler.onnx_networks import Net
from tests.unit.devices.images import signed
from tinymlaas.client.new_weights import make_weights
from tinymlaas.contract.requests.options import Options
from tinymlaas.devices.export import export_agent_sources
from tinymlaas.module.archive import read_archive
from tinymlaas.module.image import HEADER_BYTES, Image, encode_selftest_table
from tinymlaas.signing import key_list
from tinymlaas.signing.keys import LocalSigner
from tinymlaas.tools.module_tools.images import describe_image, link_image

WINDOW = 12
KEY_COUNT = 5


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


class Product:
    """Keys are named by their numbers. Every firmware trusts only key 0.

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
        self._root = LocalSigner.generate()
        self._keys = [LocalSigner.generate() for _ in range(KEY_COUNT)]
        self._images: dict[tuple[int, int, bool], bytes] = {}

    def export(self, folder: Path) -> None:
        trusted = [self._keys[0].public_key]
        module = self._module if self.updatable else None
        export_agent_sources(folder, None, trusted, root=self._root.public_key, module=module)
        if not self.updatable:
            (folder / "net.h").write_bytes(self._module.members["include/net.h"])

    @cached_property
    def firmware(self) -> ctypes.CDLL:
        self.export(self._folder / "agent")
        return build_firmware(self._folder / "agent")

    def sign_image(self, version: int, key: int = 0, *, is_wrong: bool = False) -> bytes:
        if (version, key, is_wrong) not in self._images:
            image = self._wrong if is_wrong else self._good
            self._images[version, key, is_wrong] = signed(image, self._keys[key], version)
        return self._images[version, key, is_wrong]

    def sign_key_list(self, trusted: range, newest: int) -> bytes:
        """Return a list that revokes the keys before the `trusted` ones."""
        keys = tuple(self._keys[each].public_key for each in trusted)
        revoked = tuple(each.public_key.fingerprint[:8] for each in self._keys[: trusted.start])
        version = trusted.start + trusted.stop
        listed = key_list.KeyList(version, self._root.public_key, keys, revoked, newest)
        return key_list.sign_key_list(listed, self._root, None)
