"""Stands in for the package in an editable install, and becomes the clone's `tinymlaas/`.

The install puts `.editable/run/` on Python's path, and not the clone's root, whose `tests`,
`workers` and other folders would hide a user's own. A link would not do, since Git for Windows
checks it out as a text file. Type checkers skip this package, which has no `py.typed`, and follow
the link in `.editable/types/`, the next folder on the path.
"""


def _become_the_package() -> None:
    import os
    import sys
    from importlib.machinery import SourceFileLoader

    package = sys.modules[__name__]
    clone = os.path.normpath(os.path.join(__path__[0], "..", "..", ".."))
    folder = os.path.join(clone, "tinymlaas")
    source = os.path.join(folder, "__init__.py")
    # This module is changed in place, since another thread may already hold it.
    package.__path__[:] = [folder]
    package.__file__ = __spec__.origin = source
    package.__loader__ = __spec__.loader = SourceFileLoader(__name__, source)
    package.__loader__.exec_module(package)


_become_the_package()
del _become_the_package
