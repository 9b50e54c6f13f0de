"""All cases, and their results on Skep where those differ."""

from . import data, networks, notices, runs, settings
from .differences import DIFFERENCES

CASES = data.CASES | runs.CASES | networks.CASES | settings.CASES | notices.CASES
ON_SKEP = notices.PROBES | {name: probes for it in DIFFERENCES for name, probes in it.cases.items()}
