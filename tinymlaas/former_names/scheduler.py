"""Keeps ``python -m scheduler`` and ``import scheduler.core`` working; see pyproject.toml."""

import runpy

from tinymlaas import scheduler

__path__ = scheduler.__path__

if __name__ == "__main__":
    runpy.run_module("tinymlaas.scheduler", run_name="__main__", alter_sys=True)
