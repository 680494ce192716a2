"""Starting is quick: help loads no command, and an answer from the store nothing heavy."""

import subprocess
import sys

import typer

from tests.support.project.project import ROOT
from tinymlaas.cli.app import app

HEAVY = {"ai_edge_litert", "elftools", "numpy", "onnx", "onnxruntime", "tflite", "tvm"}


def loaded(code: str) -> set[str]:
    """Return the modules that are loaded after `code`."""
    code = f"import sys\n{code}\nprint('\\n'.join(sys.modules), file=sys.stderr)"
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True
    )
    return set(done.stderr.split())


def test_starting_loads_no_heavy_library() -> None:
    found = loaded(
        "import tinymlaas.cli.compile, tinymlaas.client.jobs.farms.local, "
        "tinymlaas.client.workflows.compilation"
    )
    assert "tinymlaas.client.jobs.farms.local" in found
    assert not HEAVY & found


def test_the_command_line_starts_without_the_sandbox_package() -> None:
    assert "tinymlaas.sandbox" not in loaded("import tinymlaas.cli.app")


def test_help_loads_no_command() -> None:
    found = loaded(
        "from tinymlaas.cli.app import app\n"
        "sys.argv = ['tinymlaas', '--help']\n"
        "try:\n    app()\nexcept SystemExit:\n    pass"
    )
    assert "typer.rich_utils" in found
    unwanted = HEAVY | {"cryptography", "importlib.metadata", "logging.handlers", "pydantic"}
    assert not unwanted & found
    assert {each for each in found if each.startswith("tinymlaas.cli.")} == {
        f"tinymlaas.cli.{name}" for name in ("app", "errors", "lazy", "output")
    }


def test_a_command_loads_rich_only_to_draw_with_it() -> None:
    found = loaded("import tinymlaas.cli.compile, tinymlaas.cli.jobs, tinymlaas.cli.modules")
    assert not [each for each in found if each.split(".")[0] in ("pydantic", "rich")]


def test_command_list_shows_each_commands_first_help_line() -> None:
    root = typer.main.get_command(app)
    listed = {name: command.help for name, command in root.commands.items()}
    root.load_all()
    assert len(listed) > 20
    for name, command in root.commands.items():
        assert listed[name] == command.help.partition("\n")[0], name


def test_compiling_loads_nothing_that_only_some_jobs_need() -> None:
    found = loaded(
        "import tinymlaas.client.jobs.farms.local, tinymlaas.client.workflows.compilation"
    )
    found -= loaded("pass")  # coverage.py imports multiprocessing when Python starts
    assert not {"multiprocessing", "tinymlaas.targets.platformio_ini"} & found


def test_the_summary_in_a_terminal_loads_no_template_engine() -> None:
    assert "jinja2" not in loaded("import tinymlaas.client.reports.summary")


def test_a_build_without_samples_loads_no_reader_of_them() -> None:
    found = loaded("import tinymlaas.workers.build.build_stages")
    assert "tinymlaas.data.samples" not in found


def test_the_sandbox_compiles_a_tflite_model_without_onnx() -> None:
    found = loaded(
        "import importlib, pathlib\n"
        "from tinymlaas.cli.preload import _BUILD_MODULES\n"
        "from tinymlaas.workers.compilers.native.plugin import PRELOADED_MODULES\n"
        "for name in (*_BUILD_MODULES, *PRELOADED_MODULES):\n    importlib.import_module(name)\n"
        "from tinymlaas.contract.models.model import ModelFormat\n"
        "from tinymlaas.compiler import pipeline, switches\n"
        "model = pathlib.Path('examples/digits/digits_int8.tflite').read_bytes()\n"
        "options = switches.parse({})\n"
        "pipeline.to_program(pipeline.to_graph(model, ModelFormat.TFLITE, options), options)"
    )
    assert "ai_edge_litert" in found
    assert not {"onnx", "tflite"} & found
