"""Starts the command line, and handles Ctrl-C from the first moment on."""

from tinymlaas.cli.stopping import handle_signals
from tinymlaas.system import startup


def main() -> None:
    """Run the command line; see `tinymlaas.cli`."""
    startup.reduce_garbage_collection()
    with handle_signals():
        from tinymlaas.cli import app

        app.main()


if __name__ == "__main__":
    main()
