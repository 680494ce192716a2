"""Collects and runs the test files that the controller names, one after the other.

A worker sends these messages, each a pair of its name and a value:

- ``ready``: it has finished its file; the answer is the next file, or None.
- ``started``: the id of the test that begins.
- ``report``: a report of pytest, serialised.
- ``warning``: the text of a warning, with its file, line and test.
- ``deselected``: the ids of tests that were left out.
- ``finished``: all fixtures are torn down, and the process exits.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Connection

import pytest

from tests.support.parallel.schedule import uses_servers
from tests.support.time_limits import QUICK_SECONDS

_BETWEEN_FILES = "teardown of shared fixtures"


class _BetweenFiles(pytest.Item):
    """An empty test that follows each file, in that file's folder.

    After a test, pytest tears down the fixtures that the next one does not need. The next file is
    not known yet at that time, so this test keeps those of the folder and the session until it is.
    """

    def runtest(self) -> None:
        pass


class Worker:
    """The plugin that replaces pytest's main loop in a worker process."""

    def __init__(self, config: pytest.Config, files: Mapping[str, pytest.Module]) -> None:
        self._config = config
        self._files = files
        os.set_inheritable(config.option.controller_fd, False)
        self._controller = Connection(config.option.controller_fd)

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        run = self._config.hook.pytest_runtest_protocol
        pending: list[pytest.Item] = []
        while file := self._ask_for_file():
            if items := self._collect(session, self._files[file]):
                between = _BetweenFiles.from_parent(self._files[file].parent, name=_BETWEEN_FILES)
                between.add_marker(pytest.mark.timeout(QUICK_SECONDS))
                pending += [*items, between]
            while len(pending) > 1:
                item = pending.pop(0)
                run(item=item, nextitem=pending[0])
        if pending:
            run(item=pending[0], nextitem=None)
        self._send("finished")
        return True

    def _collect(self, session: pytest.Session, file: pytest.Module) -> list[pytest.Item]:
        hook = self._config.hook
        session.items = list(session.genitems(file))
        hook.pytest_collection_modifyitems(
            session=session, config=self._config, items=session.items
        )
        hook.pytest_collection_finish(session=session)
        return session.items

    def _ask_for_file(self) -> str | None:
        self._send("ready")
        try:
            return self._controller.recv()
        except (EOFError, OSError):
            pytest.exit("the controller has ended")

    def _send(self, name: str, value: object = None) -> None:
        try:
            self._controller.send((name, value))
        except OSError:
            pytest.exit("the controller has ended")

    def _send_report(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        serialise = self._config.hook.pytest_report_to_serializable
        self._send("report", serialise(config=self._config, report=report))

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        """Stop RabbitMQ and the S3 server before a folder without them: idle ones cost time too."""
        running = sys.modules.get("tests.support.running")
        if running and nextitem and isinstance(item, _BetweenFiles):
            folder = nextitem.path.parent
            if not folder.is_relative_to(item.path) and not uses_servers(folder):
                running.close()

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._send("started", nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed or not report.nodeid.endswith(_BETWEEN_FILES):
            self._send_report(report)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        # The controller has collected the folders itself.
        if not report.passed and report.nodeid.partition("::")[0] in self._files:
            self._send_report(report)

    def pytest_deselected(self, items: Sequence[pytest.Item]) -> None:
        if items:
            self._send("deselected", [item.nodeid for item in items])

    def pytest_warning_recorded(
        self, warning_message: warnings.WarningMessage, when: str, nodeid: str
    ) -> None:
        if when == "runtest":
            text = f"{warning_message.category.__name__}: {warning_message.message}"
            self._send("warning", (text, warning_message.filename, warning_message.lineno, nodeid))
