"""Runs the signer, `tinymlaas.module.signing.signer`: ``python -m tinymlaas.signer``."""

from tinymlaas.system import startup
from tinymlaas.system.init_process import fork_if_pid_1

if __name__ == "__main__":
    # These come before the import below, so that they apply while the signer is loaded.
    fork_if_pid_1()
    startup.reduce_garbage_collection()

from tinymlaas.module.signing.signer import main

if __name__ == "__main__":
    raise SystemExit(main())
