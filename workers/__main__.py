"""Runs a worker: ``python -m tinymlaas.workers --pool NAME``."""

from tinymlaas.system import startup
from tinymlaas.system.init_process import fork_if_pid_1

if __name__ == "__main__":
    fork_if_pid_1()
    with startup.pause_gc_for_imports():
        from tinymlaas.farm.worker import main

    raise SystemExit(main())
