"""Answers a call of the sandbox with the result of an earlier call that had the same inputs.

A job sees only its arguments, our sources and the tools. The key of its result is a digest of the
encoded arguments, so an argument or a field that is added later is part of it too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Protocol, TypeVar, TypeVarTuple, Unpack

from tinymlaas import sandbox
from tinymlaas.contract.digest import sha256
from tinymlaas.sandbox import encoder
from tinymlaas.sandbox.calls import JobOptions, import_name_and_return_type

_Args = TypeVarTuple("_Args")
_Result = TypeVar("_Result")


class ResultCache(Protocol):
    """Keeps encoded results by the digest of their calls, apart for each version of our sources."""

    def get(self, digest: str) -> bytes | None:
        """Return the result of the call with this digest, or None."""

    def put(self, digest: str, result: bytes) -> None:
        """Keep the result of the call with this digest."""


_cache: ContextVar[ResultCache | None] = ContextVar("result_cache", default=None)


@contextlib.contextmanager
def use_cache(cache: ResultCache | None) -> Iterator[None]:
    """Make this thread's calls of `call_shared` use `cache`; with None they always run."""
    token = _cache.set(cache)
    try:
        yield
    finally:
        _cache.reset(token)


def call_shared(
    function: Callable[[*_Args], _Result],
    *args: *_Args,
    tools: Sequence[str],
    **job: Unpack[JobOptions],
) -> _Result:
    """Return what `sandbox.call` would, from the cache if it has the result. Raises as that does.

    `tools` are the versions of the programs that the job runs. The arguments must be of the types
    that `encoder` takes, which excludes paths: the content of a file would not be in the key.
    """
    cache = _cache.get()
    if cache is None:
        return sandbox.call(function, *args, **job)
    from tinymlaas.sandbox import decoder  # loads numpy, which not every process needs

    name, returns = import_name_and_return_type(function)
    # What was made without a sandbox must not get into a module that claims one.
    digest = sha256(encoder.encode([name, sandbox.sandbox_kind(), tools, args]))
    if (stored := cache.get(digest)) is not None:
        with contextlib.suppress(decoder.Malformed):
            found: _Result = decoder.decode(returns, stored)
            return found
    result = sandbox.call(function, *args, **job)
    cache.put(digest, encoder.encode(result))
    return result
