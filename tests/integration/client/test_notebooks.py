"""Notebooks in a real kernel, whose messages are those of jupyter_client's "Messaging" page."""

from __future__ import annotations

import re
import shutil
import subprocess
import zipfile

import pytest

from tests.support.cli.models import small_onnx
from tests.support.cli.runner import Cli
from tests.support.cli.slow_plugin import Family, plugin
from tests.support.project.project import ROOT
from tests.support.waiting import eventually

nbclient = pytest.importorskip("nbclient", reason="nbclient (extra dev) is not installed")
import nbformat  # noqa: E402
from jupyter_client.manager import start_new_kernel  # noqa: E402
from sklearn.datasets import load_wine  # noqa: E402

EXAMPLE = ROOT / "examples" / "notebook" / "wine.ipynb"
SECONDS = 900


def test_the_example_notebook_is_stored_without_outputs() -> None:
    notebook = nbformat.read(EXAMPLE, 4)
    nbformat.validate(notebook)
    assert not any(cell.get("outputs") for cell in notebook.cells)


@pytest.mark.slow
def test_the_example_goes_from_a_forest_to_sources_without_system_tools(cli: Cli) -> None:
    notebook = nbformat.read(EXAMPLE, 4)
    (empty := cli.home / "bin").mkdir()
    client = nbclient.NotebookClient(
        notebook, timeout=SECONDS, resources={"metadata": {"path": str(cli.home)}}
    )
    tools = {"PATH": str(empty), "TINYMLAAS_TOOLCHAIN": "zig", "TINYMLAAS_SIMULATOR": "unicorn"}
    # Without programs there is no bubblewrap either, as in a hosted notebook.
    client.execute(env=cli.environment | tools | {"TINYMLAAS_NO_SANDBOX": "1"})
    fitted, compiled, predicted, exported = (c.outputs for c in notebook.cells if "outputs" in c)

    progress, module = compiled
    assert re.fullmatch(r"Compiled in \d+ (s|min)", progress.data["text/plain"])
    accuracy = float(fitted[0].data["text/plain"])
    for shown in (module.data["text/html"], module.data["text/plain"]):
        assert "yes, on nucleo-f446re" in shown
        assert f"{accuracy:.2%} of the labelled samples" in shown
        assert "RandomForestClassifier" in shown
        assert "no sandbox" in shown
    printed = "".join(each.text for each in (*predicted, *exported))
    assert printed.startswith("50 of 50 equal scikit-learn's\nfirst grower [")
    assert "wine-cmake: " in printed
    assert "Confusion matrix" in (cli.home / "wine.html").read_text()
    manifest = zipfile.ZipFile(cli.home / "wine-nucleo-f446re.zip").read("manifest.json").lower()
    assert b"zig" in manifest
    assert b"unicorn" in manifest

    (firmware,) = re.findall(r"```c\n(.*?)```", notebook.cells[-1].source, re.DOTALL)
    row = ", ".join(map(str, load_wine().data[-1]))
    filled = firmware.replace("sample[", f"memcpy(sample, (float[]){{{row}}}, 52);\nsample[")
    includes = '#include <stdio.h>\n#include <string.h>\n#include "wine.h"\n'
    (cli.home / "main.c").write_text(f"{includes}int main(void) {{\n{filled}}}\n")
    sources = list((cli.home / "wine-cmake" / "src").glob("*.c"))
    build = [shutil.which("gcc"), "-Iwine-cmake/include", "main.c", *sources, "-lm"]
    subprocess.run(build, cwd=cli.home, check=True)
    assert subprocess.check_output([cli.home / "a.out"]) == b"third grower\n"


@pytest.mark.slow
def test_an_interrupt_stops_the_job_and_the_kernel_compiles_again(cli: Cli) -> None:
    (cli.home / "net.onnx").write_bytes(small_onnx().SerializeToString())
    shutil.copy(ROOT / "examples" / "digits" / "digits.onnx", cli.home)
    compilers = plugin(cli.home / "plugin", "compiling")
    environment = cli.environment | {"TINYMLAAS_COMPILERS": str(compilers)}
    manager, kernel = start_new_kernel(SECONDS, env=environment, cwd=str(cli.home))

    def read_messages(request: str):
        while True:
            message = kernel.get_iopub_msg(timeout=SECONDS)
            kind, content = message["msg_type"], message["content"]
            is_own = message["parent_header"].get("msg_id") == request
            if is_own and content.get("execution_state") == "idle":
                return
            if kind not in ("status", "execute_input"):
                yield kind, content

    def compile_net(arguments: str, model: str = "net.onnx"):
        call = f"tinymlaas.compile({model!r}, 'nucleo-f446re', {arguments})"
        return read_messages(kernel.execute(f"import tinymlaas; {call}"))

    try:
        family, shown = Family(manager.provisioner.pid), []
        messages = compile_net("compiler='endless'")
        for message in messages:
            shown.append(message)
            if "sleep 1017 " in family.look() and "candidates" in str(message):
                break
        manager.interrupt_kernel()
        first, *updates, (kind, error) = [*shown, *messages]
        assert first[0] == "display_data"
        assert {each for each, _ in updates} == {"update_display_data"}
        assert updates[-1][1]["data"]["text/plain"].startswith("Interrupted after ")
        assert (kind, error["ename"]) == ("error", "KeyboardInterrupt")
        assert eventually(lambda: "sleep 1017 " not in family.living())

        *_, (kind, error) = compile_net("compiler='native', flash_size='4k'", "digits.onnx")
        assert error["traceback"][0].startswith("Rejection: the model misses ")
        assert "'tinymlaas fit digits.onnx'" in error["traceback"][-1]
        *_, (kind, result) = compile_net("compiler='native'")
        assert "yes, on nucleo-f446re" in result["data"]["text/html"]
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)
