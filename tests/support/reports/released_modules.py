"""The folder of modules that releases have written."""

from __future__ import annotations

from tests.support.project.project import ROOT

MODULES = ROOT / "tests/integration/stored_modules/2026-12"
