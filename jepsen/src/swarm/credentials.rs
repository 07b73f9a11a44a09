//! Revokes certificates and deletes users during the faults, and keeps trying their credentials at every host.
//!
//! A host that reaches no quorum may go by older rights. So a served call is a violation only at a host that has
//! confirmed the change, at one that has started or woken since and cannot have given up on the quorum yet, and in the
//! healed cluster.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::proto::change_rights_request::Change;
use client::proto::{NewUser, Secret};
use client::tls::{CertsDir, TlsConnector};
use client::{AdminClient, ClientConfig};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use godwit_etcd::{Endpoint, pb};
use godwit_localcluster::Certificates;
use tokio::time::{Instant, sleep, timeout};

use super::Operator;
use crate::process::Cluster;

/// Users wait this many turns, so that a host that is down when their rights end has known them.
const WAITING_USERS: usize = 8;
const TURN: Duration = Duration::from_millis(700);
/// Half of the time for which a host seeks the quorum, since its clock may run fast.
const SEEKING: Duration = Duration::from_millis(2_500);
/// Well above the shortest pause that a host notices.
const PAUSE_MIN: Duration = Duration::from_secs(3);
const LOOK_PAUSE: Duration = Duration::from_millis(20);
const CALM_PAUSE: Duration = Duration::from_millis(400);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const INTRUSIONS_MAX: usize = 10;
const PASSWORD: &str = "a former user's password";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Revoked,
    Deleted,
    DeletedWithPassword,
    /// The name is then asked for again, which the cluster may refuse.
    Succeeded,
}

struct User {
    name: String,
    fate: Fate,
    tls: TlsConnector,
}

struct Former {
    user: User,
    ended: Instant,
    /// The process ids of the hosts that have confirmed the end.
    confirmed_by: Vec<u32>,
}

/// What was last seen of a host's process.
#[derive(Clone, Copy)]
struct Life {
    pid: Option<u32>,
    seen: Instant,
    paused_since: Option<Instant>,
    /// Just before its last restart, or the end of its last long pause.
    woke: Option<Instant>,
}

pub(crate) struct FormerUsers<'a> {
    operator: &'a Operator,
    cluster: &'a Cluster,
    certificates: Option<Certificates>,
    waiting: RefCell<VecDeque<User>>,
    former: RefCell<Vec<Rc<Former>>>,
    lives: RefCell<BTreeMap<usize, Life>>,
}

impl<'a> FormerUsers<'a> {
    pub(crate) fn new(operator: &'a Operator, cluster: &'a Cluster) -> Self {
        let directory = cluster.certs_directory();
        Self {
            certificates: directory.map(|path| Certificates(CertsDir(path.to_owned()))),
            operator,
            cluster,
            waiting: RefCell::default(),
            former: RefCell::default(),
            lives: RefCell::default(),
        }
    }

