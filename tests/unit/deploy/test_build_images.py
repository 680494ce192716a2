"""What `make images` asks of an engine, and what it refuses before any build.

The engine is a script that records its arguments. tests/integration/deploy/compose/ has real ones.
"""

import pytest

from deploy import base_image, build_images
from deploy.engines import ContainerEngine, find_engine
from tinymlaas.contract.errors import UsageError
from tinymlaas.workers.compilers import registry

DIGEST = f"sha256:{64 * 'a'}"
# `docker inspect` and `podman inspect` print a list of images; Debian's is known once it is pulled.
ENGINE = f"""#!/bin/sh
echo "$*" >>"$0.calls"
case $1 in
  info) exit ${{INFO_STATUS:-0}} ;;
  pull) [ -z "$OFFLINE" ] || {{ echo "no route to the registry" >&2; exit 1; }}; : >"$0.pulled" ;;
  inspect) [ -e "$0.pulled" ] && echo '[{{"RepoDigests": ["debian@{DIGEST}"]}}]' ;;
esac
"""


@pytest.fixture
def docker(tmp_path, monkeypatch):
    """Return a function for the calls of the only engine on the PATH."""
    program = tmp_path / "docker"
    program.write_text(ENGINE)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    for name in ("ENGINE", "BASE_IMAGE", "REGISTRY", "TAG", "CMSIS_NN", "TFLM"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(f"TINYMLAAS_{name}_ROOT", raising=False)
    monkeypatch.setattr(build_images, "_build_wheel", lambda scratch: scratch)
    (tmp_path / "docker.calls").touch()
    return lambda: (tmp_path / "docker.calls").read_text().splitlines()


def test_a_build_needs_no_setting_and_pushes_nothing(docker, capsys):
    assert build_images.main(["scheduler"]) == 0
    *_, build = docker()
    assert build.startswith("buildx build --load ")
    for option in (f"BASE_IMAGE=debian@{DIGEST}", "CMSIS_NN_TREE=", "TFLM_TREE="):
        assert f"--build-arg={option}" in build.split()
    assert "--tag=localhost/tinymlaas/scheduler:dev" in build.split()
    assert "push" not in str(docker())
    assert DIGEST in capsys.readouterr().out


def test_a_changed_tree_changes_an_argument_of_the_build(docker, tmp_path, monkeypatch):
    header = tmp_path / "sdk" / "Include" / "arm_nnfunctions.h"
    header.parent.mkdir(parents=True)
    monkeypatch.setenv("CMSIS_NN", str(tmp_path / "sdk"))
    arguments = []
    for text in ("old", "old", "newer"):
        if not header.exists() or header.read_text() != text:
            header.write_text(text)
        assert build_images.main(["scheduler"]) == 0
        assert f"--build-context=cmsis-nn={tmp_path / 'sdk'} " in docker()[-1]
        arguments += [word for word in docker()[-1].split() if "CMSIS_NN_TREE=" in word]
    assert arguments[0] == arguments[1] != arguments[2]


@pytest.mark.parametrize(
    ("names", "variables", "message"),
    [
        (["worker-tmv"], {}, "no image is called worker-tmv"),
        ([], {"ENGINE": "rkt"}, "write one of docker, podman, buildah"),
        ([], {"INFO_STATUS": "1"}, "'docker info' fails; podman is not installed"),
        ([], {"REGISTRY": "https://example.com"}, "REGISTRY=https://example.com: write it like"),
        ([], {"TAG": "1.0+x"}, "TAG=1.0+x: use letters"),
        ([], {"TFLM": "/no/such/tree"}, "TFLM=/no/such/tree is not a TFLM source tree"),
        ([], {"OFFLINE": "1"}, "no route to the registry\nerror: set BASE_IMAGE"),
        ([], {"BASE_IMAGE": "debootstrap"}, "needs podman or buildah"),
    ],
)
def test_a_mistake_is_named_before_any_build(
    docker, monkeypatch, capsys, names, variables, message
):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert build_images.main(names) == 2
    assert message in capsys.readouterr().err
    assert not [call for call in docker() if call.startswith("buildx build")]


def test_a_docker_without_its_daemon_gives_way_to_podman(docker, tmp_path, monkeypatch):
    monkeypatch.setenv("INFO_STATUS", "1")
    (tmp_path / "podman").write_text("#!/bin/sh\n")
    (tmp_path / "podman").chmod(0o755)
    assert find_engine() == ContainerEngine("podman")


def test_a_chosen_base_is_never_replaced_by_another(docker, tmp_path, monkeypatch):
    monkeypatch.setenv("OFFLINE", "1")
    for name in ("podman", "debootstrap"):
        (tmp_path / name).symlink_to(tmp_path / "docker")
    with pytest.raises(UsageError, match="no route"):
        base_image.find_base_image(ContainerEngine("podman"), "mirror.example.com/debian:12")


@pytest.mark.parametrize(
    ("pool", "kernels", "variable"),
    [("tflm", "reference", "TFLM"), ("cmsis-nn", "arm", "CMSIS_NN")],
)
def test_a_pool_without_its_tree_is_not_said_to_verify(docker, pool, kernels, variable):
    description = registry.discover().get(pool).describe()
    lines = dict(line.split(maxsplit=1) for line in build_images.describe_pool(description))
    assert lines[f"{pool}/source"].endswith("cannot run or verify")
    assert lines[f"{pool}/{kernels}"] == f"nothing: no source tree: build it with {variable}=FOLDER"
