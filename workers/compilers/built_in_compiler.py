"""Calls a compiler that comes with tinymlaas. Only sandbox jobs read the model.

A plugin's "heavy" modules are libraries that are slow to import, such as TVM. A fork server is a
process that has imported them once, and from which sandbox jobs are forked. A task's variants are
the same task with other options. A description's `build` identifies the compiler's exact code.
"""

from __future__ import annotations

import copy
import importlib
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, Self, cast

from tinymlaas import sandbox
from tinymlaas.compiler.board_memory import has_room
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import CompilerCrashed, Rejection, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask, Estimate, Support
from tinymlaas.module.source_digest import source_digest
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.job_files import Files
from tinymlaas.sandbox.shared_calls import PartialKey, call_shared
from tinymlaas.targets import esp32_p4, simulator_choice, xtensa
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS
from tinymlaas.workers.compilers.interface import UNSUPPORTED_FILE, CompilerOutput
from tinymlaas.workers.compilers.output_check import read_compiled, read_unsupported, trim_reasons
from tinymlaas.workers.compilers.source_trees.tree_search import TreeUse

if TYPE_CHECKING:
    from tinymlaas.workers.compilers.sandbox_jobs import EstimateOrRefusal, GeneratedCode

Hint = Estimate | Rejection | None
"""An estimate, the reasons why there can be no module, or nothing."""

# The package of our own compiler. Its sources count towards the `build` of every plugin.
_PROGRAM = "tinymlaas.compiler"
# The Python module that a job needs to read a model of each format.
_FORMAT_LIBRARIES = {
    ModelFormat.ONNX: "tinymlaas.models.onnx.warm",
    ModelFormat.TFLITE: "ai_edge_litert.schema_py_generated",
}
_IMPORTED: set[tuple[str, ...]] = set()  # the heavy modules that jobs of this process have needed


class _Plugin(Protocol):
    def describe(self) -> CompilerDescription: ...
    def supports(self, task: CompileTask) -> Support: ...


def preload_imported_compilers() -> None:
    """Prepare for forks of this process to use the built-in compilers that it has imported.

    Vendors' source trees are left out, since users may change them while a worker runs.
    """
    from tinymlaas.compiler.kernels.common.templates import precompile

    for entry in (*BUILT_IN.values(), *FOR_ACCELERATORS.values()):
        if not entry.package and entry.module in sys.modules:
            _digest_sources(entry.module)
            precompile()


def _digest_sources(plugin: str) -> str:
    """Return a digest of the package that holds the module `plugin`, and of our own compiler."""
    return digest_of([source_digest(plugin.rpartition(".")[0]), source_digest(_PROGRAM)])


