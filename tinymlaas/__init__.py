"""tinymlaas: TinyML as a Service, a farm of ML compilers behind one interface."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tinymlaas.client import Client as Client
    from tinymlaas.client.compilation import compile as compile
    from tinymlaas.client.http_client import HttpClient as HttpClient
    from tinymlaas.contract.fleet import RolloutPlan as RolloutPlan

__version__ = "0.1.0"
_PLACES = {
    "Client": "tinymlaas.client",
    "HttpClient": "tinymlaas.client.http_client",
    "compile": "tinymlaas.client.compilation",
    "RolloutPlan": "tinymlaas.contract.fleet",
}


def __getattr__(name: str) -> object:
    """Load the client when it is asked for: `import tinymlaas` alone loads nothing."""
    if name not in _PLACES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    return getattr(import_module(_PLACES[name]), name)


def __dir__() -> list[str]:
    """Return all names, so that an interactive Python completes those not loaded yet."""
    return sorted({*globals(), *_PLACES})


class _Retired:
    """The last of Python's finders: it is asked for a module only if no file has it."""

    @staticmethod
    def find_spec(name: str, *_: object) -> object:
        if not name.startswith(("tinymlaas.", "workers.")) or name == "tinymlaas.retired":
            return None
        from importlib import import_module

        return import_module("tinymlaas.retired").find_spec(name)


sys.meta_path.append(_Retired)  # type: ignore[arg-type]
