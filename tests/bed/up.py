"""Keeps a cluster running until Ctrl-C, for experiments."""

import argparse
import contextlib
import signal
from pathlib import Path

from cluster import PROBE_IMAGE, Cluster
from servers import Bed

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with swarmd and swarmctl")
    parser.add_argument("kind", choices=["oci", "docker", "stock"])
    arguments = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt), Bed(arguments.programs) as bed:
        Cluster(bed, arguments.kind).start()
        for server in bed.servers:
            print(f"{server.address:16}{server.directory}/enter [COMMAND]")
        print(f"The logs are beside these scripts. Try the image {PROBE_IMAGE}.", flush=True)
        signal.pause()
