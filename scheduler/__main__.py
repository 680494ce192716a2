"""Runs a scheduler: ``python -m tinymlaas.scheduler``."""

from tinymlaas.system import startup

if __name__ == "__main__":
    with startup.importing():
        from tinymlaas.farm.scheduler import main

    raise SystemExit(main())
