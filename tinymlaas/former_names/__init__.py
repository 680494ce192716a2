"""Serves the names that modules had in earlier releases, which programs and pickles still use.

| a former name of | is listed in | and gives |
| --- | --- | --- |
| a module that has moved or was split | `moved` | all that the present modules define |
| a module that is gone | `retired` | a few of its names, with a warning |
| `broker`, `scheduler`, `storage`, `workers` | nowhere | the same module as `tinymlaas.NAME` |

The last four reach this package from their own `__init__.py` in a clone. A wheel installs our
`scheduler.py` and `workers.py` at the top level for that purpose.
"""

from __future__ import annotations

import runpy
import sys
import warnings
from collections.abc import Callable, Sequence
from importlib import import_module, util
from importlib.abc import InspectLoader
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, ModuleType

from tinymlaas.former_names.moved import find_present_names
from tinymlaas.former_names.retired import RETIRED_MODULES
from tinymlaas.former_names.users_package import find_users_package


def find_spec(name: str) -> ModuleSpec | None:
    """Return how to import the module `name`; None unless it is retired or has moved."""
    if _with_package(name) in RETIRED_MODULES:
        loader: object = _RetiredLoader()
    elif any(map(util.find_spec, find_present_names(name))):
        loader = _MovedLoader()
    else:
        return None
    return ModuleSpec(name, loader, is_package=True)  # type: ignore[arg-type]


def alias_package(name: str) -> None:
    """Make the top-level package `name`, and each module in it, the one in ``tinymlaas.name``.

    Python would otherwise load their files twice, and define each class twice.
    """
    sys.modules[name] = import_module(_with_package(name))
    if _AliasFinder not in sys.meta_path:
        sys.meta_path.insert(0, _AliasFinder)


def stand_in_for(name: str, shim: ModuleType) -> None:
    """Make ``import name`` give the user's package if there is one, and else ``tinymlaas.name``.

    `shim` is our top-level module of that name. If it runs as ``__main__``, so does the package.
    """
    is_program = shim.__name__ == "__main__"
    user_spec = find_users_package(name)
    if user_spec is None:
        alias_package(name)
        name = _with_package(name)
    elif is_program and not _is_runnable(user_spec):
        name = _with_package(name)  # a plugin may still import from the user's package
    else:
        sys.modules[name] = util.module_from_spec(user_spec)
        if user_spec.loader is not None:
            user_spec.loader.exec_module(sys.modules[name])
    if is_program:
        runpy.run_module(name, run_name="__main__", alter_sys=True)


def _with_package(name: str) -> str:
    return "tinymlaas." + name.removeprefix("tinymlaas.")


def _is_runnable(spec: ModuleSpec) -> bool:
    folders = spec.submodule_search_locations
    return folders is None or PathFinder.find_spec("__main__", folders) is not None


class _AliasFinder:
    """Finds the modules of the packages that `alias_package` has taken."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        package = name.partition(".")[0]
        if getattr(sys.modules.get(package), "__name__", None) != f"tinymlaas.{package}":
            return None
        present = PathFinder.find_spec(_with_package(name), path)
        if present is None:
            return None
        spec = ModuleSpec(name, _AliasLoader(present), origin=present.origin)  # type: ignore[arg-type]
        spec.submodule_search_locations = present.submodule_search_locations
        return spec


class _Loader:
    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return _BoardsPackage(spec.name) if spec.name == "tinymlaas.boards" else None


class _AliasLoader(_Loader):
    def __init__(self, present: ModuleSpec) -> None:
        self._present = present

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._present.name)

    def get_code(self, name: str) -> CodeType | None:
        """Return the module's code, for ``python -m``."""
        loader = self._present.loader
        return loader.get_code(self._present.name) if isinstance(loader, InspectLoader) else None


class _MovedLoader(_Loader):
    """Gives no warning, since most former names come from pickles, which nobody can edit."""

    def exec_module(self, module: ModuleType) -> None:
        for present in find_present_names(module.__name__):
            names = vars(import_module(present)).items()
            # Not `__path__`, by which a package's files would be loaded a second time.
            vars(module).update({name: value for name, value in names if not name.startswith("__")})


class _RetiredLoader(_Loader):
    def exec_module(self, module: ModuleType) -> None:
        # Python shows this category only if it is blamed on the program, past importlib's frames.
        warnings.warn(
            f"{module.__name__} is retired: use tinymlaas.compile and tinymlaas.Client",
            DeprecationWarning,
            stacklevel=2,
        )
        vars(module).update(RETIRED_MODULES[_with_package(module.__name__)]())


class _BoardsPackage(ModuleType):
    """Importing this package replaces the function `tinymlaas.boards`, so it serves as that too."""

    @property
    def __wrapped__(self) -> Callable[[], object]:
        from tinymlaas.checks.fit.interface import boards

        return boards

    def __call__(self) -> object:
        return self.__wrapped__()
