"""Lives many seeded lives: ``python -m tests.integration.devices.lives --lives 1000``."""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.integration.devices.lives.device import list_chips
from tests.integration.devices.lives.life import BrokenProperty
from tests.integration.devices.lives.product import Product
from tests.integration.devices.lives.story import live


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lives", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=0, help="of the first life")
    parser.add_argument("--agent", metavar="COMMIT", help="take the agent of that commit")
    arguments = parser.parse_args()
    failures = Counter[str]()
    with tempfile.TemporaryDirectory() as folder:
        os.environ["TINYMLAAS_STORE"] = f"{folder}/store"
        os.environ["TINYMLAAS_KEYS"] = f"{folder}/keys"
        with_weights = Product(Path(tempfile.mkdtemp(dir=folder)), updatable=True)
        with_code = Product(Path(tempfile.mkdtemp(dir=folder)), updatable=False)
        firmwares = {
            product: product.build_with_agent_of(arguments.agent)
            if arguments.agent
            else product.firmware
            for product in (with_weights, with_code)
        }
        if None in firmwares.values():
            parser.error(f"git does not have the agent of {arguments.agent}")
        for seed in range(arguments.seed, arguments.seed + arguments.lives):
            product = with_weights if seed % 2 else with_code
            try:
                live(product, firmwares[product], seed)
            except BrokenProperty as broken:
                failures[str(broken)] += 1
                print(*broken.__notes__, f"FAILED: {broken}\n", sep="\n", flush=True)
    print(f"{arguments.lives} lives on {len(list_chips())} layouts: {failures.total()} failed")
    for name, count in failures.most_common():
        print(f"{count:6} {name}")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
