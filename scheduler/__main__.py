"""Runs a scheduler: ``python -m tinymlaas.scheduler``."""

from tinymlaas.system import startup
from tinymlaas.system.init_process import fork_if_pid_1

if __name__ == "__main__":
    is_in_container = fork_if_pid_1()
    with startup.pause_gc_for_imports():
        from tinymlaas.farm.scheduler import main

    raise SystemExit(main(is_in_container=is_in_container))
