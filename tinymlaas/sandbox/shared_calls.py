"""Caches the results of sandbox calls by their inputs.

A sandbox job sees only its arguments, our source code and the tools. The cache key is a digest of
the encoded arguments, so an argument or a field that is added later is covered automatically.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar, TypeVarTuple, Unpack

from tinymlaas import sandbox
from tinymlaas.contract.digest import sha256
from tinymlaas.sandbox import encoder
from tinymlaas.sandbox.calls import JobOptions, import_name_and_return_type

_Args = TypeVarTuple("_Args")
_Result = TypeVar("_Result")


class ResultCache(Protocol):
    """A cache of sandbox calls' encoded results. Versions of our code do not share entries."""

    def get(self, digest: str) -> bytes | None:
        """Return the result of the call with this digest, or None."""

    def put(self, digest: str, result: bytes) -> None:
        """Keep the result of the call with this digest."""


@dataclass(frozen=True)
class PartialKey(Generic[_Result]):
    """A cache key that covers only part of a call's arguments, so that more calls share a result.

    Attributes:
        args: Replace the call's arguments in the key.
        applies: Returns whether a result is valid for this call's full arguments. A result is read
            from the cache or stored in it only if so.
    """

    args: Sequence[object]
    applies: Callable[[_Result], bool]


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
    key: PartialKey[_Result] | None = None,
    **job: Unpack[JobOptions],
) -> _Result:
    """Run `function` as `sandbox.call` does, unless the cache of `use_cache` has its result.

    `tools` are the versions of the programs that the job runs. The arguments must be of the types
    that `encoder` takes, which excludes paths: the content of a file would not be in the key. `key`
    replaces the arguments in the cache key.
    """
    cache = _cache.get()
    if cache is None:
        return sandbox.call(function, *args, **job)
    from tinymlaas.sandbox import decoder  # loads numpy, which not every process needs

    name, returns = import_name_and_return_type(function)
    key = key or PartialKey(args, lambda _: True)
    # The key includes the sandbox's kind, so a sandboxed build never reuses an unsandboxed result.
    digest = sha256(encoder.encode([name, sandbox.sandbox_kind(), tools, key.args]))
    if (stored := cache.get(digest)) is not None:
        with contextlib.suppress(decoder.Malformed):
            cached_result: _Result = decoder.decode(returns, stored)
            if key.applies(cached_result):
                return cached_result
    result = sandbox.call(function, *args, **job)
    if key.applies(result):
        cache.put(digest, encoder.encode(result))
    return result
