"""The images that the node runs: built once, kept between runs, and served to it by digest."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.integration.deploy.images.buildah import Builder
from tests.support.project.project import ROOT
from tinymlaas.system import files, guardian

CACHE = Path(os.environ.get("TINYMLAAS_TEST_LAYERS") or ROOT / ".cache" / "image-layers")
_LAYOUT = CACHE / "oci"
_PORT = 5000  # in the node's network; containerd pulls from localhost without TLS
SERVERS = Path(__file__).with_name("servers")


def our_images(checkout: Path) -> dict[str, str]:
    """Build the images of a checkout's scheduler, `prepare`, `native` and `tvm`, by their names."""
    with _wheel(checkout) as wheel:
        return {
            f"tinymlaas/{name}": _image(name, checkout / "deploy" / "images", {"wheel": wheel})
            for name in ("scheduler", "worker-prepare", "worker-tvm")
        }


def vendor_images(trees: Mapping[str, Path], prebuild: str) -> dict[str, str]:
    """Build the images of the pools that have a source tree in `trees`, by their names."""
    folder = ROOT / "deploy" / "images"
    with _wheel(ROOT) as wheel:
        contexts = {"wheel": wheel, **trees}
        return {
            f"tinymlaas/{name}": _image(name, folder, contexts, TFLM_PREBUILD=prebuild)
            for name in (f"worker-{pool}" for pool in trees)
        }


@contextlib.contextmanager
def _wheel(checkout: Path) -> Iterator[Path]:
    with guardian.scratch_folder("wheel") as folder:
        build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder]
        subprocess.run(build, cwd=checkout, check=True, capture_output=True)
        yield folder


def other_images() -> dict[str, str]:
    """Build the stand-ins for the images of RabbitMQ, SeaweedFS and a pod's sandbox."""
    with guardian.scratch_folder("weed") as weed:
        shutil.copy(Path(sys.executable).with_name("weed"), weed)
        return {
            "pause": _image("pause", SERVERS, {}),
            "rabbitmq": _image("rabbitmq", SERVERS, {}),
            "seaweedfs": _image("seaweedfs", SERVERS, {"weed": weed}),
        }


def _image(name: str, folder: Path, contexts: Mapping[str, Path], **arguments: str) -> str:
    """Return the image's reference. It is built only if a file that goes into it has changed."""
    trees = (path for context, path in contexts.items() if context != "wheel")
    stem = f"{name}-{_hashed([folder, *trees])}"
    known = CACHE / f"{stem}-{_hashed(contexts.values())}.digest"
    builder, file = Builder(CACHE), folder / "Dockerfile"
    with files.lock_folder(CACHE):
        if not known.exists():
            earlier = next(CACHE.glob(f"{stem}-*.digest"), None)
            if earlier and "wheel" in contexts:
                digest = _with_layer(earlier.read_text(), _our_layer(name, file, contexts))
            else:
                digest = builder.export(_LAYOUT, file, contexts, IMAGE=name, **arguments)
            known.write_text(digest)
    return f"localhost:{_PORT}/{name}@{known.read_text()}"


def _hashed(folders: Iterable[Path]) -> str:
    paths = (path for folder in folders for path in sorted(folder.rglob("*")))
    digest = hashlib.sha256()
    for path in (each for each in paths if each.is_file() and each.suffix != ".pyc"):
        digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:16]


def _our_layer(name: str, file: Path, contexts: Mapping[str, Path]) -> bytes:
    """Build only the Dockerfile's stage `ours`, and return what `COPY --from=ours` would add."""
    builder = Builder(CACHE)
    image = name if name == "scheduler" else "worker-tvm"  # the stage is the same for all workers
    with contextlib.closing(builder):
        stage = builder.build(file, contexts, "--target=ours", IMAGE=image)
        tar = ["tar", "--create", "--sort=name", "--directory", stage.root / "ours", "opt"]
        return subprocess.run(tar, capture_output=True, check=True).stdout


def _with_layer(image: str, layer: bytes) -> str:
    """Return the digest of `image` with `layer` in the place of its layer with our package.

    Buildah would reuse the other layers too, but it reads gigabytes several times to find that out.
    """
    manifest = json.loads(_blob(image).read_bytes())
    config = json.loads(_blob(manifest["config"]["digest"]).read_bytes())
    steps = [step["created_by"] for step in config["history"] if not step.get("empty_layer")]
    (ours,) = (n for n, step in enumerate(steps) if re.search(r"COPY \S+ in /opt *$", step))
    manifest["layers"][ours] |= _stored(layer)
    config["rootfs"]["diff_ids"][ours] = manifest["layers"][ours]["digest"]
    manifest["config"] |= _stored(json.dumps(config).encode())
    return _stored(json.dumps(manifest).encode())["digest"]


def _blob(digest: str) -> Path:
    return _LAYOUT / "blobs" / digest.replace(":", "/")


def _stored(content: bytes) -> dict[str, Any]:
    """Add a blob to the layout, and return its descriptor."""
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    files.replace(_blob(digest), content, CACHE)
    return {"digest": digest, "size": len(content)}


class _Pulls(BaseHTTPRequestHandler):
    """The two requests of the OCI distribution specification that a pull by digest needs."""

    def do_HEAD(self) -> None:
        self._headers()

    def do_GET(self) -> None:
        if blob := self._headers():
            with blob.open("rb") as file:
                self.connection.sendfile(file)

    def _headers(self) -> Path | None:
        asked = re.fullmatch(r"/v2/[\w-]+/(manifests|blobs)/(sha256:[0-9a-f]{64})", self.path)
        blob = _blob(asked[2]) if asked else None
        if not (asked and blob and blob.exists()):
            self.send_error(HTTPStatus.NOT_FOUND)
            return None
        self.send_response(HTTPStatus.OK)
        if asked[1] == "manifests":
            self.send_header("Content-Type", "application/vnd.oci.image.manifest.v1+json")
        self.send_header("Content-Length", str(blob.stat().st_size))
        self.end_headers()
        return blob

    def log_message(self, *_: object) -> None:
        pass


@contextlib.contextmanager
def serving() -> Iterator[None]:
    """Serve all images that were built, on the loopback of the current network namespace."""
    with ThreadingHTTPServer(("127.0.0.1", _PORT), _Pulls) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
