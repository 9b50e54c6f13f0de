//! Starts the runs of scheduled jobs, and records how they end.
//!
//! A run is an iteration of the job. The orchestrator of services creates its tasks.
//!
//! # Rules
//! - One transaction raises the iteration and moves the record's next time past the present. So no leader can start a
//!   second run for a time, even if its clock is a little behind. If the next time is far ahead, one of the clocks was
//!   wrong, and the schedule continues from the present.
//! - The record is not part of the spec. A change of the spec neither starts nor stops a run.
//! - A scheduled job gets tasks only while a run is open.
//! - A drill starts no run.
//! - A record that a newer version has written is never changed. So its job gets no run until such a version leads.

pub(crate) mod record;
mod requests;
mod timing;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skep_model::schedule::Schedule;
use skep_proto::{
    skep::{ScheduleRecord, job_run::State},
    v1::{Extension, Node, Resource, Service},
};
use skep_store::{By, Kind, Object as _, Task};

pub(crate) use self::record::service_of;
use self::record::{Stored, open_run};
pub(crate) use self::requests::resume;
pub use self::requests::{check_writable, is_running, store};
use crate::{
    drill::is_drill,
    extensions,
    facts::changed,
    reconciler::{Plan, Reconciler, Trigger, View, Write},
    services::runs,
    time::Time,
};

/// The longest time between two plans for a job. A timer does not notice that the clock is set, or that the machine is
/// suspended.
const MAX_SLEEP: Duration = Duration::from_secs(30);

/// The reconciler of scheduled jobs.
#[derive(Debug, Default)]
pub struct Schedules {
    /// The time of the next plan for each scheduled job, by its ID.
    wakes: BTreeMap<String, Time>,
}

impl Reconciler for Schedules {
    fn name(&self) -> &'static str {
        "schedules"
    }

    fn watches(&self) -> &'static [Kind] {
        &[
            Kind::Service,
            Kind::Task,
            Kind::Node,
            Kind::Resource,
            Kind::Extension,
        ]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        if is_drill(view.snapshot) {
            return Plan::default();
        }
        let mut ids = self.concerned(view).unwrap_or_else(|| {
            self.wakes.clear();
            let services = view.snapshot.all::<Service>().map(|it| &*it.id);
            let records = view.snapshot.all::<Resource>().filter_map(service_of);
            services.chain(records).map(str::to_owned).collect()
        });
        // A later time is from before the clock was set back.
        let is_due = |at: Time| at <= view.now || at > view.now + MAX_SLEEP;
        let due = self.wakes.iter().filter(|(_, at)| is_due(**at));
        ids.extend(due.map(|(id, _)| id.clone()));
        ids.sort_unstable();
        ids.dedup();

        let mut plan = Plan::default();
        for id in ids {
            let stored = Stored::find(view.snapshot, &id);
            let service = view.snapshot.get::<Service>(&id);
            match service.and_then(|it| Some((it, Schedule::of(it.spec())?))) {
                Some((service, schedule)) => {
                    let wake = plan_job(view, service, &schedule, &stored, &mut plan);
                    self.wakes.insert(id, wake);
                }
                None => {
                    plan.writes.extend(stored.removal(service.map(Arc::as_ref)));
                    self.wakes.remove(&id);
                }
            }
        }
        plan.wake_at = self.wakes.values().min().copied();
        plan
    }
}

impl Schedules {
    /// Returns the IDs of the services that the trigger concerns. `None` for all.
    fn concerned(&self, view: &View<'_>) -> Option<Vec<String>> {
        if matches!(view.trigger, Trigger::Timer) {
            return Some(Vec::new());
        }
        let mut ids = Vec::from_iter(changed::<Service>(view)?.map(|it| &*it.id));
        ids.extend(changed::<Resource>(view)?.filter_map(service_of));
        let owners = changed::<Task>(view)?.map(|task| &*task.service_id);
        ids.extend(owners.filter(|id| self.wakes.contains_key(*id)));
        if changed::<Node>(view)?.next().is_some() || changed::<Extension>(view)?.next().is_some() {
            ids.extend(self.wakes.keys().map(String::as_str));
        }
        Some(ids.into_iter().map(str::to_owned).collect())
    }
}

/// Plans one job. Returns the time of its next plan.
fn plan_job(
    view: &View<'_>,
    service: &Arc<Service>,
    schedule: &Schedule,
    stored: &Stored,
    plan: &mut Plan,
) -> Time {
    let (snapshot, now) = (view.snapshot, view.now);
    if stored.check_writable().is_err() {
        return now + MAX_SLEEP;
    }
    let mut record = stored.value();
    let tasks = snapshot.find::<Task>(By::service(&service.id));
    record::adopt(&mut record, service, tasks, now);
    timing::follow(&mut record, schedule, now);
    timing::follow_clock(&mut record, schedule, now);
    if let Some(run) = open_run(&mut record) {
        let (state, error) = runs::outcome(snapshot, service, now);
        run.set_state(state);
        run.error = error;
        run.ended_at = (state != State::Running).then(|| now.into());
    }
    let is_running = open_run(&mut record).is_some();
    let first = match timing::decide(&mut record, schedule, is_running, now) {
        Some(scheduled_at) => {
            let mut service = Service::clone(service);
            record::start(&mut record, &mut service, Some(scheduled_at), now);
            Write::Update(service.into())
        }
        None => Write::Expect(service.clone().wrap()),
    };
    if let Some(write) = stored.change(service, &record) {
        let is_creation = |it: &Write| matches!(it, Write::Create(_));
        let is_registered = extensions::exists::<ScheduleRecord>(snapshot);
        // A record must not be stored without its extension, so it waits for the next plan.
        if is_registered {
            plan.writes.push(Write::Group(vec![first, write]));
        } else if !plan.writes.iter().any(is_creation) {
            plan.create(extensions::new::<ScheduleRecord>());
        }
    }
    let next = record.next.map(Time::from);
    next.map_or(now + MAX_SLEEP, |next| next.min(now + MAX_SLEEP))
}
