//! The sequence that makes the plan of a deploy or a rollback.
//!
//! `Draft` holds the decisions, and does no I/O. [`Planner`] reads the cluster between them.

use std::collections::BTreeSet;

use skep_client::Client;
use skep_compose::{Difference, Files, Problem, Project, Source, Stack};
use skep_model::{ability::Ability, features, routes::Bypass, service::container};
use skep_proto::{skep::ClusterImage, v1::ServiceSpec};

use crate::{
    Choices, Error, Plan, State,
    adoption::{Adoption, Takeover, search},
    builds::{BuildPolicy, Order},
    bypasses,
    consent::{Harm, Loss},
    expiry, history, image_names, processors,
    rules::{self, Copied, Deletion, Findings, Obstacle, Questions, Scanned, Wishes},
    selection,
    state::has_old_manager,
    unset, variables, versions,
};

/// The user's machine, as far as a plan depends on it.
pub trait Workspace {
    /// The error of the client.
    type Error: From<Error>;

    /// Returns the files.
    fn files(&self) -> &dyn Files;

    /// Returns the content of each source, in their order.
    ///
    /// # Errors
    /// Fails if a source cannot be uploaded.
    fn scan(&mut self, project: &Project, sources: &[Source]) -> Result<Vec<Scanned>, Self::Error>;

    /// Adds the user's login for the registry of the image, if the user has asked for that.
    ///
    /// # Errors
    /// Fails if the logins cannot be read.
    fn add_login(&self, spec: &mut ServiceSpec) -> Result<(), Self::Error>;

    /// Describes the data that a deletion destroys. `None` if it only deletes files of a release.
    fn lost_data(&self, deletion: &Deletion) -> Option<String>;
}

/// The user's choices for a deploy from files.
#[derive(Debug, Default)]
pub struct DeployOptions {
    /// Replaces the tasks of unchanged services too.
    pub force: bool,
    /// Follows tags that have moved.
    pub pull: bool,
    /// Gives the anonymous volumes a new content.
    pub renew_volumes: bool,
    /// The images to build.
    pub builds: BuildPolicy,
    /// The harm that needs no further consent.
    pub allowed: BTreeSet<Harm>,
    /// The only services to change, as the user has named them. Empty means all.
    pub services: Vec<String>,
    /// The Compose project to take over.
    pub adoption: Option<Adoption>,
    /// Goes on without the data that a Compose project has left.
    pub no_adopt: bool,
    /// Asks for an expiry.
    pub expires: bool,
}

/// The origin of the specs.
#[derive(Debug)]
pub enum Goal {
    /// A project.
    Files(Box<Project>, Box<DeployOptions>),
    /// An earlier revision.
    Revision {
        /// `None` for the last good one.
        number: Option<u64>,
        /// The harm that the user has accepted.
        allowed: Option<Harm>,
    },
}

impl Goal {
    /// Returns the project that the deploy takes over.
    pub fn adoption(&self) -> Option<&Adoption> {
        match self {
            Self::Files(_, options) => options.adoption.as_ref(),
            Self::Revision { .. } => None,
        }
    }
}

/// Whether the caller applies a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It only checks or shows the plan.
    Preview,
    /// It has the lock, and applies the plan.
    Apply,
}

/// A plan, with the state from which it was made.
#[derive(Debug, Default)]
pub struct Planned {
    /// The cluster.
    pub state: State,
    /// The changes.
    pub plan: Plan,
    /// The files or the revision, for people.
    pub origin: String,
    /// The images that have not been built yet.
    pub builds: Vec<Order>,
    /// The warnings about the files.
    pub problems: Vec<Problem>,
    /// The files that change in volumes.
    pub copied: Vec<Copied>,
    /// The stored variables that have other values on the user's machine.
    pub differences: Vec<Difference>,
    /// The harmful effects that the user has not allowed.
    pub losses: BTreeSet<Loss>,
    /// The data that an adoption takes over.
    pub takeover: Option<Takeover>,
}

/// Makes the plans of one command. It asks for each image once.
#[derive(Debug)]
pub struct Planner<'a, W> {
    /// The connection.
    pub client: &'a Client,
    /// The name of the stack.
    pub stack: &'a str,
    /// The wanted state.
    pub goal: &'a Goal,
    /// Removes the services of the stack that are not wanted.
    pub prune: bool,
    /// The user's machine.
    pub workspace: W,
    /// The answers of the nodes so far.
    pub findings: Findings,
}

