"""Starts a whole farm, has service.py send it jobs, kills a busy worker, and stops the farm."""

import argparse
import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

SOURCE_TREES = {
    "cmsis-nn": ("CMSIS-NN", "TINYMLAAS_CMSIS_NN_ROOT"),
    "tflm": ("TFLM", "TINYMLAAS_TFLM_ROOT"),
}
METRICS = (
    "tinymlaas_jobs_accepted_total",
    "tinymlaas_jobs_ended_total",
    "tinymlaas_compile_seconds_count",
    "tinymlaas_pool_workers",
)
# A line with which `farm up` announces a worker.
NATIVE_WORKER = re.compile(r"(worker native\S*) +pid (\d+), (\S+)")
POLL_SECONDS = 0.2


def choose_pools():
    """Return the pools to start, and say how to add those that lack their source tree."""
    named = [pool for pool, (_, variable) in SOURCE_TREES.items() if os.environ.get(variable)]
    if missing := [tree for pool, tree in SOURCE_TREES.items() if pool not in named]:
        titles = " and ".join(title for title, _ in missing)
        variables = " ".join(f"{variable}=FOLDER" for _, variable in missing)
        print(f"To race {titles} too, name the sources: {variables} make demo-farm")
    if "tflm" in named:
        print("The first build of TFLM takes several minutes.")
    return ["native=2", "tvm", "prepare=1", *named]


@contextlib.contextmanager
def run_farm(state, pools):
    """Run `tinymlaas farm up`; yield name, process id and metrics URL of each native worker."""
    command = [sys.executable, "-m", "tinymlaas", "farm", "up", "--private", "--state", state]
    command += [f"--pool={pool}" for pool in pools]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as farm:
        try:
            yield NATIVE_WORKER.findall(wait_until_ready(farm))
        finally:
            print("\nStopping the farm")
            farm.terminate()
            farm.communicate()


def wait_until_ready(farm):
    """Show the farm's processes as they start, and return all that it has printed."""
    output = ""
    for line in farm.stdout:
        if line.startswith("ready:"):
            return output
        output += line
        if re.match(r"(RabbitMQ|S3|scheduler|worker [\w-]+|pool (?!prepare)\S+) ", line):
            print(f"  {line}", end="")
    sys.exit(f"The farm did not start:\n{output}")


def read_variables(file):
    words = shlex.split(file.read_text())
    return dict(word.split("=", 1) for word in words if word != "export")


def read_metrics(url, names):
    """Return the lines of these Prometheus metrics whose value is not zero."""
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(url, timeout=60) as answer:
        lines = answer.read().decode().splitlines()
    return [line for line in lines if line.partition("{")[0] in names and float(line.split()[-1])]


def kill_a_busy_worker(workers, service):
    """Kill the first worker that begins a task; return False if the service has ended before."""
    while service.poll() is None:
        for name, pid, url in workers:
            if read_metrics(url, ["tinymlaas_worker_busy"]):
                os.kill(int(pid), signal.SIGKILL)
                print(f"\nKilled {name} (pid {pid}) in the middle of a build, with SIGKILL")
                print("  RabbitMQ delivers its task again, and the farm starts a new worker.")
                return True
        time.sleep(POLL_SECONDS)
    return False


def run_service(variables, workers, output):
    command = [sys.executable, "-m", "examples.farm.service", output]
    with subprocess.Popen(command, env=os.environ | variables) as service:
        try:
            has_killed = kill_a_busy_worker(workers, service)
            if service.wait():
                sys.exit("The demo has failed; the cause is above.")
        finally:
            service.terminate()
    if not has_killed:
        sys.exit("The demo has failed: the jobs ended before a worker could be killed.")


def main():
    parser = argparse.ArgumentParser(prog="python -m examples.farm", description=__doc__)
    parser.add_argument("-o", "--output", default="out/demo-farm", help="where the modules go")
    output = parser.parse_args().output
    sys.stdout.reconfigure(line_buffering=True)  # the service writes between our lines
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    pools = choose_pools()
    print("\nStarting RabbitMQ, an S3 store, the scheduler and the pools of workers")
    with (
        tempfile.TemporaryDirectory(prefix="demo-farm-") as state,
        run_farm(state, pools) as workers,
    ):
        variables = read_variables(Path(state, "env"))
        print("\nPublishing jobs with plain pika (examples/farm/service.py)")
        run_service(variables, workers, output)
        print("\nSome of the scheduler's metrics")
        for line in read_metrics(variables["TINYMLAAS_METRICS_SCHEDULER"], METRICS):
            print(f"  {line}")
    print("  Everything has stopped. For a farm that stays, and its page in the browser, run:")
    command = "  .venv/bin/tinymlaas farm up --private --state farm"
    if os.environ.get("TINYMLAAS_UNSAFE_NO_SANDBOX") == "1":
        command += " --unsafe-no-sandbox\n  Without a sandbox, send it only files that you trust."
    print(command)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
