"""A real Kubernetes API server with its etcd, on the loopback. It has no nodes or controllers."""

from __future__ import annotations

import contextlib
import json
import secrets
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from tests.integration.deploy.kubernetes.programs import output, program, run


@contextlib.contextmanager
def api_server(folder: Path) -> Iterator[Path]:
    """Start it, and return the administrator's kubeconfig."""
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        clients, peers, port = (each.getsockname()[1] for each in held)
    token, store, config = secrets.token_hex(), f"http://127.0.0.1:{clients}", folder / "kubeconfig"
    (folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    output("openssl", "genrsa", "-out", folder / "key")
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": "apiserver.crt"}
    content = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    config.touch(0o600)
    config.write_text(json.dumps(content))
    commands = {
        "etcd": f"--listen-client-urls={store} --advertise-client-urls={store} --unsafe-no-fsync"
        f" --listen-peer-urls=http://127.0.0.1:{peers}",
        "kube-apiserver": f"--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={port}"
        " --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=."
        " --token-auth-file=tokens --authorization-mode=RBAC --allow-privileged"
        " --service-account-key-file=key --service-account-signing-key-file=key"
        " --service-account-issuer=https://cluster.invalid",
    }
    with contextlib.ExitStack() as stack, (folder / "log").open("w") as log:
        for name, options in commands.items():
            command = [program(name), *options.split()]
            process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)
            stack.callback(stack.enter_context(process).kill)
        deadline = time.monotonic() + 180
        while run("kubectl", "get", "--raw", "/readyz", KUBECONFIG=config).returncode:
            assert time.monotonic() < deadline, (folder / "log").read_text()[-2000:]
            time.sleep(1)
        yield config
