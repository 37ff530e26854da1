//! Members as processes on hosts of their own, so that they can be killed, frozen and cut off.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use anyhow::Result;
use qute_e2e::groups;
pub use qute_e2e::groups::{Claims, Plan, Writer, claims_of};
use qute_sim::world::{Host, Process};

use crate::harness::*;

pub struct Crew {
    crew: groups::Crew,
    world: Arc<World>,
    hosts: Cell<u8>,
}

impl Crew {
    pub async fn new(cluster: &Cluster, group: &str) -> Result<Self> {
        Self::at(cluster, &cluster.bootstrap(), group).await
    }

    pub async fn at(cluster: &Cluster, bootstrap: &str, group: &str) -> Result<Self> {
        Ok(Self {
            crew: groups::Crew::new(bootstrap, group).await?,
            world: Arc::clone(&cluster.world),
            hosts: Cell::new(0),
        })
    }

    /// The member begins to join at once.
    pub fn join(&self, name: &str, plan: Plan) -> impl Future<Output = Result<Member>> + use<> {
        self.hosts.update(|count| count + 1);
        let host = Host::new(&self.world, [127, 4, 0, self.hosts.get()].into());
        let process = Process::new(&host, name);
        let joining = process.enter(|| self.crew.begin(name, plan));
        async move {
            let member = joining.wait().await?;
            Ok(Member { member, process })
        }
    }
}

impl Deref for Crew {
    type Target = groups::Crew;

    fn deref(&self) -> &Self::Target {
        &self.crew
    }
}

impl DerefMut for Crew {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.crew
    }
}

pub struct Member {
    member: groups::Member,
    pub process: Arc<Process>,
}

impl Member {
    /// Its connections close, and nothing is said.
    pub fn kill(self) {
        self.process.kill();
    }

    /// Leaves in order, and ends.
    pub async fn leave(self) -> Result<()> {
        self.member.leave().await?;
        self.process.kill();
        Ok(())
    }
}

impl Deref for Member {
    type Target = groups::Member;

    fn deref(&self) -> &Self::Target {
        &self.member
    }
}
