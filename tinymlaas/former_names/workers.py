"""Keeps ``python -m workers`` and ``import workers.compilers`` working; see pyproject.toml."""

import runpy

from tinymlaas import workers

__path__ = workers.__path__

if __name__ == "__main__":
    runpy.run_module("tinymlaas.workers", run_name="__main__", alter_sys=True)
