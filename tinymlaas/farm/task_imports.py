"""Preloads in a worker's fork server the modules that every task's process needs."""

import importlib

from tinymlaas.system import startup

_MODULES = (
    "tinymlaas.workers.tasks.task_process",
    "tinymlaas.workers.build.build_stages",
    "tinymlaas.workers.build.device_image",
    "tinymlaas.farm.workbench",
)

with startup.importing():
    from tinymlaas.contract.base import build_models

    for _module in _MODULES:
        importlib.import_module(_module)
    build_models()
