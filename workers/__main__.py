"""Runs a worker: ``python -m tinymlaas.workers --pool NAME``."""

from tinymlaas.system import startup

if __name__ == "__main__":
    with startup.importing():
        from tinymlaas.farm.worker import main

    raise SystemExit(main())
