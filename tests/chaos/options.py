"""What the command lines of `run`, `damage`, `replace-all` and `fleet` have in common."""

import argparse
import random
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path


def parser(description: str | None, optional: Sequence[str]) -> argparse.ArgumentParser:
    it = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    it.add_argument("program", type=lambda text: Path(text).resolve(), help="a build of grapevine")
    it.add_argument("--seed", type=lambda text: int(text, 0), default=random.randrange(1 << 32), help="default: any")
    it.set_defaults(without=[])
    if optional:
        it.add_argument("--without", nargs="+", action="extend", choices=optional, metavar="WHAT",
                        help=f"leaves out: {', '.join(optional)}")  # fmt: skip
    it.add_argument("--out", type=Path, help="where logs and data stay after a failure (default: the temporary folder)")
    return it


def print_failure(
    where: str, violations: Sequence[str], folder: Path, arguments: argparse.Namespace, flag: str
) -> None:
    """.ci/nightly looks for the lines that begin with FAIL and repro."""
    kinds = [violation.partition(":")[0] for violation in violations]
    print(f"FAIL seed {arguments.seed}, {where}: {', '.join(f'{n} {kind}' for kind, n in Counter(kinds).items())}")
    shown: Counter[str] = Counter()
    for kind, violation in zip(kinds, violations, strict=True):
        shown[kind] += 1
        if shown[kind] <= 4:
            print(f"  {violation}")
    print(f"  logs, data and ledger.txt are in {folder}")
    without = f" --without {' '.join(arguments.without)}" if arguments.without else ""
    print(f"repro: {sys.argv[0]} {arguments.program} --seed {arguments.seed} {flag}{without}", flush=True)
