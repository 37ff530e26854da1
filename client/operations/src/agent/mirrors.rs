//! One mirror and its holds. The agents that reach its destination compete for a role, and only the owner joins the mirror's group.
//!
//! Standbys that waited in that group would displace each other, and take over whenever the topics change.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;

use futures::future::{LocalBoxFuture, join_all};
use qute_client::{TopicDescription, TopicId};

use super::connection::{connect, replaced};
use super::context::{Context, Named};
use super::group::{acquire, members};
use super::holds::{self, Wanted};
use super::options::MirrorTask;
use super::problems::caught;
use crate::error::Error;
use crate::mirror::{self, Mirroring};

struct Mirror<'a> {
    context: &'a Context<'a>,
    task: &'a MirrorTask,
    subject: String,
    group: String,
    options: mirror::Options,
    /// What the last attempt would not copy, such as topics that have come from the destination.
    left_out: RefCell<BTreeSet<TopicId>>,
}

pub(super) fn keep<'a>(context: &'a Context<'a>, task: &'a MirrorTask) -> LocalBoxFuture<'a, ()> {
    let mut options = task.options.clone();
    // With a given group, it continues a `qute mirror`, whose stable name follows from the topics.
    if options.group.is_none() {
        options.group = Some(task.group());
        options.instance = Some("agent".to_owned());
    }
    let mirror = Mirror {
        context,
        task,
        subject: format!("mirror {}", task.name),
        group: task.group(),
        options,
        left_out: RefCell::default(),
    };
    Box::pin(async move { mirror.run().await })
}

impl Mirror<'_> {
    async fn run(&self) {
        let (context, subject) = (self.context, &self.subject);
        let mut parts = vec![context.repeat(subject, move || Box::pin(self.attempt()))];
        if self.task.holds_retention {
            parts.push(context.repeat(subject, move || context.until_stop(self.hold())));
        }
        join_all(parts).await;
    }

    async fn hold(&self) -> Result<(), Error> {
        let selection = self.options.selection()?;
        let wanted = |all: &[TopicDescription]| Wanted {
            selected: selection.topics(all).iter().map(|it| it.id).collect(),
            left_out: self.left_out.borrow().clone(),
        };
        holds::keep(self.context, &self.subject, &self.group, &wanted).await
    }

    async fn attempt(&self) -> Result<(), Error> {
        let ended = caught(Box::pin(self.copy())).await;
        if let Err(error) = &ended {
            self.context
                .stop
                .run_until_cancelled(self.record(error))
                .await;
        }
        ended
    }

    /// A standby's failure must not replace what a working owner has recorded.
    async fn record(&self, error: &Error) {
        let owners = members(&self.context.client, &self.group).await;
        if owners.is_ok_and(|it| it.is_empty()) {
            let report = mirror::task_template(&self.options, &self.group, &self.task.destination);
            self.context.record(&self.group, &report, error).await;
        }
    }

    async fn copy(&self) -> Result<(), Error> {
        let (context, to) = (self.context, &self.task.destination);
        let observer = Named(&self.subject, context.observer);
        let preparing = async {
            let destination = connect(to).await.map_err(|it| it.at("destination"))?;
            let source = context.client.clone();
            let prepared =
                Mirroring::prepare(source, destination.clone(), &self.options, &observer);
            Ok::<_, Error>((prepared.await?, destination))
        };
        let Some(prepared) = context.stop.run_until_cancelled(preparing).await else {
            return Ok(());
        };
        let (mirroring, destination) = prepared?;
        // The mirror tells of outages itself.
        let on_contact = |_: bool| {};
        tokio::select! {
            biased;
            ended = self.own(&mirroring) => ended,
            () = replaced(&destination, &on_contact) => Err(Error::retriable("the destination is another cluster now")),
        }
    }

    /// Without its role, the mirror stops in order, since dropping it would repeat records.
    async fn own(&self, mirroring: &Mirroring<'_>) -> Result<(), Error> {
        let role = format!("mirror/{}", self.group);
        let stop = self.context.stop.child_token();
        let (membership, tenure) = tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            acquired = acquire(&self.context.client, &role, &|_| {}) => acquired?,
            never = self.stand_by(mirroring) => match never {},
        };
        let mut on_status = |_: mirror::Status| self.note_working(mirroring);
        let mut running = mirroring.run(&stop, &mut on_status);
        let ended = tokio::select! {
            biased;
            ended = &mut running => ended,
            () = membership.changed_from(Some(tenure)) => {
                stop.cancel();
                running.await
            }
        };
        membership.leave().await;
        ended
    }

    async fn stand_by(&self, mirroring: &Mirroring<'_>) -> Infallible {
        loop {
            mirroring.stand_by().await;
            self.note_working(mirroring);
        }
    }

    fn note_working(&self, mirroring: &Mirroring<'_>) {
        self.context.problems.solved(&self.subject);
        let topics = self.context.topics.borrow();
        let left_out = topics.iter().filter(|it| mirroring.leaves_out(&it.name));
        *self.left_out.borrow_mut() = left_out.map(|it| it.id).collect();
    }
}
