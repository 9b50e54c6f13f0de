"""The command line."""

import argparse
import sys
import time
from pathlib import Path

from registry import CACHE

import apps
from apps.run import Run

parser = argparse.ArgumentParser("apps", description=apps.__doc__, formatter_class=argparse.RawTextHelpFormatter)
parser.add_argument("programs", type=Path, help="directory with swarmd and swarmctl")
parser.add_argument("projects", type=Path, help="directory with the projects")
parser.add_argument("names", nargs="*", help="the projects to run; by default all")
parser.add_argument("--kind", default="oci", help="kind of the nodes")
parser.add_argument("--logs", type=Path, default=CACHE.parent / "apps", help="directory for the logs")
parser.add_argument("--dry-run", action="store_true", help="only plan each deploy; the logs have the warnings")
parser.add_argument("--keep", action="store_true", help="after a failure, keep the servers running until Ctrl-C")
arguments = parser.parse_intermixed_args()

available = sorted(path.name for path in arguments.projects.glob("[!.]*") if path.is_dir())
if unknown := set(arguments.names).difference(available):
    parser.error(f"{arguments.projects} has no project {', '.join(sorted(unknown))}")
names = arguments.names or available
arguments.logs.mkdir(parents=True, exist_ok=True)
passed = 0
for name in names:
    start = time.monotonic()
    with (arguments.logs / f"{name}.log").open("w") as log:
        run = Run(arguments.projects.resolve() / name, log)
        run.execute(arguments.programs, arguments.kind, only_plan=arguments.dry_run, keep=arguments.keep)
    passed += not run.has_failed
    print(f"{name} {'FAILED' if run.has_failed else 'passed'} in {time.monotonic() - start:.0f} s", flush=True)
print(f"{passed} of {len(names)} projects passed. The logs are in {arguments.logs}.")
sys.exit(passed < len(names))
