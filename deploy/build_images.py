"""Builds container images into the local engine's store: ``make images``.

Without names it builds those of a default farm. Variables say how: docs/reference/containers.md.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import tinymlaas
from deploy.base_image import find_base_image
from deploy.engines import DOCKER, ContainerEngine, capture, find_engine
from scripts.image_locks import IMAGES, ROOT
from tinymlaas.contract.compiler_names import CMSIS_NN_SOURCE, TFLM_SOURCE
from tinymlaas.contract.errors import Failure, TinymlaasError, ToolchainError, UsageError
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.workers.compilers.source_trees import arm_tree
from tinymlaas.workers.compilers.tflm import source_tree

FARM_IMAGES = ("scheduler", "worker-prepare", "worker-tvm", "worker-tflm", "worker-cmsis-nn")
# No registry is asked for an image of this name, except one on the same machine.
LOCAL_REGISTRY = "localhost/tinymlaas"
LOCAL_TAG = "dev"
_CONTEXT = ROOT / "deploy" / "images"
# The variable that names each source tree, by the name of its pool and build context.
_TREE_VARIABLES = {"cmsis-nn": "CMSIS_NN", "tflm": "TFLM"}
_SHARED_IMAGES = {"worker-tvm": ("native", "tvm")}
_PIP_VARIABLES = ("PIP_INDEX_URL", "PIP_DEFAULT_TIMEOUT")


def main(arguments: Sequence[str] | None = None) -> int:
    """Build the images, and say what their pools can do; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.build_images", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="IMAGE", help=f"all, or {', '.join(IMAGES)}")
    names = parser.parse_args(arguments).names or FARM_IMAGES
    try:
        if unknown := sorted({*names} - {*IMAGES, "all"}):
            raise UsageError(f"no image is called {unknown[0]}; there are: {', '.join(IMAGES)}")
        references = {name: _reference(name) for name in (IMAGES if "all" in names else names)}
        build_images(find_engine(), references)
    except TinymlaasError as error:
        for reason in error.reasons:
            print(f"error: {reason}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
    except KeyboardInterrupt:
        return 130
    return 0


def _reference(name: str) -> str:
    """Return the full name of one of our images, by the variables ``REGISTRY`` and ``TAG``.

    Raises:
        UsageError: they make no valid name.
    """
    registry = os.environ.get("REGISTRY") or LOCAL_REGISTRY
    tag = os.environ.get("TAG") or LOCAL_TAG
    if not re.fullmatch(r"[a-z0-9][a-z0-9._:-]*(/[a-z0-9._-]+)*", registry):
        raise UsageError(f"REGISTRY={registry}: write it like registry.example.com/tinymlaas")
    if not re.fullmatch(r"\w[\w.-]{0,127}", tag, re.ASCII):
        raise UsageError(f"TAG={tag}: use letters, digits, '_', '.' and '-'")
    return f"{registry}/{name}:{tag}"


def build_images(engine: ContainerEngine, references: Mapping[str, str]) -> None:
    """Build images, and print what each pool can do. `references` has each one's full name.

    Raises:
        Failure: a build has failed.
        UsageError: a variable is wrong, or the engine cannot build.
    """
    trees = _find_trees()
    if engine.name == DOCKER and not engine.succeeds("buildx", "version"):
        raise UsageError("Docker needs its plugin buildx to build these images: install it")
    base_image = find_base_image(engine, os.environ.get("BASE_IMAGE", ""))
    print(f"Building with {engine.name} on {base_image}", flush=True)
    with tempfile.TemporaryDirectory() as scratch:
        options = [
            *(("buildx", "build", "--load") if engine.name == DOCKER else ("build", "--layers")),
            f"--build-arg=BASE_IMAGE={base_image}",
            f"--build-arg=VERSION={tinymlaas.__version__}",
            f"--build-arg=TFLM_PREBUILD={os.environ.get('TFLM_PREBUILD', '')}",
            f"--build-context=wheel={_build_wheel(Path(scratch))}",
            *_tree_options(trees, Path(scratch)),
            *_pip_options(Path(scratch)),
        ]
        for name, reference in references.items():
            command = [engine.name, *options, f"--build-arg=IMAGE={name}", f"--tag={reference}"]
            if name != "private-farm":  # the other images' Python packages are locked for amd64
                command.append("--platform=linux/amd64")
            if subprocess.run([*command, _CONTEXT], check=False).returncode:
                raise Failure(f"{engine.name} could not build {name}; its reason is above")
    print("\nBuilt:", *references.values(), sep="\n  ")
    lines = [line for name in references for line in _describe(engine, name, references[name])]
    if lines:
        print("\nWhat each pool gives:", *lines, sep="\n  ")


def describe_pool(description: CompilerDescription) -> Iterator[str]:
    """Yield a line for each of a compiler's kernel libraries."""
    pool, unavailable = description.name, description.unavailable
    for kernels in dict.fromkeys([*description.all_kernels, *unavailable]):
        if kernels in unavailable:
            result = f"nothing: {unavailable[kernels]}"
        elif kernels in (TFLM_SOURCE, CMSIS_NN_SOURCE):
            result = "source code for the library in your SDK, which the farm cannot run or verify"
        else:
            result = "modules that the farm runs and verifies"
        # A worker's advice names its own variables, which do not reach into a finished image.
        result = re.sub(r"set TINYMLAAS_(\w+)_ROOT", r"build it with \1=FOLDER", result)
        yield f"{f'{pool}/{kernels}':<18} {result}"


def _describe(engine: ContainerEngine, name: str, reference: str) -> Iterator[str]:
    """Ask a worker's image what its compilers can do."""
    if not name.startswith("worker-") or name == "worker-prepare":
        return
    command = ("python", "-m", "tinymlaas", "compilers", "--json")
    answer = json.loads(engine.run_in_image(reference, *command))
    compilers = [*answer["compilers"], *answer.get("for_accelerators", ())]
    descriptions = {entry["description"]["name"]: entry["description"] for entry in compilers}
    for pool in _SHARED_IMAGES.get(name, [name.removeprefix("worker-")]):
        if pool not in descriptions:
            reason = answer["unavailable"].get(pool, "see 'tinymlaas compilers' in it")
            raise Failure(f"the compiler {pool} does not work in the image {name}: {reason}")
        description = json.dumps(descriptions[pool])
        yield from describe_pool(CompilerDescription.model_validate_json(description))


def _find_trees() -> dict[str, Path]:
    """Return the roots of the source trees that the variables name, as a worker would find them.

    Raises:
        UsageError: a variable names a folder without a tree.
    """
    long_names = {name: f"TINYMLAAS_{name}_ROOT" for name in _TREE_VARIABLES.values()}
    renamed = {name: long_name for name, long_name in long_names.items() if os.environ.get(name)}
    variables = {**os.environ, **{renamed[name]: os.environ[name] for name in renamed}}
    try:
        trees = {
            "cmsis-nn": arm_tree.configured_tree(variables),
            "tflm": source_tree.configured_tflm_tree(variables),
        }
    except ToolchainError as error:
        reason = str(error)
        for name, long_name in renamed.items():
            reason = reason.replace(long_name, name)
        raise UsageError(reason) from error
    return {name: tree.root for name, tree in trees.items() if tree}


def _tree_options(trees: Mapping[str, Path], scratch: Path) -> Iterator[str]:
    empty_folder = scratch / "no-tree"
    empty_folder.mkdir()
    for name, variable in _TREE_VARIABLES.items():
        yield f"--build-context={name}={trees.get(name, empty_folder)}"
        yield f"--build-arg={variable}_TREE={_tree_digest(trees[name]) if name in trees else ''}"


def _tree_digest(root: Path) -> str:
    """Return a digest that changes whenever a file of the tree does."""
    digest = hashlib.sha256()
    for path in sorted(root.rglob("*")):
        if path.is_file():
            status = path.stat()
            digest.update(os.fsencode(f"{path}:{status.st_size}:{status.st_mtime_ns}\n"))
    return digest.hexdigest()[:16]


def _build_wheel(scratch: Path) -> Path:
    folder = scratch / "wheel"
    capture([sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", folder, ROOT])
    return folder


def _pip_options(scratch: Path) -> Iterator[str]:
    """Give the build this shell's package index and CA certificates, as secrets of no layer."""
    # pip names each variable after its option: PIP_SOME_OPTION sets some-option.
    settings = {
        variable.removeprefix("PIP_").lower().replace("_", "-"): os.environ.get(variable)
        for variable in _PIP_VARIABLES
    }
    if certificates := os.environ.get("PIP_CERT"):
        settings["cert"] = "/run/secrets/pip-ca.crt"
        yield f"--secret=id=pip-ca.crt,src={certificates}"
    lines = [f"{key} = {value}\n" for key, value in settings.items() if value]
    (scratch / "pip.conf").write_text("".join(["[global]\n", *lines]), encoding="utf-8")
    yield f"--secret=id=pip.conf,src={scratch / 'pip.conf'}"


if __name__ == "__main__":
    sys.exit(main())