impl<W: Workspace> Planner<'_, W> {
    /// Reads the cluster, and makes the plan. The names of `built` count even if another push has moved them.
    ///
    /// # Errors
    /// Has each mistake that was found.
    pub async fn plan(
        &mut self,
        built: &[ClusterImage],
        purpose: Purpose,
    ) -> Result<Planned, W::Error> {
        let state = State::read(self.client, self.stack).await?;
        Box::pin(self.plan_from(state, built, purpose)).await
    }

    /// Like [`Self::plan`], with a state that the caller has just read.
    ///
    /// # Errors
    /// Has each mistake that was found.
    pub async fn plan_from(
        &mut self,
        state: State,
        built: &[ClusterImage],
        purpose: Purpose,
    ) -> Result<Planned, W::Error> {
        let client = self.client;
        let (project, options) = match self.goal {
            Goal::Files(project, options) => (project, options),
            Goal::Revision { number, allowed } => {
                return Box::pin(self.rollback(state, *number, *allowed)).await;
            }
        };
        let mut draft = Draft::new(state, project, options, &mut self.workspace)?;
        let known = &mut self.findings.secrets;
        let found = versions::find_all(client, &draft.state, &draft.wanted, known).await?;
        let questions = draft.resolve(found, built, &self.workspace)?;
        Box::pin(self.findings.ask(client, questions, purpose)).await?;
        if let Some(adoption) = &options.adoption {
            self.findings.comparisons = adoption
                .compare(client, self.stack, &draft.wanted, &draft.wishes)
                .await?;
        }
        Ok(draft.finish(&self.findings, self.prune, &self.workspace)?)
    }

    async fn rollback(
        &self,
        state: State,
        number: Option<u64>,
        allowed: Option<Harm>,
    ) -> Result<Planned, W::Error> {
        let revision = history::earlier(&state, number)?;
        // An interrupted hand-back leaves the history, and gives the data to the Compose project.
        let warnings = match state.own_services().next() {
            None => search::check_absent(&state, &search::find(self.client, &state).await?)?,
            Some(_) => Vec::new(),
        };
        let mut wanted = Stack {
            spec: revision.spec().clone(),
            ..Default::default()
        };
        wanted
            .specs_mut()
            .try_for_each(|spec| self.workspace.add_login(spec))?;
        let mut plan = Plan::rollback(&state, revision, wanted.spec, self.prune)?;
        let protection = bypasses::OldProtection::of(&plan);
        plan.warnings
            .extend(warnings.into_iter().chain(protection.possible));
        let losses = protection
            .certain
            .into_iter()
            .map(|text| Harm::OldProtection.loss(text));
        Ok(Planned {
            plan,
            losses: losses.filter(|loss| Some(loss.harm) != allowed).collect(),
            origin: format!("revision {}", revision.number),
            state,
            ..Default::default()
        })
    }
}

/// The specs of a project on their way to a plan.
pub(crate) struct Draft<'a> {
    pub state: State,
    project: &'a Project,
    options: &'a DeployOptions,
    pub wanted: Stack,
    wishes: Wishes,
    builds: Vec<Order>,
    warnings: Vec<String>,
}

impl<'a> Draft<'a> {
    /// Converts the project, reads the files that it mounts, and chooses the builds.
    pub fn new<W: Workspace>(
        state: State,
        project: &'a Project,
        options: &'a DeployOptions,
        workspace: &mut W,
    ) -> Result<Self, W::Error> {
        match options.expires {
            true => expiry::check(&state)?,
            false => expiry::check_inherited(&state, options.adoption.is_some())?,
        }
        let mut warnings = Vec::new();
        let mut wanted = match &options.adoption {
            Some(adoption) => convert(
                &state,
                project,
                options,
                &adoption.files(workspace.files()),
                &mut warnings,
            )?,
            None => convert(&state, project, options, workspace.files(), &mut warnings)?,
        };
        let wishes = Wishes {
            force: options.force,
            pull: options.pull,
            renew_volumes: options.renew_volumes,
            no_adopt: options.no_adopt,
            only: selection::of_names(&state, project, &wanted, &options.services)?,
            sources: workspace.scan(project, &wanted.sources)?,
            adopted: options
                .adoption
                .as_ref()
                .map(|adoption| adoption.project.clone()),
        };
        check_hooks(&state, &wanted)?;
        warnings.extend(options.builds.choose(&mut wanted.builds, &state.images)?);
        let specs = wanted.spec.services.iter().map(|service| service.spec());
        let selected = specs.filter(|spec| wishes.includes(&spec.annotations().name));
        let used =
            BTreeSet::from_iter(selected.filter_map(|spec| Some(&container(spec.task())?.image)));
        let builds = wanted
            .builds
            .iter()
            .filter(|build| used.contains(&build.image));
        let builds = Vec::from_iter(builds.map(|build| Order {
            targets: processors::targets(&state, &wanted, build),
            build: build.clone(),
        }));
        warnings.extend(builds.iter().flat_map(Order::warnings));
        Ok(Self {
            state,
            project,
            options,
            wanted,
            wishes,
            builds,
            warnings,
        })
    }

    /// Makes the specs refer to what the cluster has. `found` has the stored version of each secret and config.
    pub fn resolve<W: Workspace>(
        &mut self,
        found: Vec<Option<String>>,
        built: &[ClusterImage],
        workspace: &W,
    ) -> Result<Questions, W::Error> {
        let Self {
            state,
            wanted,
            wishes,
            ..
        } = self;
        self.builds.retain(|_| built.is_empty());
        self.warnings
            .extend(versions::rename(state, wanted, found)?);
        let images = [built, &self.options.builds.restored(state), &state.images].concat();
        versions::pin_images(state, wanted, &images)?;
        if let Some(adoption) = self.options.adoption.as_ref().filter(|_| !wishes.pull) {
            adoption.pin_images(wanted);
        }
        // `docker stack deploy` has the same flag.
        wanted
            .specs_mut()
            .try_for_each(|spec| workspace.add_login(spec))?;
        self.warnings.extend(rules::settle(state, wanted, wishes));
        Ok(Questions::of(state, wanted, wishes))
    }

