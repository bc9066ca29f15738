"""Runs each case with each package. `run` starts it."""

import argparse
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hosts
import publishing
import secrecy
import settings
import working
from application import LANGUAGES
from harness.failures import Failure
from harness.scripts import exit_on_sigterm, new_folder
from installation import start_cluster
from stage import POLICY, PlainCluster, Shared, Stage

CASES = [*hosts.CASES, *secrecy.CASES, *working.CASES, *publishing.CASES, *settings.CASES]
# The language `blocking` has no worker of its own.
WORKERS_CASES = [*hosts.CASES, *working.CASES]

# Most of them wait for timers.
CASES_AT_ONCE = 12


def passes(shared: Shared, language: str, case: Callable[[Stage], None]) -> bool:
    began = time.monotonic()
    try:
        with Stage(shared, language, case.__name__) as stage:
            case(stage)
    except (Failure, OSError, subprocess.SubprocessError) as failure:
        print(f"FAIL {language:6} {case.__name__}: {failure}\n", end="")
        return False
    print(f"ok   {language:6} {case.__name__}, {time.monotonic() - began:.0f} s\n", end="")
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/clients/run")
    for name in "program", "installed":
        parser.add_argument(name, type=lambda text: Path(text).resolve())
    parser.add_argument("names", nargs="*", help="only these languages or cases")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - {*LANGUAGES, *(case.__name__ for case in CASES)}:
        parser.error(f"there is no language or case {unknown.pop()}")
    languages = [language for language in LANGUAGES if language in arguments.names] or LANGUAGES
    cases = [case for case in CASES if case.__name__ in arguments.names] or CASES

    exit_on_sigterm()
    folder = new_folder(None, "clients")
    secured = start_cluster(arguments.program, folder)
    (folder / "policy.toml").write_text(POLICY)
    publishing.add_names(folder / "hosts")
    flags = [f"-policy-file={folder}/policy.toml", "--", "-msg-timeout=20s"]
    plain = PlainCluster(arguments.program, folder / "cluster.log", *flags)
    guarded = secrecy.start_nodes(arguments.program, folder)
    shared = Shared(arguments.program, arguments.installed, folder, plain, guarded)
    rows = [(language, case) for case in cases for language in languages]
    rows = [(language, case) for language, case in rows if language != "blocking" or case not in WORKERS_CASES]
    with ThreadPoolExecutor(CASES_AT_ONCE) as pool:
        runs = [pool.submit(passes, shared, language, case) for language, case in rows]
        failed = [run.result() for run in runs].count(False)
    if failed:
        print(f"FAIL clients: {failed} of {len(runs)} cases\n  the logs are in {folder}")
        return 1
    plain.stop()
    for node in [*secured, *guarded.values()]:
        node.kill()
    shutil.rmtree(folder)
    print(f"all {len(runs)} cases passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
