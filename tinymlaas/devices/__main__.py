"""Runs a device server: ``python -m tinymlaas.devices``."""

import sys

from tinymlaas.system import startup
from tinymlaas.system.init_process import fork_if_pid_1

if __name__ == "__main__":
    fork_if_pid_1()
    try:
        with startup.pause_gc_for_imports():
            from tinymlaas.farm.device_server import main
    except ModuleNotFoundError as error:
        from tinymlaas.system import extras

        if extras.advice_for_import_error(error) is None:
            raise
        print(
            f"error: {error.name} is not installed: {extras.install_command('devices')}",
            file=sys.stderr,
        )
        raise SystemExit(2) from None
    raise SystemExit(main())