    /// Call it before the faults.
    pub(crate) async fn prepare(&self) {
        for number in 0..WAITING_USERS {
            self.add_user(number).await;
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn keep_trying(&self) {
        if self.certificates.is_none() {
            return;
        }
        let ending = async {
            for number in WAITING_USERS..=usize::MAX {
                sleep(TURN).await;
                self.end_user().await;
                self.add_user(number).await;
            }
        };
        let trying = async {
            let mut hosts = FuturesUnordered::new();
            loop {
                for number in self.cluster.numbers() {
                    if self.look_at(number) {
                        hosts.push(self.keep_trying_at(number));
                    }
                }
                drop(timeout(LOOK_PAUSE, hosts.next()).await);
            }
        };
        tokio::join!(ending, trying);
    }

    /// Tries all credentials in the healed cluster. Returns a shortfall if there were none.
    pub(crate) async fn try_all(&self) -> Option<String> {
        self.certificates.as_ref()?;
        let (all, members) = (self.former.take(), self.members().await.unwrap_or_default());
        for former in &all {
            let tries = members.iter().map(|(_, number)| async move {
                if self.is_served(&former.user, *number).await {
                    self.report(former, *number, "in the healed cluster");
                }
            });
            join_all(tries).await;
        }
        all.is_empty()
            .then(|| "no certificate was revoked, and no user deleted".to_owned())
    }

    /// A user counts only once its credentials have been seen to work.
    async fn add_user(&self, number: usize) -> Option<()> {
        let (certificates, name) = (self.certificates.as_ref()?, format!("former-{number}"));
        let fate = match number % 4 {
            1 => Fate::Deleted,
            2 => Fate::Succeeded,
            3 if number % 8 == 3 => Fate::DeletedWithPassword,
            _ => Fate::Revoked,
        };
        let password = (fate == Fate::DeletedWithPassword).then_some(PASSWORD);
        let tls = match password {
            Some(password) => {
                TlsConnector::with_password(certificates.0.ca(None).certificate, &name, password).ok()?
            }
            None => certificates.connector(&name).ok()?,
        };
        let admin = self.cluster.admin().ok()?;
        admin.change_rights(None, adding(&name, password)).await.ok()?;
        let (user, running) = (User { name, fate, tls }, self.cluster.running());
        let witness = running.get(self.operator.below(running.len().max(1) as u64) as usize)?;
        self.is_served(&user, *witness)
            .await
            .then(|| self.waiting.borrow_mut().push_back(user))
    }

    /// A user whose end has an unknown outcome is forgotten.
    async fn end_user(&self) -> Option<()> {
        let (admin, members) = (self.cluster.admin().ok()?, self.members().await?);
        let pids = members
            .iter()
            .filter_map(|(id, number)| Some((*id, self.cluster.process_of(*number)?.0)));
        let (pids, user) = (Vec::from_iter(pids), self.waiting.borrow_mut().pop_front()?);
        let change = match user.fate {
            Fate::Revoked => Change::RevokeCertificate(self.certificates.as_ref()?.serial(&user.name).ok()?),
            _ => Change::DeleteUser(user.name.clone()),
        };
        // The change waits for hosts that do not answer.
        let patient = ClientConfig {
            deadline: 2 * CALL_TIMEOUT,
            ..ClientConfig::new(
                self.cluster
                    .running()
                    .iter()
                    .map(|number| self.cluster.address_of(*number)),
            )
        };
        let patient = AdminClient::new(patient.with_tls(self.cluster.root_tls()?)).ok()?;
        let lagging = patient.change_rights(None, change).await.ok()?.lagging_hosts;
        let confirmed = pids.into_iter().filter(|(id, _)| !lagging.contains(id));
        let former = Rc::new(Former {
            user,
            ended: Instant::now(),
            confirmed_by: confirmed.map(|(_, pid)| pid).collect(),
        });
        self.former.borrow_mut().push(former.clone());
        join_all(
            members
                .iter()
                .filter(|(id, _)| !lagging.contains(id))
                .map(|(_, number)| self.try_once(&former, *number)),
        )
        .await;
        if former.user.fate == Fate::Succeeded {
            drop(admin.change_rights(None, adding(&former.user.name, None)).await);
        }
        Some(())
    }

    /// The ids and numbers of the hosts that are not leaving.
    async fn members(&self) -> Option<Vec<(u64, usize)>> {
        let (hosts, addresses) = (
            self.cluster.admin().ok()?.hosts().await.ok()?.hosts,
            self.cluster.addresses(),
        );
        let staying = hosts.iter().filter(|host| host.admission == "open");
        let number = |address: &String| Some(addresses.iter().position(|known| known == address)? + 1);
        Some(
            staying
                .filter_map(|host| Some((host.host_id, number(&host.address)?)))
                .collect(),
        )
    }

    /// Returns whether the host is new.
    fn look_at(&self, number: usize) -> bool {
        let (process, now) = (self.cluster.process_of(number), Instant::now());
        let (pid, is_paused) = (
            process.map(|(pid, _)| pid),
            process.is_some_and(|(_, paused)| paused),
        );
        let mut lives = self.lives.borrow_mut();
        let before = lives.get(&number).copied();
        let woke = before.and_then(|before| {
            let was_long_pause = before
                .paused_since
                .is_some_and(|since| before.seen - since >= PAUSE_MIN);
            (pid != before.pid || was_long_pause && !is_paused)
                .then_some(before.seen)
                .or(before.woke)
        });
        let life = Life {
            pid,
            seen: now,
            paused_since: is_paused.then(|| before.and_then(|before| before.paused_since).unwrap_or(now)),
            woke,
        };
        lives.insert(number, life).is_none()
    }

    async fn keep_trying_at(&self, number: usize) {
        let mut tried = Instant::now();
        loop {
            sleep(LOOK_PAUSE).await;
            let life = self.lives.borrow()[&number];
            let is_critical =
                life.paused_since.is_some() || life.woke.is_some_and(|woke| woke.elapsed() < SEEKING);
            if life.pid.is_none() || !is_critical && tried.elapsed() < CALM_PAUSE {
                continue;
            }
            let mut choice = self.former.borrow().clone();
            if is_critical {
                choice.retain(|former| life.paused_since.is_some() || Some(former.ended) < life.woke);
                choice.drain(..choice.len().saturating_sub(2));
            }
            if let Some(former) = choice.get(self.operator.below(choice.len().max(1) as u64) as usize) {
                self.try_once(former, number).await;
            }
            tried = Instant::now();
        }
    }

    async fn try_once(&self, former: &Former, number: usize) {
        let before = self.cluster.process_of(number).map(|(pid, _)| pid);
        if !self.is_served(&former.user, number).await {
            return;
        }
        let Some(life) = self.lives.borrow().get(&number).copied() else {
            return;
        };
        // A host that joins starts with the rights of its seed.
        let must_seek = !self.cluster.is_renewed(number);
        let after = self.cluster.process_of(number).map(|(pid, _)| pid);
        match life.pid.filter(|_| life.pid == before && before == after) {
            Some(pid) if former.confirmed_by.contains(&pid) => {
                self.report(former, number, "after confirming the change")
            }
            Some(_)
                if must_seek
                    && life
                        .woke
                        .is_some_and(|woke| former.ended < woke && woke.elapsed() < SEEKING) =>
            {
                self.report(former, number, "right after it started or woke")
            }
            _ => {}
        }
    }

    /// At the host's own port, or at its etcd listener.
    async fn is_served(&self, user: &User, number: usize) -> bool {
        let config = ClientConfig::new([self.cluster.address_of(number)]).with_tls(user.tls.clone());
        let native = async { AdminClient::new(config).ok()?.who_am_i().await.ok().map(drop) };
        let etcd = async {
            let address = self.cluster.etcd_addresses().get(number - 1).cloned();
            let address = address.filter(|_| user.fate != Fate::DeletedWithPassword)?;
            let client =
                godwit_etcd::Client::with_connector(&address, Arc::new(user.tls.clone().for_grpc())).ok()?;
            let range = pb::RangeRequest {
                key: "former".into(),
                serializable: true,
                ..Default::default()
            };
            client.call(range).await.ok().map(drop)
        };
        let outcomes = tokio::join!(timeout(CALL_TIMEOUT, native), timeout(CALL_TIMEOUT, etcd));
        matches!(outcomes, (Ok(Some(())), _) | (_, Ok(Some(()))))
    }

    fn report(&self, former: &Former, number: usize, when: &str) {
        let (intrusions, User { name, fate, .. }) = (
            &mut self.operator.found.borrow_mut().broken_guarantees,
            &former.user,
        );
        if intrusions.len() < INTRUSIONS_MAX {
            intrusions.push(format!("host {number} served {name} ({fate:?}) {when}"));
        }
    }
}

fn adding(name: &str, password: Option<&str>) -> Change {
    Change::AddUser(NewUser {
        user: name.to_owned(),
        password: password.map(|text| Secret {
            text: text.to_owned(),
        }),
        roles: vec!["admin".to_owned()],
    })
}
