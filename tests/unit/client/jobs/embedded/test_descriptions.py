"""What a compiler says of itself is asked again only when that may have changed."""

from __future__ import annotations

from typing import Any, cast

import pytest

from tests.support.scheduler.facts import compiler
from tinymlaas.client.jobs.embedded import descriptions
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore


class Asked:
    origin = "built in"

    def __init__(self) -> None:
        self.times = 0

    def describe(self) -> CompilerDescription:
        self.times += 1
        return compiler("tvm")


def test_compiler_description_is_cached_unless_it_may_have_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    folder = MemoryStore()
    store = AuthenticatedStore(folder, LocalSigner.generate())
    asked = Asked()
    monkeypatch.delenv("TINYMLAAS_CMSIS_NN_ROOT", raising=False)
    monkeypatch.delenv("TINYMLAAS_TFLM_ROOT", raising=False)

    def told(name: str = "tvm", service: str = "s") -> int:
        found = descriptions.describe(name, cast(Any, asked), store, service)
        assert found == compiler("tvm")
        return asked.times

    assert [told(), told()] == [1, 1]
    assert [told(service="another"), told(service="another")] == [2, 2]
    monkeypatch.setattr(descriptions, "_library_path_and_mtime", lambda _: ["upgraded"])
    assert told(service="another") == 3
    key = keys.pool_description("tvm")
    folder.overwrite(key, b"{damaged")
    assert [told(service="another"), told(service="another")] == [4, 4]
    folder.overwrite(key, folder.get(key).replace(b"generated", b"edited"))
    assert [told(service="another"), told(service="another")] == [5, 5]
    assert [told("elsewhere"), told("elsewhere")] == [6, 7], "one from outside may change any time"
    monkeypatch.setenv("TINYMLAAS_TFLM_ROOT", "/a/tree")
    assert [told(), told()] == [8, 9]
