"""Takes many projects through the stages together, so that the servers are rebooted and drained only once."""

import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from subprocess import TimeoutExpired

from waiting import DEADLINE

from .case import Case
from .probes import Probe, Reply, Stage, View
from .targets import PROJECTS, Target

# The number of services above which a project is deployed alone.
LARGE = 100
# The errors of commands, of connections and of the API. Each concerns only one project.
ERRORS = (OSError, AssertionError, TimeoutExpired)


@dataclass
class Project:
    name: str
    case: Case
    probes: list[Probe]
    reply: Reply = field(default=Reply(0, ""))
    # The reason why the project takes no part in further stages.
    obstacle: str = ""
    # The report of each stage so far. It is empty if all probes had their results.
    reports: dict[Stage, str] = field(default_factory=dict)


class Run:
    def __init__(self, target: Target, projects: list[Project]) -> None:
        self.target, self.projects = target, projects

    def enter(self, stage: Stage) -> None:
        """Causes the event of the stage, and gives each of its projects a report."""
        self._each(stage, self._remove, [it for it in self.projects if it.case.last == stage - 1 != Stage.PLAN])
        projects = [it for it in self.projects if stage in it.case.stages()]
        if not projects:
            return
        match stage:
            case Stage.PLAN | Stage.START:
                self._each(stage, self._create, projects)
            case Stage.CRASH:
                self._each(stage, self._crash, projects)
            case Stage.CHANGE:
                self._each(stage, self._change, projects)
            case Stage.REBOOT:
                self.target.reboot()
            case Stage.REDEPLOY:
                self._each(stage, self._remove, projects)
                self._each(stage, self._deploy, projects)
        for project in projects:
            project.reports[stage] = project.obstacle
        for _ in self.target.drains() if stage == Stage.DRAIN else [None]:
            self._settle(stage, [it for it in projects if not it.reports[stage]])

    def _each(self, stage: Stage, action: Callable[[Project, Stage], None], projects: Iterable[Project]) -> None:
        def attempt(project: Project) -> None:
            try:
                action(project, stage)
            except ERRORS as error:
                project.obstacle = f"the stage {stage} has failed: {error}"

        # Beside other deploys, that of a large project would not end within the limit of a command.
        active = [project for project in projects if not project.obstacle]
        for is_large, width in (True, 1), (False, self.target.width):
            with ThreadPoolExecutor(width) as threads:
                list(threads.map(attempt, [it for it in active if (len(it.case.services) > LARGE) == is_large]))

    def _create(self, project: Project, stage: Stage) -> None:
        for name, earlier in project.case.before.items():
            self.target.write(name, earlier)
            reply = self.target.deploy(name, earlier, Stage.START)
            assert reply.code == 0, f"the earlier project {name}: {reply.output}"
        self.target.write(project.name, project.case)
        self._deploy(project, stage)

    def _deploy(self, project: Project, stage: Stage) -> None:
        project.reply = self.target.deploy(project.name, project.case, stage)

    def _change(self, project: Project, stage: Stage) -> None:
        self.target.home.run(f"cd {PROJECTS}/{project.name}\n{project.case.changes}")
        self._deploy(project, stage)

    def _crash(self, project: Project, _: Stage) -> None:
        for container in self.target.containers(project.name):
            if container.state != "starting" and container.service in (project.case.crashes or project.case.services):
                container.kill()

    def _remove(self, project: Project, _: Stage) -> None:
        self.target.remove(project.name, project.case)

    def _settle(self, stage: Stage, projects: list[Project]) -> None:
        """Repeats the probes until all have their results, or until no further project has got them for a while."""

        def observe(project: Project, _: Stage) -> None:
            project.reports[stage] = self._compare(project, stage)

        remaining, progress = projects, time.monotonic()
        while remaining and time.monotonic() < progress + DEADLINE / 2:
            self._each(stage, observe, remaining)
            wrong = [it for it in remaining if it.reports[stage] and stage != Stage.PLAN]
            if len(wrong) < len(remaining):
                progress = time.monotonic()
            else:
                time.sleep(1)
            remaining = wrong
        for project in (it for it in projects if it.reports[stage]):
            project.reports[stage] += f"\n\nThe last deploy:\n{project.reply.output[-2000:]}"
            project.reports[stage] += f"\nThe containers:\n{self.target.describe(project.name)[:2000]}"
            if project.reply.code:
                project.obstacle = f"the deploy of the stage {stage} has failed"

    def _compare(self, project: Project, stage: Stage) -> str:
        """Returns the probes whose results are wrong."""
        try:
            view = View(stage, project.reply, self.target.containers(project.name), self.target.servers)

            def wrong(probes: Iterable[Probe]) -> str:
                results = ((it.label, it.expected(stage), it.observe(view)) for it in probes)
                return "\n".join(f"{it}\n  expected: {a}\n  observed: {b}" for it, a, b in results if a != b)

            return wrong(it for it in project.probes if it.is_precondition) or wrong(project.probes)
        except ERRORS as error:
            return f"a probe has failed: {error!r}"
