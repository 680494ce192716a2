"""Finds the test files by pytest's own rules, without importing them."""

from __future__ import annotations

import pytest


class Listing:
    """A plugin that makes each test file look empty during pytest's initial collection."""

    def __init__(self) -> None:
        self.files: dict[str, pytest.Module] = {}

    @pytest.hookimpl(tryfirst=True)
    def pytest_make_collect_report(
        self, collector: pytest.Collector
    ) -> pytest.CollectReport | None:
        if not isinstance(collector, pytest.Module):
            return None
        self.files[collector.nodeid] = collector
        return pytest.CollectReport(collector.nodeid, "passed", longrepr=None, result=[])

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        session.config.pluginmanager.unregister(self)