class BuiltInCompiler:
    """Adapts a built-in compiler's Python module to the common compiler interface.

    The module has `describe()`, `supports(task)` and `compile(task, model, out)`.

    The module may also have `estimate(task)`, or `estimate_model(task, model)` if an estimate needs
    the model. Functions that read the model run in the sandbox, the others in this process.
    Such a module also has `build_model(task, model)`, which does what estimate and compile share.
    `batch()` may give a context that encloses several estimates of one model.
    With `needs_preload(task)` it says which tasks need its heavy modules.
    `PRELOADED_MODULES` names lighter ones that all its jobs find imported.

    `trees()` says which of a vendor's source trees it uses. Sandbox jobs can read these.
    """

    def __init__(self, module: str, preload: tuple[str, ...] = ()) -> None:
        """Wrap the plugin `module`, which is imported on first use.

        `preload` are the heavy modules that it needs. A worker imports them once.
        """
        self._module = module
        self._preload = preload
        self._compiles_ahead = False  # whether the next estimate's job also compiles
        # The task, the model, and the files that the job of its estimate has compiled from them.
        self._compiled_ahead: tuple[CompileTask, bytes, Files | None] | None = None

    def for_one_build(self) -> Self:
        """Return a copy that compiles a task in the job that estimates it, and keeps the files.

        Its first call of `estimates` must be for that task, followed by its variants.
        """
        compiler = copy.copy(self)
        compiler._compiles_ahead = True
        return compiler

    @property
    def origin(self) -> str:
        """Where this compiler comes from, for listings: always "built in"."""
        return "built in"

    def _import_plugin(self) -> _Plugin:
        return cast(_Plugin, importlib.import_module(self._module))

    def describe(self) -> CompilerDescription:
        """Return the compiler's description; its build is a digest of our sources and its own."""
        description = self._import_plugin().describe()
        build = _digest_sources(self._module)
        if self.trees():
            build = digest_of([build, description.build])
        if not xtensa.tools_installed():  # not in `build`, which all cores' modules record
            abilities = description.can.model_copy(update={"lacks_xtensa_tools": True})
            description = description.model_copy(update={"abilities": abilities})
        return description.model_copy(update={"build": build[:16]})

    def trees(self) -> tuple[TreeUse, ...]:
        """Return the vendor's source trees that the compiler looks for.

        Raises:
            ToolchainError: a variable names a folder without such a tree.
        """
        # For a plugin without `trees`, the default `tuple` gives an empty tuple.
        return cast("tuple[TreeUse, ...]", getattr(self._import_plugin(), "trees", tuple)())

    def supports(self, task: CompileTask, model: bytes) -> Support:
        """Return whether the compiler takes `task`."""
        return self._import_plugin().supports(task)

    def estimate(self, task: CompileTask, model: bytes) -> Estimate | None:
        """Return the compiler's estimate, or None if it makes none."""
        (hint,) = self.estimates([task], model)
        if isinstance(hint, Rejection):
            raise hint
        return hint

    def estimates(self, tasks: Sequence[CompileTask], model: bytes) -> list[Hint]:
        """Return the estimate or the refusal for each of `tasks`, from one job of the sandbox.

        Raises:
            Rejection: the only task is refused.
            Failure: the job failed.
        """
        plugin = self._import_plugin()
        from_facts = getattr(plugin, "estimate", None)
        if from_facts is not None:
            return [from_facts(task) for task in tasks]
        if not hasattr(plugin, "estimate_model"):
            return [None] * len(tasks)
        if self._compiles_ahead:
            self._compiles_ahead = False  # after a failure, estimate and compile are tried apart
            code = self._generate(tasks[0], model, [variant.options for variant in tasks[1:]])
            replies = code.estimates
            self._compiled_ahead = (tasks[0], model, code.files)
        else:
            replies = self._estimate_in_sandbox(tasks, model)
        if len(replies) != len(tasks):
            raise CompilerCrashed(
                f"the compiler returned {len(replies)} estimates of size and speed, but was asked "
                f"for {len(tasks)}"
            )
        return [
            UnsupportedModel(*trim_reasons(reply.reasons)) if reply.reasons else reply.estimate
            for reply in replies
        ]

    def _estimate_in_sandbox(
        self, tasks: Sequence[CompileTask], model: bytes
    ) -> list[EstimateOrRefusal]:
        """Estimate all `tasks` in one sandbox job, without compiling them."""
        from tinymlaas.workers.compilers.sandbox_jobs import estimate_built_in

        return sandbox.call(
            estimate_built_in,
            self._module,
            tasks,
            model,
            self._job_environment(),
            step=WorkKind.ESTIMATE,
            what=f"{self._module.split('.')[-2]} estimate",
            readable=self._folders_to_mount(),
            imports=self._modules_to_preload(tasks[0]),
        )

    def compile(self, task: CompileTask, model: bytes) -> CompilerOutput:
        """Compile `task` in a job of the sandbox, unless its estimate's job has done that."""
        ahead = self._compiled_ahead
        self._compiled_ahead = None  # the files may be large, and should end with the caller's use
        description = self.describe()
        # `ahead` is (task, model, files). Its files serve only for the same task and model.
        files = ahead[2] if ahead is not None and ahead[:2] == (task, model) else None
        files = files or self._generate(task, model).files or {}
        if UNSUPPORTED_FILE in files:
            raise read_unsupported(files, description.name)
        return read_compiled(files, description)

    def _generate(
        self, task: CompileTask, model: bytes, variants: Sequence[dict[str, str]] | None = None
    ) -> GeneratedCode:
        """Compile `task` in a sandbox job, or reuse the result of an equal job.

        A result for a board that differs only in its memory is reused if it fits this board.
        With `variants`, the job also estimates the task, and the task with each of these options.
        """
        from tinymlaas.workers.compilers.sandbox_jobs import CompileJob, compile_built_in

        description = self.describe()
        needs_preload = getattr(self._import_plugin(), "needs_preload", None)
        heavy_modules = self._preload if needs_preload is None or needs_preload(task) else ()
        # A fork server with the heavy modules pays off from the second job on. The first job
        # imports them itself.
        # Without isolation (`plain`), `preload` is always passed: a process is then not reused
        # after the job, which these libraries require.
        settings = sandbox.settings()
        uses_fork_server = (
            heavy_modules in _IMPORTED or settings.folder is not None or settings.plain
        )
        _IMPORTED.add(heavy_modules)
        job = CompileJob(
            self._module, task, model, self._job_environment(), heavy_modules, variants
        )
        # With these tools a module gets other kernels, so they are part of the result's key.
        chip_tools = ["xtensa"] if xtensa.runs_on_xtensa(task.target) else []
        chip_tools += ["p4-pie"] if esp32_p4.can_verify_vector_unit(task.target) else []
        for_any_board = task.model_copy(update={"target": task.target.without_memory()})

        # Code that was generated for another board is reused if it fits this board's memory.
        def applies(code: GeneratedCode) -> bool:
            if code.needs is None:
                return False
            return has_room(task.target.memory, flash=code.needs.flash, ram=code.needs.ram)

        try:
            return call_shared(
                compile_built_in,
                job,
                tools=(description.version, description.build, *chip_tools),
                key=PartialKey([replace(job, task=for_any_board)], applies),
                step=WorkKind.COMPILE,
                what=f"{description.name} compile",
                readable=self._folders_to_mount(),
                preload=heavy_modules if uses_fork_server else (),
                imports=self._modules_to_preload(task),
            )
        except CompilerCrashed as error:
            # Our adapters are Python, so the machine code that has crashed is the vendor's.
            if error.by_signal and description.name != NATIVE:
                error.is_defect = False
            raise

    def warm_up(self) -> None:
        """Start the process that jobs are forked from; it takes as long as importing the compiler.

        Raises:
            Failure: there is no sandbox.
        """
        # Such a plugin seldom needs its heavy modules, and they may not be installed.
        preloads_per_task = hasattr(self._import_plugin(), "needs_preload")
        preload = () if preloads_per_task else self._preload
        sandbox.start_fork_server(preload=preload, readable=self._folders_to_mount())

    def _modules_to_preload(self, task: CompileTask) -> tuple[str, ...]:
        """Return the Python modules to preload for a compile job, and precompile C templates."""
        from tinymlaas.compiler.kernels.common.templates import precompile

        precompile()
        plugin_modules = getattr(self._import_plugin(), "PRELOADED_MODULES", ())
        return self._module, _FORMAT_LIBRARIES[task.format], *plugin_modules

    def _job_environment(self) -> dict[str, str]:
        """Return the environment variables that a job needs: kernel sources, and the simulator."""
        variables = {use.variable: str(use.root) for use in self.trees() if use.root}
        if forced := simulator_choice.forced_simulator():  # it decides an ESP32-P4's kernels
            variables[simulator_choice.VARIABLE] = forced
        return variables

    def _folders_to_mount(self) -> tuple[Path, ...]:
        """Return the vendor source folders to mount in the sandbox, without the SDK around them."""
        folders = (path for use in self.trees() if use.root for path in (use.root, *use.more))
        return tuple(dict.fromkeys(folders))
