from __future__ import annotations

import gc
import itertools
import logging
import signal
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from tinymlaas.system import startup

pytest.register_assert_rewrite("tests.support")  # shared checks then show their values too
pytest_plugins = [
    f"tests.support.{name}"
    for name in (
        "compiler_defects",
        "forking",
        "optional",
        "pairwise",
        "time_limits",
        "parallel",
        "tiers",
        "unsandboxed",
    )
]

# Under nohup, or in the background of a script, our children would ignore them.
signal.signal(signal.SIGHUP, signal.SIG_DFL)
signal.signal(signal.SIGINT, signal.default_int_handler)

# On a machine that others use as well examples are drawn slowly, which says nothing of the code.
# Every run draws the same ones, so that an unchanged commit keeps passing.
settings.register_profile(
    "shared", suppress_health_check=[HealthCheck.too_slow], deadline=None, derandomize=True
)
settings.load_profile("shared")


@pytest.hookimpl(tryfirst=True)  # before -m selects
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for _, same in itertools.groupby(items, lambda item: item.nodeid.partition("[")[0]):
        _narrow([item for item in same if not item.get_closest_marker("slow")])


def _narrow(cases: list[Any]) -> None:
    """Make the cases of a test slow but those that its mark `wide` keeps, if it keeps any."""
    if cases and (wide := cases[0].get_closest_marker("wide")):
        named = [case for case in cases if case.callspec.id in wide.args]
        kept = named or cases[:: wide.kwargs.get("every", 1)]
        for case in set(cases) - set(kept):
            case.add_marker("slow")


# By tinymlaas.cli.errors and tinymlaas.system.observability.logs.
_SILENCED = ("opentelemetry", "pika", "tinymlaas")


@pytest.fixture(autouse=True)
def what_is_silenced_is_heard_again() -> Iterator[None]:
    """A command in our own process would leave later tests of the log without one."""
    loggers = [logging.getLogger(name) for name in _SILENCED]
    levels = [logger.level for logger in loggers]
    yield
    for logger, level in zip(loggers, levels, strict=True):
        logger.setLevel(level)


class AtOnce:
    """Names a failed test at once: the whole run takes many minutes."""

    def __init__(self, config: Any) -> None:
        self._config = config

    def pytest_runtest_logreport(self, report: Any) -> None:
        reporter = self._config.pluginmanager.get_plugin("terminalreporter")
        if report.failed and reporter is not None:
            reporter.write_line(f"FAILED {report.nodeid} ({report.when})")


def pytest_configure(config: Any) -> None:
    if not config.option.processes:  # a parallel run prints its failures itself
        config.pluginmanager.register(AtOnce(config))
    startup.reduce_garbage_collection()


def pytest_collection_finish() -> None:
    gc.collect()  # a parallel run comes here for each file, and frozen garbage is never freed
    gc.freeze()  # thousands of tests, and all that they import, stay to the end
