"""Lets a caller stop waiting for a request to the store, which boto3 cannot interrupt."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from typing import Any, TypeVar

from tinymlaas.storage.port import ObjectStore

_POLL_SECONDS = 0.25

T = TypeVar("T")


def call_interruptibly(check: Callable[[], None], request: Callable[..., T], *arguments: Any) -> T:
    """Return the result of `request`, unless `check` raises first; the request then goes on."""
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(request(*arguments))
        except BaseException as error:
            result.set_exception(error)

    check()
    threading.Thread(target=run, name="store-request", daemon=True).start()
    while not wait([result], _POLL_SECONDS).done:
        check()
    return result.result()


class InterruptibleStore:
    """A proxy for an `ObjectStore` that makes each request with `call_interruptibly`."""

    def __init__(self, inner: ObjectStore, check: Callable[[], None]) -> None:
        """Forward all requests to `inner`."""
        self._inner = inner
        self._check = check

    def __getattr__(self, name: str) -> Any:
        return partial(call_interruptibly, self._check, getattr(self._inner, name))