    /// Applies the answers of the nodes, and compares the result with the cluster.
    pub fn finish(
        self,
        findings: &Findings,
        prune: bool,
        workspace: &impl Workspace,
    ) -> Result<Planned, Error> {
        let Self {
            state,
            project,
            options,
            mut wanted,
            wishes,
            builds,
            mut warnings,
        } = self;
        let mut extras = rules::complete(&state, &mut wanted, &wishes, findings)?;
        let choices = Choices {
            prune,
            force: options.force,
            rollback_to: None,
        };
        let (spec, payloads) = (
            std::mem::take(&mut wanted.spec),
            std::mem::take(&mut wanted.payloads),
        );
        let mut plan = Plan::of_services(&state, spec, payloads, choices, wishes.only.as_ref())?;
        let deleted = extras
            .deletions
            .iter()
            .filter(|_| !options.allowed.contains(&Harm::Deletion));
        let deleted = deleted.filter_map(|deletion| workspace.lost_data(deletion));
        let mut losses = BTreeSet::from_iter(deleted.map(|text| Harm::Deletion.loss(text)));
        let (copied, transfers) = (
            std::mem::take(&mut extras.copied),
            std::mem::take(&mut extras.transfers),
        );
        plan.include(extras);
        plan.warnings.append(&mut warnings);
        wishes
            .only
            .iter()
            .for_each(|names| plan.limit(&state, names));
        plan.warnings
            .extend(image_names::check(&state, &plan.steps, &wanted.builds)?);
        let emptied = unset::losses(&state, &plan, project).into_iter();
        losses.extend(emptied.map(|problem| Harm::Unset.loss(problem.to_string())));
        let opened = bypasses::opened(&state, &plan).into_iter();
        losses.extend(
            opened.map(|bypass| Harm::Bypass.loss(format!("{bypass}; {}", Bypass::REMEDY))),
        );
        let mut takeover = None;
        if let Some(adoption) = &options.adoption {
            plan.warnings.extend(adoption.warnings.clone());
            losses.extend(adoption.missing_files(&project.files));
            takeover = Some(adoption.take_over(
                &state,
                &mut plan,
                transfers,
                &findings.comparisons,
                &mut losses,
            )?);
        }
        losses.retain(|loss| !options.allowed.contains(&loss.harm));
        plan.variables = variables::changes(&plan.steps, &project.confidential);
        plan.confidential = project.confidential.clone();
        plan.uses_stored_variables = project.has_stored_variables;
        Ok(Planned {
            state,
            plan,
            origin: project.files.join(", "),
            builds,
            problems: wanted.warnings,
            copied,
            differences: project.differences.clone(),
            losses,
            takeover,
        })
    }
}

/// An older leader would give a task to a node that ignores its hooks.
fn check_hooks(state: &State, wanted: &Stack) -> Result<(), Error> {
    let mut specs = wanted.spec.services.iter().map(|service| service.spec());
    match specs.find(|spec| Ability::needed(spec.task()).contains(&Ability::Hooks)) {
        Some(spec) if has_old_manager(&state.nodes, features::HOOKS) => {
            Err(Error::Refused(format!(
                "{} cannot have `post_start` or `pre_stop`, because a manager is a Docker engine or has an older swarmd",
                spec.annotations().name
            )))
        }
        _ => Ok(()),
    }
}

/// Converts a project by the rules that the cluster can follow.
fn convert(
    state: &State,
    project: &Project,
    options: &DeployOptions,
    files: &dyn Files,
    warnings: &mut Vec<String>,
) -> Result<Stack, Error> {
    let wanted = project.stack(files, &state.services, &rules::written(state));
    let wanted = wanted.map_err(Error::mistakes)?;
    let Some(obstacle) = rules::obstacle(state, &wanted) else {
        return Ok(wanted);
    };
    let why = format!(
        "{} has the rules of Swarm and not those of Compose, because {obstacle}",
        state.stack
    );
    if options.pull {
        return Err(Error::Refused(format!(
            "--pull is not possible: {why}; --force starts new tasks, which pull their tags"
        )));
    }
    if options.renew_volumes {
        return Err(Error::Refused(format!(
            "--renew-anon-volumes is not possible: {why}; --force starts new tasks, which get new volumes"
        )));
    }
    if options.adoption.is_some() {
        return Err(Error::Refused(format!(
            "--adopt is not possible: {why}; upgrade that node first"
        )));
    }
    warnings.extend((obstacle != Obstacle::NoContainers).then_some(why));
    project
        .swarm_stack(files, &state.services)
        .map_err(|problems| {
            Error::mistakes(
                problems
                    .iter()
                    .map(Problem::to_string)
                    .chain(warnings.clone())
                    .collect(),
            )
        })
}
