"""Runs the signer, `tinymlaas.signing.signer`: ``python -m tinymlaas.signer``."""

from tinymlaas.system import startup

if __name__ == "__main__":
    # This comes before the import below, so that it applies while the signer is loaded.
    startup.reduce_garbage_collection()

from tinymlaas.signing.signer import main

if __name__ == "__main__":
    raise SystemExit(main())
