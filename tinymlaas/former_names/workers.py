"""Keeps ``python -m workers`` and ``import workers.compilers`` working; see pyproject.toml."""

import sys

from tinymlaas.former_names import stand_in_for

stand_in_for("workers", sys.modules[__name__])
