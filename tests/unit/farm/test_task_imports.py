"""A task's process finds done what all tasks of its worker need."""

from __future__ import annotations

import json
import os
import subprocess
import sys

from tests.support.project.project import ROOT

CODE = """
import json, sys, threading
from tinymlaas.module import source_digest
source_digest._SETTLING_NS = -10**9  # the tree may just have been edited
source_digest._NOTES = source_digest.Path("/dev/null/read-only")
events = []
sys.addaudithook(lambda name, arguments: events.append((name, str(arguments[:1]))))

import tinymlaas.workers.compilers.native.plugin, tinymlaas.farm.task_imports
starts = ("socket.connect", "subprocess.Popen")  # ctypes asks ldconfig, and waits for it
shared = [what for name, what in events if name in starts and "ldconfig" not in what]
threads = threading.active_count()

from tinymlaas.module.materials import installed_versions
from tinymlaas.storage.s3_client import S3ClientFactory
from tinymlaas.workers.compilers.registry import load_single_compiler
events.clear()
source_digest.service_digest()
load_single_compiler("native").describe()
installed_versions({"numpy", "onnx"})
S3ClientFactory("http://127.0.0.1:9", None).client()
print(json.dumps([shared, threads, [what for name, what in events if name == "open"]]))
"""


def test_a_task_reads_no_sources_and_no_package_versions() -> None:
    keys = {"AWS_ACCESS_KEY_ID": "nobody", "AWS_SECRET_ACCESS_KEY": "secret"}
    output = subprocess.check_output([sys.executable, "-c", CODE], cwd=ROOT, env=os.environ | keys)
    shared, threads, opened = json.loads(output)
    assert (shared, threads) == ([], 1), "all tasks would share them"
    assert [path for path in opened if ".aws" not in path] == []
