"""Notices a kind of finding that no test causes in a real cluster."""

import re

from registry import HERE

ROOT = HERE.parents[1]
SENTENCE = r'format!\(\s*("(?:the|each|tasks|revision|a run|\{node\}) .*?")'
# The files that describe problems, and a pattern for the code in them that does.
SOURCES = {
    "client/src/doctor/*.rs": r"(?:problem: |\(problem, consequence\) =|push\(warn\()(.*?)(?:consequence|remedy|\)\);)",
    **{f"client/src/doctor/{name}.rs": SENTENCE for name in ["deploys", "jobs", "machine", "members", "services"]},
    "agent/network/src/driver/report.rs": r'\badd\(\s*(?:format!\(\s*)?(".*?")',
    "agent/network/src/networks/paths.rs": r'\(\s+format!\((".*?")',
    "manager/src/overlays/gossip.rs": r'text(?::| =) format!\(\s*(".*?")',
}
# The texts that a test need not have, with the reason.
EXCEPTIONS = {
    "the nodes run different versions": "test_upgrades.py has it, with earlier releases",
    "these services are not bound to their volumes": "test_upgrades.py has it, with earlier releases",
    "the schedule of the job": "test_upgrades.py has it, with earlier releases",
    "cannot encrypt networks": "test_encryption.py has it, on a kernel with WireGuard",
    "would send no notifications to": "test_upgrades.py has it, with earlier releases",
    "no manager runs the proxy for HTTPS": "test_domains.py has it, with Traefik",
    "the proxy for HTTPS does not publish port 443 yet": "test_switch.py has it",
    "uses another stack's middleware": "test_protection.py has it, with Traefik",
    "runs another stack's image": "test_protection.py has it",
    "the container": "test_data.py has it, with a Docker engine",
    "a failover has renamed the stale copy of": "test_data.py has it",
    "that no task sees": "test_existing_data.py has it",
    "the adoption of the Compose project": "test_adoption.py has it",
    "because it could write to": "test_adoption.py has it",
    "the backups leave out": "test_restore.py has it",
    "has frozen its tasks for": "no test can hit the time between two thirds and all of a pause; a test in Rust has it",
    "is damaged": "test_data.py has it",
    "the data of the volume": "test_data.py has it",
    "does not isolate the stacks behind the proxy": "only an earlier release creates it; a test in Rust has it",
    "the certificate of the manager": "a manager with the key of the CA mends it first; a test in Rust has it",
    "so the next one was skipped": "it takes ten minutes; a test in Rust has it",
    "of a restore has existed for over an hour": "it takes an hour; a test in Rust has it",
    "has missed a scheduled run while the cluster had no leader": "a test in Rust has it",
}


def phrases() -> set[str]:
    """Returns the longest fixed part of the text of each problem."""
    found = set()
    for files, pattern in SOURCES.items():
        code = "".join(it.read_text() for it in ROOT.glob(files) if it.name not in ("tests.rs", "finding.rs"))
        texts = re.findall(r'"([^"]*)"', "".join(re.findall(pattern, code, re.DOTALL)))
        assert texts, f"the pattern for {files} is outdated"
        # Consequences end with a full stop, and remedies have a command.
        problems = [it for it in texts if not it.endswith(".") and "swarmctl" not in it]
        found |= {max(re.split(r"\{.*?\}|[:,] ", it), key=len).strip() for it in problems}
    return found


def test_each_kind_of_finding_has_a_test() -> None:
    tests = "".join(it.read_text() for it in HERE.glob("test_doctor_*.py") if it.stem != __name__)
    assert {it for it in phrases() if it not in tests} == set(EXCEPTIONS)
