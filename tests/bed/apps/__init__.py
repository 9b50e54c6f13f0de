"""Deploys the Compose files of applications unchanged on three nodes, and probes them.

    cd tests/bed && python3 -B -m apps PROGRAMS PROJECTS [NAME...]

PROJECTS has a directory NAME for each project, prepared as its README asks. The file NAME.toml beside it says what
the Compose files cannot tell. The file and all of its keys are optional:

    files = ["compose.yaml", "compose.prod.yaml"]
    profiles = ["mail"]
    # Services that exit with 0. Those on whose completion another one depends need no entry.
    one_shots = ["setup"]

    # The VOLUMEs of each image without its tag, or of a service that has only `build`.
    [volumes]
    postgres = ["/var/lib/postgresql/data"]

Each project gets new servers. The driver creates its external objects, and deploys it with stand-ins for its images.
It runs all probes after the deploy, after an update of each service, and after a drain. Then it removes the stack.
The expectations come from `docker-compose config`, which .ci/install/compose installs.

The output has a line `NAME STAGE PROBE: REASON` for each probe that fails. NAME.log has all reasons and all commands.
"""
