"""Keeps ``python -m scheduler`` and ``import scheduler.core`` working; see pyproject.toml."""

import sys

from tinymlaas.former_names import stand_in_for

stand_in_for("scheduler", sys.modules[__name__])
